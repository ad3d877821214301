"""Common setup mistakes, and the diagnostics that real nodes and commands give for them."""

import json
import re
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.terminal.exit_code import ExitCode
from tests.api.stub_server import respond_with, stub_server
from tests.cli.in_process import run_in_process
from tests.cli.node_processes import EPHEMERAL_PORTS
from tests.cli.processes import command
from tests.faults.calls import WriteLoad, call, check_writes_survive, converged, status
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    """A node without seeds, and one that has the first as its only seed; neither is started."""
    with LocalCluster(2, joined=False) as cluster:
        cluster.nodes[1].command += ["--seeds", cluster.nodes[0].peer]
        yield cluster


def start(*nodes: NodeProcess) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready(DEADLINE_S)


def run_command(*argv: str) -> tuple[int, str]:
    done = run_in_process(*argv)
    return done.returncode, done.stdout + done.stderr


def metric(node: NodeProcess, name: str) -> float:
    (value,) = (
        line.rpartition(" ")[2]
        for line in call(node, "GET", "/metrics").body.decode().splitlines()
        if line.startswith(f"kvgossip_{name} ")
    )
    return float(value)


def events(node: NodeProcess, name: str) -> list[dict[str, str]]:
    lines = [line for line in node.log.read_text().splitlines() if line.startswith("{")]
    return [event for event in map(json.loads, lines) if event["event"] == name]


def test_a_node_with_a_wrong_secret_is_not_healthy_until_it_has_the_right_one(cluster: LocalCluster) -> None:
    first, second = cluster.nodes
    correct_command = [*second.command]
    wrong = cluster.directory / "wrong"
    wrong.write_text("another secret of this test")
    second.command += ["--secret-file", str(wrong), "--wait-for-seeds", "0"]
    start(first, second)
    with (
        WriteLoad(first, "first", 1, pause_s=0.01) as first_load,
        WriteLoad(second, "second", 1, pause_s=0.01) as second_load,
    ):
        until(lambda: status(second)["refused_because"], "the seed has responded")
        for subcommand in ("status", "check"):
            code, text = run_command(subcommand, "--url", second.url)
            assert code == ExitCode.UNHEALTHY
            assert "compare --secret-file" in text
            assert "the same data" not in text
        assert main(["status", "--local", "--url", second.url]) == ExitCode.OK
        assert metric(second, "joined") == 0
        assert metric(second, 'seeds{state="refused"}') == 1
        response = call(second, "GET", "/readyz")
        assert (response.status, b"has not joined its cluster" in response.body) == (200, True), (
            "it serves all the same"
        )
        assert main(["status", "--url", first.url]) == ExitCode.OK, "it has no seeds, so none can fail"
        until(
            lambda: min(len(first_load.acknowledged), len(second_load.acknowledged)) > 20, "both take writes"
        )
    second.stop()
    second.command = correct_command
    with WriteLoad(first, "again", 1, pause_s=0.01) as third_load:
        start(second)
        until(lambda: main(["status", "--url", second.url]) == ExitCode.OK, "it has joined")
        assert status(second)["seeds"] == [{"seed": first.peer, "state": "reached", "reason": ""}]
        assert (metric(second, "joined"), metric(second, 'seeds{state="reached"}')) == (1, 1)
    until(lambda: converged(cluster.nodes), "both hold the same")
    assert main(["check", "--url", second.url]) == ExitCode.OK
    for node in cluster.nodes:
        check_writes_survive(
            node, first_load.acknowledged | second_load.acknowledged | third_load.acknowledged
        )


def test_mismatched_secrets_are_reported_without_advising_forget(cluster: LocalCluster) -> None:
    first, second = cluster.nodes
    start(first, second)
    until(lambda: status(second)["has_joined"], "they are one cluster")
    first.stop()
    changed = cluster.directory / "changed"
    changed.write_text("the next secret of this test")
    first.command += ["--secret-file", str(changed)]
    start(first)
    until(lambda: not status(second)["has_joined"], "its only seed refuses it")
    expected = "compare --secret-file"
    for node in (first, second):
        code, text = run_until_output(expected, "check", "--url", node.url)
        assert code == ExitCode.UNHEALTHY
        assert "kvgossip forget" not in text
        assert not any(line.startswith("converged") for line in text.splitlines())
        for argv in (("backup",), ("export", "--to")):
            code, text = run_command(*argv, str(cluster.directory / "saved"), "--url", node.url)
            assert code == ExitCode.UNHEALTHY, "the others may hold what it lacks"
            assert "different secret" in text
    assert run_command("status", "--url", second.url)[0] == ExitCode.UNHEALTHY
    assert metric(second, "joined") == 0


