"""``kvgossip watch``: lines, files, and commands that follow the store."""

import itertools
import json
import signal
import socket
import sys
from contextlib import contextmanager

import pytest

from kvgossip.cli.local_cluster import free_addresses
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.cli.processes import TIMEOUT_S, command, end, read_until
from tests.faults.calls import until
from tests.suites import long


@contextmanager
def watch(served, *arguments):
    """The command of ``--exec`` ends with it, too, or it would keep the output of the test."""
    with command("watch", *arguments, "--url", f"http://127.0.0.1:{served.port}") as process:
        try:
            yield process
        finally:
            end(process, signal.SIGTERM)


def test_each_change_is_a_line(served):
    served.put("/v1/kv/lines/a", b"1\n2")
    with watch(served, "lines/", "-o", "plain") as process:
        assert read_until(process, "lines/a") == "put\tlines/a\t1\\n2\n"
        served.call("DELETE", "/v1/kv/lines/a")
        assert read_until(process, "delete") == "delete\tlines/a\t\n"
    with watch(served, "lines/", "-o", "json") as process:
        assert json.loads(read_until(process, "present"))["event"] == "present"


@pytest.mark.long
@pytest.mark.parametrize("arguments", [["watch", "--only-new"], ["events"]])
def test_it_ends_with_whoever_reads_it(served, arguments):
    """Behind ``| head -n 1`` no further line has to come first."""
    with command(*arguments, "-o", "plain", "--url", f"http://127.0.0.1:{served.port}") as process:
        process.stdout.close()
        assert process.wait(TIMEOUT_S) == ExitCode.FAILURE


@pytest.mark.long
def test_a_folder_and_a_command_follow_the_keys(served, tmp_path):
    folder, log = tmp_path / "files", tmp_path / "log"
    served.put("/v1/kv/site/a.conf", b"1")
    served.put("/v1/kv/site/sub/b", b"2")
    script = f"import os; print(sorted(os.listdir({str(folder)!r})), file=open({str(log)!r}, 'a'))"
    with watch(served, "site/", "--files", folder, "--exec", f'{sys.executable} -c "{script}"'):
        until(lambda: log.exists() and log.read_text().count("\n") == 1, "the command has run")
        assert (folder / "a.conf").read_text() == "1"
        served.call("DELETE", "/v1/kv/site/a.conf")
        until(lambda: log.read_text().count("\n") == 2, "it has run again")
    assert log.read_text().splitlines() == [
        "['.kvgossip-watch', 'a.conf', 'sub%2Fb']",
        "['.kvgossip-watch', 'sub%2Fb']",
    ]


def test_one_key_is_followed_alone_and_its_file_has_its_name(served, tmp_path):
    for name in ("app.conf", "app.conf.bak"):
        served.put(f"/v1/kv/one/{name}", b"1")
    with watch(served, "--key", "one/app.conf", "-o", "json") as process:
        assert json.loads(read_until(process, "put"))["key"] == "one/app.conf"
        assert json.loads(process.stdout.readline())["event"] == "present"
    with watch(served, "--key", "one/app.conf", "--files", tmp_path / "files"):
        until(lambda: (tmp_path / "files" / "app.conf").exists(), "the file is there")
        served.put("/v1/kv/one/app.conf.bak", b"2")
        served.put("/v1/kv/one/app.conf", b"2")
        until(lambda: (tmp_path / "files" / "app.conf").read_text() == "2", "it is up to date")
        assert sorted(path.name for path in (tmp_path / "files").iterdir()) == [".kvgossip-watch", "app.conf"]


@pytest.mark.long
def test_without_a_folder_a_command_gets_the_keys_as_json(served, tmp_path):
    log = tmp_path / "log"
    served.put("/v1/kv/json/a", b"$(touch x); '\"")
    with watch(served, "json/", "--exec", f"sh -c 'cat >> {log}'"):
        until(lambda: log.exists() and log.read_text().endswith("\n"), "the command has run")
        [item] = json.loads(log.read_text())
        assert (item["key"], item["value"]) == ("json/a", "$(touch x); '\"")


@pytest.mark.long
@pytest.mark.parametrize(("flags", "said"), [(["--signal", "USR1"], "told"), (["--restart"], "begins")])
def test_a_command_that_goes_on_is_told_or_restarted_and_ends_with_the_watch(served, tmp_path, flags, said):
    log, script = tmp_path / "log", tmp_path / "script.py"
    script.write_text(f"""
import signal
def say(text):
    with open({str(log)!r}, "a") as log: log.write(text + "\\n")
signal.signal(signal.SIGUSR1, lambda *_: say("told"))
signal.signal(signal.SIGTERM, lambda *_: (say("ends"), exit()))
say("begins")
while True: signal.pause()
""")
    with watch(served, "goes-on/", "--exec", f"{sys.executable} {script}", *flags) as process:
        until(lambda: log.exists(), "it runs")
        before = log.read_text().count(said)
        served.put("/v1/kv/goes-on/a", said.encode())
        until(lambda: log.read_text().count(said) > before, "it was told")
        assert end(process, signal.SIGTERM) == 128 + signal.SIGTERM
    assert log.read_text().endswith("ends\n")


