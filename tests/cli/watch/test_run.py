"""``kvgossip run``: a program with keys as its environment."""

import shlex
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import Popen

import pytest

from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.cli.watch.environment import EnvironmentBuilder
from tests.api.server import Served
from tests.cli.processes import command, end, read_until
from tests.cli.terminal import on_terminal

Captured = pytest.CaptureFixture[str]

SHOW = "import os, signal; print(os.environ.get('A_B'), os.environ.get('C'), flush=True); signal.pause()"


@contextmanager
def running(served: Served, *arguments: str) -> Iterator[Popen[str]]:
    with command("run", "--url", f"http://127.0.0.1:{served.port}", *arguments) as process:
        try:
            yield process
        finally:
            end(process, signal.SIGTERM)


@pytest.mark.long
def test_a_command_has_the_keys_and_is_restarted_when_they_change(served: Served) -> None:
    served.put("/v1/kv/run/a/b", b"1", Content_Type="text/plain")
    with running(served, "--prefix", "run/", "--upcase", "--", sys.executable, "-c", SHOW) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "1 None\n"
        served.put("/v1/kv/run/a/b", b"1", Content_Type="text/html")
        served.put("/v1/kv/run/c", b"2")
        assert process.stdout.readline() == "1 2\n"
        served.call("DELETE", "/v1/kv/run/a/b")
        assert process.stdout.readline() == "None 2\n"
        assert end(process, signal.SIGTERM) == 128 + signal.SIGTERM
        assert process.stdout.read() == "", "the command has ended, too"


@pytest.mark.long
@pytest.mark.parametrize("flags", [[], ["--once"]])
def test_it_ends_with_its_command(served: Served, flags: list[str]) -> None:
    served.put("/v1/kv/code/x", b"7")
    arguments = ["--prefix", "code/", *flags, "--", "sh", "-c", 'echo "$1"; exit "$x"', "sh", "--"]
    with running(served, *arguments) as process:
        assert read_until(process, "--") == "--\n", "only the first -- is taken away"
        assert process.wait(30) == 7


def test_once_leaves_the_keyboard_to_the_command(served: Served) -> None:
    url = f"http://127.0.0.1:{served.port}"
    code, shown = on_terminal(
        "run", "--url", url, "--prefix", "none/", "--once", "--", "head", "-n1", typed="typed\n"
    )
    assert (code, shown) == (0, b"typed\ntyped\n")


def test_names_are_those_that_a_shell_takes(capfd: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KEPT", "ü")
    values = {"a/": "0", "a/x.y/z-1": "1", "a/\u00fc": "2", "a/KEPT2": "3", "a/x_y_z_1": "4"}
    items = [{"key": key, "value": value} for key, value in values.items()]
    items += [{"key": "a/zero", "value": "\0"}, {"key": "a/long", "value": "x" * 131_072}]
    found = EnvironmentBuilder(upcase=False).build({"a/": items})
    assert (found[b"KEPT"], found[b"KEPT2"], found[b"_"]) == ("ü".encode(), b"3", b"2")
    assert found[b"x_y_z_1"] == b"4", "the later key counts"
    assert not {b"", b"zero", b"long"} & found.keys()
    said = capfd.readouterr().err
    assert "a/x_y_z_1 overrides another key" in said
    assert "a/ is skipped" in said
    assert "a/zero is skipped" in said
    assert "a/long is skipped" in said
    assert b"X_Y_Z_1" in EnvironmentBuilder(upcase=True).build({"a/": items})


@pytest.mark.long
def test_the_largest_variable_is_one_that_a_command_can_have(served: Served) -> None:
    value = b"x" * (131_072 - len("large=") - 1)
    served.put("/v1/kv/size/large", value)
    with running(served, "--prefix", "size/", "--", "sh", "-c", 'printf %s "$large" | wc -c') as process:
        assert read_until(process, "1").strip() == str(len(value))


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--prefix", "a/"], "a PROGRAM is required"),
        (["--prefix", "", "env"], "--prefix is required"),
        ([], "`kvgossip serve`"),
        (["--prefix", "a/", "env", "-u", "X"], "Put -- before"),
    ],
)
def test_what_is_missing_is_told(served: Served, capfd: Captured, arguments: list[str], said: str) -> None:
    url = f"http://127.0.0.1:{served.port}"
    try:
        code = main(["run", "--url", url, *arguments])
    except SystemExit as ended:
        code = ended.code
    assert code == ExitCode.USAGE
    assert said in capfd.readouterr().err