def run_until_output(expected: str, *argv: str) -> tuple[int, str]:
    """Repeat a command until its output contains ``expected``, and return that result."""
    responses: list[tuple[int, str]] = []

    def has_expected_output() -> bool:
        responses.append(run_command(*argv))
        return expected in responses[-1][1]

    until(has_expected_output, f"{argv[0]} says: {expected}")
    return responses[-1]


def test_cluster_name_mismatch_is_logged_by_both_nodes(cluster: LocalCluster) -> None:
    first, second = cluster.nodes
    second.command += ["--cluster", "other", "--wait-for-seeds", "0"]
    start(first, second)
    until(lambda: events(first, "peer-refused") and events(second, "peer-refused"), "both logged it")
    names = {"n1": cluster.directory.name, "n2": "other"}
    for node, peer in ((first, second), (second, first)):
        (event, *_) = events(node, "peer-refused")
        assert re.search(f"{names[peer.name]!r}.*{names[node.name]!r}", event["reason"])


def test_confusing_client_and_peer_ports_is_explained(cluster: LocalCluster) -> None:
    first, second = cluster.nodes
    second.command[second.command.index("--seeds") + 1] = first.api
    second.command += ["--wait-for-seeds", "0"]
    start(first, second)
    for subcommand in (["get", "x"], ["status"], ["list"], ["events"], ["forget", "n9"]):
        code, text = run_command(*subcommand, "--url", f"http://{first.peer}")
        assert (code, "peer port" in text) == (ExitCode.USAGE, True), text
    until(lambda: "a node's client port" in str(status(second)["seeds"]), "the seed was tried")
    code, text = run_command("status", "--url", second.url)
    assert code == ExitCode.UNHEALTHY
    assert "client port" in text


def test_404_from_another_server_is_not_a_missing_key() -> None:
    with stub_server(respond_with(404)) as server:
        code, text = run_command("get", "x", "--url", server.url)
    assert (code, "correct --url" in text) == (ExitCode.USAGE, True)


@pytest.mark.parametrize(
    ("flags", "code", "pattern"),
    [
        (("--seeds", "http://n1:7701"), 2, "without http://.* n1:7701"),
        (("--seeds", "n1:7701 n2:7701"), 2, "commas"),
        (("--seeds", "n1:7701;n2:7701"), 2, "commas"),
        (("--seeds", "::1:7701"), 2, r"write \[::1\]:7701"),
        (("--seeds", "n1:"), 2, "host:port"),
        (("--listen", "{taken}"), 1, "{taken}.*stop the process"),
        (("--peer-listen", "{taken}"), 1, "{taken}.*stop the process"),
        (("--listen", "no-such-host.invalid:7700"), 1, "listen no-such-host.invalid"),
        (("--secret-file", "{folder}/none"), 1, "/none.*same file"),
        (("--data-dir", "{folder}/file"), 1, "/file.*Not a directory"),
    ],
)
def test_startup_error_suggests_a_fix(
    flags: tuple[str, ...], code: int, pattern: str, tmp_path: Path
) -> None:
    (tmp_path / "file").write_text("x")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        formatted = [flag.format(taken=address, folder=tmp_path) for flag in flags]
        with command("serve", *EPHEMERAL_PORTS, *formatted) as process:
            _, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, "Traceback" in err) == (code, False)
    last = err.splitlines()[-1]
    assert last.startswith("kvgossip: ")
    assert re.search(pattern.format(taken=address), last)
    assert "Errno" not in last


def test_missing_node_member_and_seeds_are_explained(cluster: LocalCluster) -> None:
    first, second = cluster.nodes
    start(first)
    code, text = run_command("status", "--url", second.url)
    assert (code, "connection refused" in text, "Errno" in text) == (ExitCode.UNREACHABLE, True, False)
    code, text = run_command("forget", "n9", "--url", first.url)
    assert (code, "'n9'" in text, "kvgossip members" in text) == (ExitCode.NOT_FOUND, True, True)
    assert "with --seeds" in run_command("check", "--url", first.url)[1]
