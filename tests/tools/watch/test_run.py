"""``kvgossip run``: a program with keys as its environment."""

import shlex
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from subprocess import Popen

import pytest

from kvgossip.cli.watch.run import EnvironmentBuilder
from kvgossip.terminal.exit_code import CommandError, ExitCode
from tests.api.server import RunningServer, memory_node, serving, url_of
from tests.cli.commands import Captured, exit_code
from tests.cli.processes import command, read_until, signal_and_wait
from tests.cli.terminal import on_terminal
from tests.waiting import DEADLINE_S

SHOW = "import os, signal; print(os.environ.get('A_B'), os.environ.get('C'), flush=True); signal.pause()"


@contextmanager
def running(server: RunningServer, *arguments: str) -> Iterator[Popen[str]]:
    with command("run", "--url", url_of(server), *arguments) as process:
        try:
            yield process
        finally:
            signal_and_wait(process, signal.SIGTERM)


@pytest.mark.slow
def test_program_gets_the_keys_and_is_restarted_on_changes(server: RunningServer) -> None:
    server.put("/v1/kv/run/a/b", b"1", Content_Type="text/plain")
    with running(server, "--prefix", "run/", "--upcase", "--", sys.executable, "-c", SHOW) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "1 None\n"
        server.put("/v1/kv/run/a/b", b"1", Content_Type="text/html")
        server.put("/v1/kv/run/c", b"2")
        assert process.stdout.readline() == "1 2\n"
        server.call("DELETE", "/v1/kv/run/a/b")
        assert process.stdout.readline() == "None 2\n"
        assert signal_and_wait(process, signal.SIGTERM) == 128 + signal.SIGTERM
        assert process.stdout.read() == "", "the command has ended, too"