@pytest.mark.long
def test_a_command_that_does_not_exist_is_told(served: Served) -> None:
    for flags in ([], ["--once"]):
        with running(served, "--prefix", "a/", *flags, "--", "no-such-program") as process:
            _, errors = process.communicate(timeout=30)
        assert (process.returncode, "no-such-program cannot be run" in errors) == (1, True)


def test_prefixes_are_merged_and_the_later_one_wins(served: Served) -> None:
    for key, value in (("z/A_B", b"base"), ("z/C", b"base"), ("y/C", b"own")):
        served.put(f"/v1/kv/merge/{key}", value)
    flags = ["--prefix", "merge/z/", "--prefix", "merge/y/"]
    with running(served, *flags, "--once", "--", sys.executable, "-c", SHOW) as process:
        assert read_until(process, "") == "base own\n"
    with running(served, *flags, "--", sys.executable, "-c", SHOW) as process:
        assert read_until(process, "") == "base own\n"
        served.call("DELETE", "/v1/kv/merge/y/C")
        assert read_until(process, "") == "base base\n"
        served.put("/v1/kv/merge/z/A_B", b"new")
        assert read_until(process, "") == "new base\n"


@pytest.mark.long
@pytest.mark.parametrize("flags", [[], ["--once"]])
def test_a_key_cannot_choose_the_program(served: Served, tmp_path: Path, flags: list[str]) -> None:
    (tmp_path / "sh").write_text("#!/bin/sh\necho impostor\n")
    (tmp_path / "sh").chmod(0o755)
    served.put("/v1/kv/path/PATH", bytes(tmp_path))
    with running(served, "--prefix", "path/", *flags, "--", "sh", "-c", 'echo "$0 $PATH"') as process:
        out, errors = process.communicate(timeout=30)
    assert out == f"sh {tmp_path}\n"
    assert "--allow-env PATH" in errors


def test_variables_that_load_code_are_passed_on_with_one_warning(capfd: Captured) -> None:
    items = [{"key": f"a/{name}", "value": "x"} for name in ("ld/preload", "path", "pythonpath", "port")]
    builder = EnvironmentBuilder(upcase=True, allowed=["PATH"])
    for _ in range(2):
        found = builder.build({"a/": items})
        assert found[b"LD_PRELOAD"] == found[b"PATH"] == found[b"PYTHONPATH"] == b"x"
    assert [line.split()[-1] for line in capfd.readouterr().err.splitlines()] == ["LD_PRELOAD", "PYTHONPATH"]


ECHO_SIGNALS = """
import signal, sys
numbers = list(map(int, sys.argv[1:]))
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("ready", flush=True)
while True: print(int(signal.sigwait(numbers)), flush=True)
"""


@pytest.mark.long
@pytest.mark.parametrize("name", ["run", "watch"])
def test_signals_are_forwarded(served: Served, name: str) -> None:
    numbers = [signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, signal.SIGALRM]
    numbers += [signal.SIGRTMIN, *([signal.SIGHUP] if name == "run" else [])]
    program = [sys.executable, "-c", ECHO_SIGNALS, *(str(int(number)) for number in numbers)]
    words = {
        "run": ["--prefix", "signals/", "--forward-hup", "--", *program],
        "watch": ["signals/", "--restart", "--exec", shlex.join(program)],
    }
    with command(name, "--url", f"http://127.0.0.1:{served.port}", *words[name]) as process:
        try:
            read_until(process, "ready")
            for number in numbers:
                process.send_signal(number)
                assert int(read_until(process, "")) == number
        finally:
            code = end(process, signal.SIGTERM)
    assert code == 128 + signal.SIGTERM


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGHUP])
def test_a_signal_that_ends_the_program_ends_run(served: Served, number: signal.Signals) -> None:
    with running(served, "--prefix", "signals/", "--", sys.executable, "-c", SHOW) as process:
        read_until(process, "None")
        assert end(process, number) == 128 + number
        assert process.communicate(timeout=30)[0] == "", "no orphan holds the pipe open"