SERVER = """
import os, socket, sys, time
server = socket.socket()
try:
    server.bind(("127.0.0.1", int(sys.argv[1])))
    server.listen()
    said = "serves"
except OSError:
    said = "the port is taken"
print(said, file=open(sys.argv[2], "a"), flush=True)
time.sleep(600)
"""


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, long(signal.SIGHUP), long(signal.SIGINT)])
def test_a_restart_and_the_end_reach_what_the_command_has_started(served, tmp_path, number):
    log, script = tmp_path / "log", tmp_path / "server.py"
    script.write_text(SERVER)
    [address] = free_addresses(1)
    port = int(address.rpartition(":")[2])
    shell = f"sh -c '{sys.executable} {script} {port} {log}; true'"  # so the server is no direct child
    with watch(served, "group/", "--exec", shell, "--restart") as process:
        until(lambda: log.exists() and log.read_text(), "it serves")
        served.put("/v1/kv/group/a", str(number).encode())
        until(lambda: log.read_text().count("\n") == 2, "it was restarted")
        assert log.read_text() == "serves\nserves\n"
        code = end(process, number)
    assert code == 128 + number
    with socket.socket() as free:
        free.bind(("127.0.0.1", port))


@pytest.mark.long
def test_a_command_hears_which_keys_changed_and_of_no_renewal(served, tmp_path):
    log = tmp_path / "log"
    for key in ("a", "b%0Ac"):
        served.put(f"/v1/kv/changed/{key}?ttl=600", b"1")
    says = f"import os; print(repr(os.environ['KVGOSSIP_CHANGED']), file=open({str(log)!r}, 'a'))"
    with watch(served, "changed/", "--exec", f'{sys.executable} -c "{says}"'):
        until(lambda: log.exists() and log.read_text().endswith("\n"), "it has run")
        served.put("/v1/kv/changed/a?ttl=600", b"1")
        served.put("/v1/kv/changed/b%0Ac", b"2")
        until(lambda: log.read_text().count("\n") == 2, "it has run again")
    assert log.read_text().splitlines() == [repr("changed/a\nchanged/b\\nc"), repr("changed/b\\nc")]


@pytest.mark.long
def test_what_is_there_is_left_out_if_only_new_is_asked_for(served, tmp_path):
    log = tmp_path / "log"
    served.put("/v1/kv/new/a", b"1")
    with watch(served, "new/", "--only-new", "-o", "json") as process:
        assert json.loads(process.stdout.readline())["event"] == "present"
        served.put("/v1/kv/new/b", b"1")
        assert json.loads(process.stdout.readline())["key"] == "new/b"
    numbers = itertools.count()
    with watch(served, "new/", "--only-new", "--exec", f"sh -c 'echo $KVGOSSIP_CHANGED >> {log}'"):
        until(  # nobody says when it has begun
            lambda: served.put("/v1/kv/new/c", b"%d" % next(numbers)) and log.exists(), "the command has run"
        )
    assert log.read_text().splitlines()[0] == "new/c"


@pytest.mark.long
def test_a_command_may_call_kvgossip(served, tmp_path):
    log = tmp_path / "log"
    served.put("/v1/kv/calls/a", b"1")
    url = f"http://127.0.0.1:{served.port}"
    shell = f"sh -c '{sys.executable} -m kvgossip get calls/a --url {url} > {log}'"
    with watch(served, "calls/", "--exec", shell):
        until(lambda: log.exists() and log.read_text() == "1", "it has read the key")


@pytest.mark.long
def test_a_command_that_does_not_read_its_input_holds_up_nothing(served, tmp_path):
    log = tmp_path / "log"
    served.put("/v1/kv/large/a", b"1" * 300_000)
    script = f"import time; print('begins', file=open({str(log)!r}, 'a')); time.sleep(600)"
    with watch(served, "large/", "--exec", f'{sys.executable} -c "{script}"', "--restart") as process:
        until(lambda: log.exists() and log.read_text(), "it runs")
        served.put("/v1/kv/large/b", b"1")
        until(lambda: log.read_text().count("begins") == 2, "it was restarted")
        assert end(process, signal.SIGTERM) == 128 + signal.SIGTERM


def test_a_prefix_that_is_no_text_is_refused_by_the_node(served):
    with watch(served, "\udcff") as process:
        _, errors = process.communicate(timeout=30)
    assert (process.returncode, "UTF-8" in errors) == (1, True), errors


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--restart"], "require --exec"),
        (["a/", "--key", "a/b"], "--key and PREFIX"),
        (["--exec", ""], "is empty"),
        (["--exec", "'"], "No closing quotation"),
        (["--exec", "true", "--signal", "nothing"], "not a signal"),
        (["--files", "x", "--mv"], "combined with --mv"),
        (["--files", "x", "--only-new"], "--only-new cannot"),
    ],
)
def test_what_makes_no_sense_is_a_usage_error(served, arguments, said):
    with watch(served, *arguments) as process:
        _, errors = process.communicate(timeout=30)
    assert (process.returncode, said in errors) == (2, True), errors


@pytest.mark.long
def test_a_command_that_is_missing_or_ends_is_told(served):
    with watch(served, "--exec", "no-such-program") as process:
        _, errors = process.communicate(timeout=30)
    assert (process.returncode, "no-such-program cannot be run" in errors) == (1, True)
    with watch(served, "--exec", "false", "--restart") as process:
        _, errors = process.communicate(timeout=30)
    assert (process.returncode, "false exited with code 1" in errors) == (1, True)
