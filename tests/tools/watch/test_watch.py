"""``kvgossip watch``: lines, files, and commands that follow the store."""

import itertools
import json
import signal
import socket
import sys
from contextlib import contextmanager

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import url_of
from tests.cli.processes import command, read_until, signal_and_wait
from tests.suites import slow
from tests.waiting import DEADLINE_S, until


@contextmanager
def watch(server, *arguments):
    """Run a watch, and stop it with SIGTERM so that its ``--exec`` child releases the pipes."""
    with command("watch", *arguments, "--url", url_of(server)) as process:
        try:
            yield process
        finally:
            signal_and_wait(process, signal.SIGTERM)


@pytest.mark.slow
def test_each_change_is_a_line(server):
    server.put("/v1/kv/lines/a", b"1\n2")
    with watch(server, "lines/", "-o", "plain") as process:
        assert read_until(process, "lines/a") == "put\tlines/a\t1\\n2\n"
        server.call("DELETE", "/v1/kv/lines/a")
        assert read_until(process, "delete") == "delete\tlines/a\t\n"
    with watch(server, "lines/", "-o", "json") as process:
        assert json.loads(read_until(process, "present"))["event"] == "present"


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["watch", "--only-new"], ["events"]])
def test_command_exits_when_its_output_pipe_closes(server, arguments):
    """As with ``| head -n 1``, it must exit without having to write another line."""
    with command(*arguments, "-o", "plain", "--url", url_of(server)) as process:
        process.stdout.close()
        assert process.wait(DEADLINE_S) == ExitCode.FAILURE


@pytest.mark.slow
def test_files_are_synced_before_the_command_runs(server, tmp_path):
    directory, log = tmp_path / "files", tmp_path / "log"
    server.put("/v1/kv/site/a.conf", b"1")
    server.put("/v1/kv/site/sub/b", b"2")
    script = f"import os; print(sorted(os.listdir({str(directory)!r})), file=open({str(log)!r}, 'a'))"
    with watch(server, "site/", "--files", directory, "--exec", f'{sys.executable} -c "{script}"'):
        until(lambda: log.exists() and log.read_text().count("\n") == 1, "the command has run")
        assert (directory / "a.conf").read_text() == "1"
        server.call("DELETE", "/v1/kv/site/a.conf")
        until(lambda: log.read_text().count("\n") == 2, "it has run again")
    assert log.read_text().splitlines() == [
        "['.kvgossip-watch', 'a.conf', 'sub%2Fb']",
        "['.kvgossip-watch', 'sub%2Fb']",
    ]


@pytest.mark.slow
def test_single_key_is_watched_and_mirrored_under_its_base_name(server, tmp_path):
    for name in ("app.conf", "app.conf.bak"):
        server.put(f"/v1/kv/one/{name}", b"1")
    with watch(server, "--key", "one/app.conf", "-o", "json") as process:
        assert json.loads(read_until(process, "put"))["key"] == "one/app.conf"
        assert json.loads(process.stdout.readline())["event"] == "present"
    with watch(server, "--key", "one/app.conf", "--files", tmp_path / "files"):
        until(lambda: (tmp_path / "files" / "app.conf").exists(), "the file is there")
        server.put("/v1/kv/one/app.conf.bak", b"2")
        server.put("/v1/kv/one/app.conf", b"2")
        until(lambda: (tmp_path / "files" / "app.conf").read_text() == "2", "it is up to date")
        assert sorted(path.name for path in (tmp_path / "files").iterdir()) == [".kvgossip-watch", "app.conf"]


@pytest.mark.slow
def test_without_files_the_command_gets_the_keys_as_json(server, tmp_path):
    log = tmp_path / "log"
    server.put("/v1/kv/json/a", b"$(touch x); '\"")
    with watch(server, "json/", "--exec", f"sh -c 'cat >> {log}'"):
        until(lambda: log.exists() and log.read_text().endswith("\n"), "the command has run")
        [item] = json.loads(log.read_text())
        assert (item["key"], item["value"]) == ("json/a", "$(touch x); '\"")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "message"), [(["--signal", "USR1"], "signaled"), (["--restart"], "begins")]
)
def test_long_running_command_is_signaled_or_restarted_and_stops_with_the_watch(
    server, tmp_path, flags, message
):
    log, script = tmp_path / "log", tmp_path / "script.py"
    script.write_text(f"""
import signal
def say(text):
    with open({str(log)!r}, "a") as log: log.write(text + "\\n")
signal.signal(signal.SIGUSR1, lambda *_: say("signaled"))
signal.signal(signal.SIGTERM, lambda *_: (say("ends"), exit()))
say("begins")
while True: signal.pause()
""")
    with watch(server, "goes-on/", "--exec", f"{sys.executable} {script}", *flags) as process:
        until(lambda: log.exists(), "it runs")
        before = log.read_text().count(message)
        server.put("/v1/kv/goes-on/a", message.encode())
        until(lambda: log.read_text().count(message) > before, "the command has reacted")
        assert signal_and_wait(process, signal.SIGTERM) == 128 + signal.SIGTERM
    assert log.read_text().endswith("ends\n")


