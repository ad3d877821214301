"""What people do wrong in their first hour with a cluster, and what real nodes and commands say to it."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import pytest

from kvgossip.cli.local_cluster import LocalCluster, NodeProcess
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from tests.cli.processes import TIMEOUT_S, command
from tests.faults.calls import Load, call, check_kept, converged, status, until

pytestmark = pytest.mark.long

Captured = pytest.CaptureFixture[str]


@pytest.fixture
def two() -> Iterator[LocalCluster]:
    """A node without seeds, and one that has the first as its only seed; neither is started."""
    with LocalCluster(2, joined=False) as cluster:
        cluster.nodes[1].command += ["--seeds", cluster.nodes[0].peer]
        yield cluster


def start(*nodes: NodeProcess) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready(TIMEOUT_S)


def said(capfd: Captured, *argv: str) -> tuple[int, str]:
    """The exit code of a command, and all that it printed."""
    capfd.readouterr()
    code = main(argv)
    return code, "".join(capfd.readouterr())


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


def test_a_node_with_a_wrong_secret_is_not_healthy_until_it_has_the_right_one(
    two: LocalCluster, capfd: Captured
) -> None:
    first, second = two.nodes
    right = [*second.command]
    wrong = two.directory / "wrong"
    wrong.write_text("another secret of this test")
    second.command += ["--secret-file", str(wrong)]
    start(first, second)
    with Load(first, "first", 1, pause_s=0.01) as one, Load(second, "second", 1, pause_s=0.01) as other:
        until(lambda: status(second)["refused_because"], "the seed has answered")
        for asked in ("status", "check"):
            code, text = said(capfd, asked, "--url", second.url)
            assert code == ExitCode.UNHEALTHY
            assert "the other nodes have a different secret; compare --secret-file" in text
            assert "converged: all" not in text
        assert main(["status", "--local", "--url", second.url]) == ExitCode.OK
        assert metric(second, "joined") == 0
        assert metric(second, 'seeds{state="refused"}') == 1
        answer = call(second, "GET", "/readyz")
        assert (answer.status, b"has not joined its cluster" in answer.body) == (200, True), (
            "it serves all the same"
        )
        assert main(["status", "--url", first.url]) == ExitCode.OK, "it has no seeds, so none can fail"
        until(lambda: min(len(one.acknowledged), len(other.acknowledged)) > 20, "both take writes")
    second.stop()
    second.command = right
    with Load(first, "again", 1, pause_s=0.01) as again:
        start(second)
        until(lambda: main(["status", "--url", second.url]) == ExitCode.OK, "it has joined")
        assert status(second)["seeds"] == [{"seed": first.peer, "state": "reached", "reason": ""}]
        assert (metric(second, "joined"), metric(second, 'seeds{state="reached"}')) == (1, 1)
    until(lambda: converged(two.nodes), "both hold the same")
    assert main(["check", "--url", second.url]) == ExitCode.OK
    for node in two.nodes:
        check_kept(node, one.acknowledged | other.acknowledged | again.acknowledged)


def test_nodes_whose_secrets_became_different_say_so_and_nobody_is_told_to_forget_the_other(
    two: LocalCluster, capfd: Captured
) -> None:
    first, second = two.nodes
    start(first, second)
    until(lambda: status(second)["has_joined"], "they are one cluster")
    first.stop()
    changed = two.directory / "changed"
    changed.write_text("the next secret of this test")
    first.command += ["--secret-file", str(changed)]
    start(first)
    until(lambda: not status(second)["has_joined"], "its only seed refuses it")
    told = "the other nodes have a different secret; compare --secret-file"
    for node in (first, second):
        code, text = until_said(capfd, told, "check", "--url", node.url)
        assert code == ExitCode.UNHEALTHY
        assert "kvgossip forget" not in text
        assert not any(line.startswith("converged") for line in text.splitlines())
        for words in (("backup",), ("export", "--to")):
            code, text = said(capfd, *words, str(two.directory / "saved"), "--url", node.url)
            assert code == ExitCode.UNHEALTHY, "the others may hold what it lacks"
            assert "rejected by most members, which have a different secret" in text
    assert said(capfd, "status", "--url", second.url)[0] == ExitCode.UNHEALTHY
    assert metric(second, "joined") == 0


def until_said(capfd: Captured, told: str, *argv: str) -> tuple[int, str]:
    """What a command says as soon as ``told`` is part of it."""
    answers: list[tuple[int, str]] = []

    def is_told() -> bool:
        answers.append(said(capfd, *argv))
        return told in answers[-1][1]

    until(is_told, f"{argv[0]} says: {told}")
    return answers[-1]


def test_each_node_names_another_cluster_from_its_own_side(two: LocalCluster) -> None:
    first, second = two.nodes
    second.command += ["--cluster", "other"]
    start(first, second)
    until(lambda: events(first, "peer-refused") and events(second, "peer-refused"), "both have said so")
    names = {"n1": two.directory.name, "n2": "other"}
    for node, peer in ((first, second), (second, first)):
        (event, *_) = events(node, "peer-refused")
        told = f"it belongs to cluster {names[peer.name]!r} and this node to {names[node.name]!r}"
        assert told in event["reason"]


def test_a_port_of_the_wrong_kind_is_named_as_such(two: LocalCluster, capfd: Captured) -> None:
    first, second = two.nodes
    second.command += ["--seeds", first.api]
    start(first, second)
    for asked in (["get", "x"], ["status"], ["list"], ["events"], ["forget", "n9"]):
        code, text = said(capfd, *asked, "--url", f"http://{first.peer}")
        assert (code, "this is the peer port" in text) == (ExitCode.USAGE, True), text
    until(lambda: "a node's client port" in str(status(second)["seeds"]), "the seed was tried")
    code, text = said(capfd, "status", "--url", second.url)
    assert code == ExitCode.UNHEALTHY
    assert "unreachable (that is a node's client port" in text


def test_another_server_is_no_node_without_the_key(capfd: Captured) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        answering = Thread(target=answer_404, args=(server,), daemon=True)
        answering.start()
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        code, text = said(capfd, "get", "x", "--url", url)
        answering.join(TIMEOUT_S)
    assert (code, text) == (
        ExitCode.USAGE,
        f"kvgossip: {url}: the server is not a kvgossip node (HTTP status 404); correct --url\n",
    )


def answer_404(server: socket.socket) -> None:
    connection, _ = server.accept()
    with connection:
        connection.recv(4_096)
        connection.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")


@pytest.mark.parametrize(
    ("flags", "told"),
    [
        (("--seeds", "http://n1:7701"), "write it without http://, such as n1:7701"),
        (("--seeds", "n1:7701 n2:7701"), "separate seeds by commas"),
        (("--seeds", "n1:7701;n2:7701"), "separate seeds by commas"),
        (("--seeds", "::1:7701"), "write [::1]:7701 or"),
        (("--seeds", "n1:"), "write host:port"),
        (("--listen", "{taken}"), "Address already in use; stop the process that listens there"),
        (("--listen", "127.0.0.1:0", "--peer-listen", "{taken}"), "stop the process that listens there"),
        (("--listen", "no-such-host.invalid:7700"), "name"),
        (("--secret-file", "{folder}/none"), "give the same file to all nodes"),
        (("--data-dir", "{folder}/file"), "Not a directory"),
    ],
)
def test_a_start_that_fails_says_what_to_write(flags: tuple[str, ...], told: str, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("x")
    free = ("--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        given = [flag.format(taken=address, folder=tmp_path) for flag in flags]
        with command("serve", *free, *given) as process:
            _, err = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode in (ExitCode.FAILURE, ExitCode.USAGE)
    last = err.splitlines()[-1]
    assert last.startswith("kvgossip: ")
    assert told in last
    assert "Errno" not in last


def test_what_is_not_there_is_named(two: LocalCluster, capfd: Captured) -> None:
    first, second = two.nodes
    start(first)
    code, text = said(capfd, "status", "--url", second.url)
    assert (code, "nothing listens there" in text, "Errno" in text) == (ExitCode.UNREACHABLE, True, False)
    code, text = said(capfd, "forget", "n9", "--url", first.url)
    assert (code, "'n9'" in text, "kvgossip members" in text) == (ExitCode.NOT_FOUND, True, True)
    assert "start it with --seeds" in said(capfd, "check", "--url", first.url)[1]