@pytest.mark.slow
def test_an_empty_node_at_the_same_url_takes_no_variable_away_and_blocks_no_other_prefix(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvgossip.replica.watches.cursor.CATCH_UP_MS_MAX", 100)
    arguments = ("--prefix", "app/", "--prefix", "local/", "--upcase", "--", sys.executable, "-c", SHOW)
    with ExitStack() as stack:
        with serving(memory_node()) as old:
            old.put("/v1/kv/app/a/b", b"1")
            old.put("/v1/kv/local/c", b"2")
            process = stack.enter_context(running(old, *arguments))
            assert process.stdout is not None
            assert process.stderr is not None
            assert process.stdout.readline() == "1 2\n"
        with serving(memory_node(), port=old.port) as new:
            warnings = (line for line in process.stderr if "another cluster" in line or "no key" in line)
            assert all("another cluster" in next(warnings) for _ in range(2))
            new.put("/v1/kv/app/a/b", b"3")
            assert process.stdout.readline() == "3 2\n"


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--once"]])
def test_run_exits_with_the_code_of_its_program(server: RunningServer, flags: list[str]) -> None:
    server.put("/v1/kv/code/x", b"7")
    arguments = ["--prefix", "code/", *flags, "--", "sh", "-c", 'echo "$1"; exit "$x"', "sh", "--"]
    with running(server, *arguments) as process:
        assert read_until(process, "--") == "--\n", "only the first -- is taken away"
        assert process.wait(DEADLINE_S) == 7


def test_once_lets_the_program_read_the_terminal(server: RunningServer) -> None:
    server.put("/v1/kv/terminal/a", b"1")
    url = url_of(server)
    code, output = on_terminal(
        "run", "--url", url, "--prefix", "terminal/", "--once", "--", "head", "-n1", typed="typed\n"
    )
    assert (code, output) == (0, b"typed\ntyped\n")


def test_json_null_becomes_an_empty_variable() -> None:
    types = {"a/json": "application/json", "a/text": "text/plain; charset=utf-8"}
    items = [{"key": key, "value": "null", "type": content_type} for key, content_type in types.items()]
    environment = EnvironmentBuilder(upcase=False).build({"a/": items})
    assert (environment[b"json"], environment[b"text"]) == (b"", b"null")


def test_keys_become_valid_variable_names(capfd: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KEPT", "ü")
    values = {"a/": "0", "a/x.y/z-1": "1", "a/\u00fc": "2", "a/KEPT2": "3", "a/x_y_z_1": "1"}
    items = [{"key": key, "value": value} for key, value in values.items()]
    environment = EnvironmentBuilder(upcase=False).build({"a/": items})
    assert (environment[b"KEPT"], environment[b"KEPT2"], environment[b"_"]) == ("ü".encode(), b"3", b"2")
    assert environment[b"x_y_z_1"] == b"1", "two keys that agree lose nothing"
    assert b"" not in environment
    assert "a/ is skipped" in capfd.readouterr().err
    assert b"X_Y_Z_1" in EnvironmentBuilder(upcase=True).build({"a/": items})


@pytest.mark.parametrize(
    "values",
    [{"x": "\0"}, {"x": "x" * 131_072}, {"x": "1", "X": "2"}, {"pythonpath": "x"}],
    ids=["nul", "large", "same-name", "loads-code"],
)
def test_a_key_that_cannot_be_passed_is_an_error_unless_it_is_overridden(values: dict[str, str]) -> None:
    items = [{"key": f"a/{name}", "value": value} for name, value in values.items()]
    with pytest.raises(CommandError) as raised:
        EnvironmentBuilder(upcase=True).build({"a/": items})
    assert all(item["key"] in str(raised.value) for item in items)
    name = next(iter(values)).upper()
    builder = EnvironmentBuilder(upcase=True, allowed=[name])
    assert builder.build({"a/": items, "b/": [{"key": f"b/{name}", "value": "ok"}]})[name.encode()] == b"ok"


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--once"]])
def test_program_does_not_start_without_one_of_its_keys(server: RunningServer, flags: list[str]) -> None:
    server.put("/v1/kv/django/DJANGO_SETTINGS_MODULE", b"shop.production")
    with running(server, "--prefix", "django/", *flags, "--", "echo", "started") as process:
        out, errors = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, out) == (ExitCode.FAILURE, "")
    assert "--allow-env DJANGO_SETTINGS_MODULE" in errors


@pytest.mark.slow
def test_program_is_not_restarted_without_one_of_its_keys(server: RunningServer) -> None:
    server.put("/v1/kv/later/C", b"1")
    with running(server, "--prefix", "later/", "--", sys.executable, "-c", SHOW) as process:
        assert process.stderr is not None
        assert read_until(process, "") == "None 1\n"
        server.put("/v1/kv/later/C", b"\0")
        assert "because later/C" in process.stderr.readline()
        server.put("/v1/kv/later/C", b"2")
        assert read_until(process, "") == "None 2\n"


@pytest.mark.slow
def test_variable_of_the_maximum_size_reaches_the_program(server: RunningServer) -> None:
    value = b"x" * (131_072 - len("large=") - 1)
    server.put("/v1/kv/size/large", value)
    with running(server, "--prefix", "size/", "--", "sh", "-c", 'printf %s "$large" | wc -c') as process:
        assert read_until(process, "1").strip() == str(len(value))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--prefix", "a/"], "a PROGRAM is required"),
        (["--prefix", "", "env"], "--prefix is empty"),
        ([], "`kvgossip serve`"),
        (["--prefix", "a/", "env", "-u", "X"], "Put -- before"),
    ],
)
def test_missing_arguments_are_explained(
    server: RunningServer, capfd: Captured, arguments: list[str], message: str
) -> None:
    assert exit_code("run", "--url", url_of(server), *arguments) == ExitCode.USAGE
    assert message in capfd.readouterr().err


@pytest.mark.slow
def test_missing_program_is_reported(server: RunningServer) -> None:
    for flags in ([], ["--once"]):
        with running(server, "--prefix", "a/", *flags, "--", "no-such-program") as process:
            _, errors = process.communicate(timeout=DEADLINE_S)
        assert (process.returncode, "no-such-program cannot be run" in errors) == (1, True)


@pytest.mark.slow
def test_prefixes_are_merged_and_the_later_one_wins(server: RunningServer) -> None:
    for key, value in (("z/A_B", b"base"), ("z/C", b"base"), ("y/C", b"own")):
        server.put(f"/v1/kv/merge/{key}", value)
    flags = ["--prefix", "merge/z/", "--prefix", "merge/y/"]
    with running(server, *flags, "--once", "--", sys.executable, "-c", SHOW) as process:
        assert read_until(process, "") == "base own\n"
    with running(server, *flags, "--", sys.executable, "-c", SHOW) as process:
        assert read_until(process, "") == "base own\n"
        server.call("DELETE", "/v1/kv/merge/y/C")
        assert read_until(process, "") == "base base\n"
        server.put("/v1/kv/merge/z/A_B", b"new")
        assert read_until(process, "") == "new base\n"