SERVER = """
import os, socket, sys, time
server = socket.socket()
try:
    server.bind(("127.0.0.1", int(sys.argv[1])))
    server.listen()
    state = "serves"
except OSError:
    state = "the port is taken"
print(state, file=open(sys.argv[2], "a"), flush=True)
time.sleep(600)
"""


@pytest.mark.slow
@pytest.mark.parametrize("signum", [signal.SIGTERM, slow(signal.SIGHUP), slow(signal.SIGINT)])
def test_restart_and_exit_terminate_the_whole_process_group(server, tmp_path, signum):
    log, script = tmp_path / "log", tmp_path / "server.py"
    script.write_text(SERVER)
    [address] = free_addresses(1)
    port = int(address.rpartition(":")[2])
    shell = f"sh -c '{sys.executable} {script} {port} {log}; true'"  # so the server is no direct child
    with watch(server, "group/", "--exec", shell, "--restart") as process:
        until(lambda: log.exists() and log.read_text(), "it serves")
        server.put("/v1/kv/group/a", str(signum).encode())
        until(lambda: log.read_text().count("\n") == 2, "it was restarted")
        assert log.read_text() == "serves\nserves\n"
        code = signal_and_wait(process, signum)
    assert code == 128 + signum
    with socket.socket() as free:
        free.bind(("127.0.0.1", port))


@pytest.mark.slow
def test_command_gets_the_changed_keys_but_no_ttl_renewals(server, tmp_path):
    log = tmp_path / "log"
    for key in ("a", "b%0Ac"):
        server.put(f"/v1/kv/changed/{key}?ttl=600", b"1")
    script = f"import os; print(repr(os.environ['KVGOSSIP_CHANGED']), file=open({str(log)!r}, 'a'))"
    with watch(server, "changed/", "--exec", f'{sys.executable} -c "{script}"'):
        until(lambda: log.exists() and log.read_text().endswith("\n"), "it has run")
        server.put("/v1/kv/changed/a?ttl=600", b"1")
        server.put("/v1/kv/changed/b%0Ac", b"2")
        until(lambda: log.read_text().count("\n") == 2, "it has run again")
    assert log.read_text().splitlines() == [repr("changed/a\nchanged/b\\nc"), repr("changed/b\\nc")]


@pytest.mark.slow
def test_only_new_skips_existing_keys(server, tmp_path):
    log = tmp_path / "log"
    server.put("/v1/kv/new/a", b"1")
    with watch(server, "new/", "--only-new", "-o", "json") as process:
        assert json.loads(process.stdout.readline())["event"] == "present"
        server.put("/v1/kv/new/b", b"1")
        assert json.loads(process.stdout.readline())["key"] == "new/b"
    numbers = itertools.count()
    with watch(server, "new/", "--only-new", "--exec", f"sh -c 'echo $KVGOSSIP_CHANGED >> {log}'"):
        until(  # there is no signal that the watch has started
            lambda: server.put("/v1/kv/new/c", b"%d" % next(numbers)) and log.exists(), "the command has run"
        )
    assert log.read_text().splitlines()[0] == "new/c"


@pytest.mark.slow
def test_a_command_may_call_kvgossip(server, tmp_path):
    log = tmp_path / "log"
    server.put("/v1/kv/calls/a", b"1")
    url = url_of(server)
    shell = f"sh -c '{sys.executable} -m kvgossip get calls/a --url {url} > {log}'"
    with watch(server, "calls/", "--exec", shell):
        until(lambda: log.exists() and log.read_text() == "1", "it has read the key")


@pytest.mark.slow
def test_command_that_ignores_stdin_does_not_block_the_watch(server, tmp_path):
    log = tmp_path / "log"
    server.put("/v1/kv/large/a", b"1" * 300_000)
    script = f"import time; print('begins', file=open({str(log)!r}, 'a')); time.sleep(600)"
    with watch(server, "large/", "--exec", f'{sys.executable} -c "{script}"', "--restart") as process:
        until(lambda: log.exists() and log.read_text(), "it runs")
        server.put("/v1/kv/large/b", b"1")
        until(lambda: log.read_text().count("begins") == 2, "it was restarted")
        assert signal_and_wait(process, signal.SIGTERM) == 128 + signal.SIGTERM


def test_non_utf_8_prefix_is_a_usage_error(server):
    with watch(server, "\udcff") as process:
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, "UTF-8" in errors) == (2, True), errors


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--restart"], "require --exec"),
        (["a/", "--key", "a/b"], "--key and PREFIX"),
        (["--exec", ""], "is empty"),
        (["--exec", "'"], "No closing quotation"),
        (["--exec", "true", "--signal", "nothing"], "not a signal"),
        (["--accept-source"], "requires --files"),
        (["--files", "x", "--mv"], "combined with --mv"),
        (["--files", "x", "--only-new"], "--only-new cannot"),
    ],
)
def test_invalid_flags_are_usage_errors(server, arguments, message):
    with watch(server, *arguments) as process:
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, message in errors) == (2, True), errors


@pytest.mark.slow
def test_missing_or_exited_command_is_reported(server):
    with watch(server, "--exec", "no-such-program") as process:
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, "no-such-program cannot be run" in errors) == (1, True)
    with watch(server, "--exec", "false", "--restart") as process:
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, "false exited with code 1" in errors) == (1, True)