@pytest.mark.slow
@pytest.mark.parametrize("flags", [[], ["--once"]])
def test_a_key_cannot_choose_the_program(server: RunningServer, tmp_path: Path, flags: list[str]) -> None:
    (tmp_path / "sh").write_text("#!/bin/sh\necho impostor\n")
    (tmp_path / "sh").chmod(0o755)
    server.put("/v1/kv/path/PATH", bytes(tmp_path))
    flags = [*flags, "--allow-env", "PATH"]
    with running(server, "--prefix", "path/", *flags, "--", "sh", "-c", 'echo "$0 $PATH"') as process:
        out, errors = process.communicate(timeout=DEADLINE_S)
    assert out == f"sh {tmp_path}\n"
    assert errors == ""


def test_a_variable_that_loads_code_may_be_allowed_or_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", "x")
    items = [{"key": f"a/{name}", "value": "x"} for name in ("path", "pythonpath", "port")]
    environment = EnvironmentBuilder(upcase=True, allowed=["PATH"]).build({"a/": items})
    assert [environment[name] for name in (b"PATH", b"PYTHONPATH", b"PORT")] == [b"x"] * 3


LOADING_CODE = """
    BASH_ENV ENV=/tmp/x ENV=$(id) PROMPT_COMMAND PS4 ZDOTDIR LD_AUDIT DYLD_INSERT_LIBRARIES PAGER LESSOPEN
    XDG_CONFIG_HOME PYTHONWARNINGS PYTHON_PRESITE PIP_INDEX_URL GUNICORN_CMD_ARGS DJANGO_SETTINGS_MODULE
    NODE_OPTIONS npm_config_script_shell Npm_Config_Node_Options RUBYOPT PERL5OPT PERLLIB _JAVA_OPTIONS
    JDK_JAVA_OPTIONS CATALINA_OPTS CORECLR_PROFILER_PATH GIT_CONFIG_COUNT GIT_SSH_COMMAND GIT_ASKPASS
    LUA_INIT_5_4 ERL_FLAGS R_PROFILE_USER GOFLAGS TAR_OPTIONS KUBECONFIG KVGOSSIP_EXEC
"""
ORDINARY = """
    ENV=production NODE_ENV PORT DB_PATH path home GIT_COMMIT PYTHONUNBUFFERED UV_THREADPOOL_SIZE GOMAXPROCS
    DATABASE_URL LANG TZ RAILS_ENV KVGOSSIP_URL
"""


@pytest.mark.parametrize(
    ("cases", "are_set"), [(LOADING_CODE, False), (ORDINARY, True)], ids=["code", "data"]
)
def test_only_variables_that_load_code_are_refused(cases: str, are_set: bool) -> None:
    for name, _, value in (case.partition("=") for case in cases.split()):
        item = {"key": f"a/{name}", "value": value or "from the key"}
        with nullcontext() if are_set else pytest.raises(CommandError, match=f"--allow-env {name}$"):
            environment = EnvironmentBuilder(upcase=False).build({"a/": [item]})
            assert environment[name.encode()] == item["value"].encode()


ECHO_SIGNALS = """
import signal, sys
numbers = list(map(int, sys.argv[1:]))
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("ready", flush=True)
while True: print(int(signal.sigwait(numbers)), flush=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", ["run", "watch"])
def test_signals_are_forwarded(server: RunningServer, name: str) -> None:
    signums = [signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, signal.SIGALRM]
    signums += [signal.SIGRTMIN, *([signal.SIGHUP] if name == "run" else [])]
    program = [sys.executable, "-c", ECHO_SIGNALS, *(str(int(signum)) for signum in signums)]
    argv = {
        "run": ["--prefix", "signals/", "--forward-hup", "--", *program],
        "watch": ["signals/", "--restart", "--exec", shlex.join(program)],
    }
    with command(name, "--url", url_of(server), *argv[name]) as process:
        try:
            read_until(process, "ready")
            for signum in signums:
                process.send_signal(signum)
                assert int(read_until(process, "")) == signum
        finally:
            code = signal_and_wait(process, signal.SIGTERM)
    assert code == 128 + signal.SIGTERM


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGUSR1, signal.SIGHUP])
def test_a_signal_that_ends_the_program_ends_run(server: RunningServer, signum: signal.Signals) -> None:
    with running(server, "--prefix", "signals/", "--", sys.executable, "-c", SHOW) as process:
        read_until(process, "None")
        assert signal_and_wait(process, signum) == 128 + signum
        assert process.communicate(timeout=DEADLINE_S)[0] == "", "no orphan holds the pipe open"
