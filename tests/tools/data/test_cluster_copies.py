"""Restoring, copying and renaming data directories never merges clusters or loses their keys."""

import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from subprocess import Popen
from urllib.error import HTTPError

import pytest

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.cluster.test_clusters import ANY, get_json, members, put
from tests.cli.cluster.test_clusters import keys as read_keys
from tests.cli.processes import command, read_until, signal_and_wait
from tests.cli.terminal import conversation
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

Captured = pytest.CaptureFixture[str]


class NodeProcesses:
    """Processes on loopback by the name of their node."""

    def __init__(self, running: ExitStack, directory: Path) -> None:
        self._running = running
        self._root = directory
        self._processes: dict[str, Popen[str]] = {}

    def start(self, name: str, address: str, *flags: object, seeds: str = "") -> str:
        """Start a node in the data directory of the same name, and return its URL."""
        arguments = ["--node", name, "--listen", ANY, "--peer-listen", address]
        if seeds:
            arguments += ["--seeds", seeds]
        process = self._running.enter_context(
            command("serve", *arguments, "--data-dir", self.directory(name), *flags)
        )
        self._processes[name] = process
        return read_until(process, "API ").partition("API ")[2].partition(",")[0]

    def stop(self, name: str) -> None:
        assert signal_and_wait(self._processes.pop(name), signal.SIGTERM) == 0

    def kill(self, name: str) -> None:
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def directory(self, name: str) -> Path:
        return self._root / name


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[NodeProcesses]:
    with ExitStack() as running:
        yield NodeProcesses(running, tmp_path)


def run(*argv: object) -> int:
    return main([str(argument) for argument in argv])


def is_ready(url: str) -> bool:
    return bool(get_json(url, "/v1/status")["is_ready"])


def keys(url: str) -> set[str] | None:
    """Return the node's keys, or None while it is not ready."""
    try:
        return read_keys(url) if is_ready(url) else None
    except HTTPError as error:
        if error.code != 503:
            raise
        return None  # it has just met a cluster with data, and is copying that


def cluster_id(url: str) -> object:
    return get_json(url, "/v1/status")["cluster_id"]


@pytest.fixture
def production(nodes: NodeProcesses) -> tuple[list[str], list[str]]:
    """Two nodes that hold three keys: their addresses and URLs."""
    addresses = free_addresses(2)
    urls = [nodes.start("p1", addresses[0]), nodes.start("p2", addresses[1], seeds=addresses[0])]
    for name in "abc":
        put(urls[0], name)
    until(lambda: keys(urls[1]) == set("abc"), "both hold all")
    return addresses, urls


@pytest.mark.parametrize("is_empty", [False, True], ids=["with-data", "empty"])
def test_restored_node_with_staging_seeds_does_not_merge_the_clusters(
    nodes: NodeProcesses,
    production: tuple[list[str], list[str]],
    tmp_path: Path,
    capfd: Captured,
    is_empty: bool,
) -> None:
    """Both clusters have the default name and no secret."""
    _, urls = production
    staging = free_addresses(3)
    first_url = nodes.start("s1", staging[0])
    second_url = nodes.start("s2", staging[1], seeds=staging[0])
    until(lambda: len(members(second_url)) == 2, "staging is a cluster")
    if not is_empty:
        put(first_url, "theirs")
    file = tmp_path / "production.kvgossip"
    assert run("backup", file, "--url", urls[0]) == ExitCode.OK
    assert run("restore", file, "--into", nodes.directory("s3")) == ExitCode.OK
    err = capfd.readouterr().err
    assert "join cluster kvgossip: it will connect to p" in err
    assert "--new-cluster" in err
    restored_url = nodes.start("s3", staging[2], seeds=f"{staging[0]},{staging[1]}")
    until(lambda: is_ready(restored_url), "it has caught up with production")
    until(
        lambda: any("cluster" in str(s["reason"]) for s in seeds_of(restored_url)),
        "it says whose its seeds are",
    )
    assert cluster_id(restored_url) == cluster_id(urls[0])
    assert cluster_id(first_url) == cluster_id(second_url) != cluster_id(restored_url)
    assert keys(first_url) == (set() if is_empty else {"theirs"})
    assert run("delete", "a", "--url", first_url) == ExitCode.OK
    until(
        lambda: keys(restored_url) == keys(urls[0]) == keys(urls[1]) == set("abc"),
        "production keeps its keys",
    )
    assert len(members(first_url)) == 2


def seeds_of(url: str) -> list[dict[str, object]]:
    found = get_json(url, "/v1/status")["seeds"]
    assert isinstance(found, list)
    return found


def test_new_cluster_from_a_backup_never_joins_the_original(
    nodes: NodeProcesses, production: tuple[list[str], list[str]], tmp_path: Path, capfd: Captured
) -> None:
    addresses, urls = production
    file = tmp_path / "production.kvgossip"
    assert run("backup", file, "--url", urls[0]) == ExitCode.OK
    trial = ("restore", file, "--into", nodes.directory("t1"), "--new-cluster")
    assert run(*trial, "kvgossip") == ExitCode.USAGE
    assert "choose another name" in capfd.readouterr().err
    assert run(*trial, " ") == ExitCode.USAGE
    assert not nodes.directory("t1").exists()
    assert run(*trial, "trial") == ExitCode.OK
    assert "the new cluster trial" in capfd.readouterr().out

    [address] = free_addresses(1)
    first_url = nodes.start("t1", address, seeds=addresses[0])
    assert is_ready(first_url), "it serves at once"
    second_url = nodes.start("t2", ANY, "--cluster", "trial", seeds=address)
    until(lambda: keys(second_url) == set("abc"), "others join it")
    for name in "abc":
        assert run("delete", name, "--url", second_url) == ExitCode.OK
    until(lambda: keys(first_url) == set(), "both have deleted all")
    assert keys(urls[0]) == keys(urls[1]) == set("abc")
    assert len(members(first_url)) == len(members(urls[0])) == 2
    assert get_json(first_url, "/v1/status")["cluster"] == "trial"


def test_a_backup_of_a_renamed_copy_does_not_empty_production(
    nodes: NodeProcesses, production: tuple[list[str], list[str]], tmp_path: Path, capfd: Captured
) -> None:
    _, urls = production
    nodes.stop("p2")
    shutil.copytree(nodes.directory("p2"), nodes.directory("copy"))
    assert run("rename", "staging", "--data-dir", nodes.directory("copy")) == ExitCode.OK
    assert "it still knows 1 other member: rename" in capfd.readouterr().err
    copy = nodes.start("copy", ANY)
    assert cluster_id(copy) != cluster_id(urls[0])
    for name in "abc":
        assert run("delete", name, "--url", copy) == ExitCode.OK
    file = tmp_path / "staging.kvgossip"
    assert run("backup", file, "--url", copy) == ExitCode.OK
    capfd.readouterr()
    assert run("restore", file, "--rollback", "--yes", "--url", urls[0]) == ExitCode.FAILURE
    assert "a different cluster than the backup: kvgossip, not staging" in capfd.readouterr().err
    assert keys(urls[0]) == set("abc")

    until(lambda: run("forget", "p1", "--url", copy) == ExitCode.OK, "production is given up")
    check_converged(copy)


def test_cluster_renamed_on_all_nodes_stays_one_cluster(
    nodes: NodeProcesses, production: tuple[list[str], list[str]]
) -> None:
    """This simulates a move: all data directories are reused at new addresses."""
    for name in ("p1", "p2"):
        nodes.stop(name)
        assert run("rename", "shop", "--data-dir", nodes.directory(name)) == ExitCode.OK
    addresses = free_addresses(2)
    urls = [nodes.start("p1", addresses[0]), nodes.start("p2", addresses[1], seeds=addresses[0])]
    assert cluster_id(urls[0]) == cluster_id(urls[1])
    put(urls[0], "d")
    until(lambda: keys(urls[1]) == set("abcd"), "they are one cluster")


def check_converged(url: str) -> None:
    assert run("check", "--wait", "90s", "--url", url) == ExitCode.OK


def test_cluster_migrates_online_to_new_nodes(
    nodes: NodeProcesses, production: tuple[list[str], list[str]]
) -> None:
    """The procedure of docs/operations/running.md for connected sites. The old nodes never return."""
    old, urls = production
    before = cluster_id(urls[0])
    addresses = free_addresses(2)
    new = [nodes.start(f"n{i}", addresses[i], seeds=old[0]) for i in (0, 1)]
    check_converged(new[0])
    for name in ("p1", "p2"):
        nodes.stop(name)
        assert run("forget", name, "--url", new[0]) == ExitCode.OK
    nodes.stop("n1")
    new[1] = nodes.start("n1", addresses[1], seeds=old[0])
    put(new[1], "d")
    until(lambda: keys(new[0]) == keys(new[1]) == set("abcd"), "both hold all")
    assert cluster_id(new[0]) == cluster_id(new[1]) == before


def test_cluster_migrates_offline_with_one_copied_directory(
    nodes: NodeProcesses, production: tuple[list[str], list[str]]
) -> None:
    """The procedure of docs/operations/running.md for disconnected sites. The empty nodes start first."""
    _, urls = production
    before = cluster_id(urls[0])
    for name in ("p1", "p2"):
        nodes.stop(name)
    shutil.copytree(nodes.directory("p2"), nodes.directory("n0"))
    addresses = free_addresses(3)
    seeds = ",".join(addresses)
    new = [nodes.start(f"n{i}", addresses[i], seeds=seeds) for i in (1, 2, 0)]
    assert run("forget", "p1", "--url", new[2]) == ExitCode.OK
    until(lambda: all(run("status", "--url", url) == ExitCode.OK for url in new), "the new nodes have joined")
    until(lambda: all(keys(url) == set("abc") for url in new), "all hold what was taken along")
    put(new[0], "d")
    check_converged(new[0])
    assert [keys(url) for url in new] == [set("abcd")] * 3
    assert {cluster_id(url) for url in new} == {before}
    assert len(members(new[0])) == 3


def test_node_with_seeds_in_two_clusters_joins_one_and_reports_the_other(
    nodes: NodeProcesses, production: tuple[list[str], list[str]]
) -> None:
    addresses, urls = production
    [foreign_address] = free_addresses(1)
    other = nodes.start("other", foreign_address)
    put(other, "theirs")
    new = nodes.start("new", ANY, seeds=f"{addresses[1]},{foreign_address}")
    until(lambda: keys(new) in (set("abc"), {"theirs"}), "it has joined one")
    until(lambda: {seed["state"] for seed in seeds_of(new)} == {"reached", "refused"}, "it says so")
    [reason] = [seed["reason"] for seed in seeds_of(new) if seed["state"] == "refused"]
    assert "belongs to another cluster" in str(reason)
    put(new, "new")
    joined, separate = (other, urls[0]) if keys(new) == {"theirs", "new"} else (urls[0], other)
    until(lambda: keys(joined) == keys(new), "it is a member there")
    assert keys(separate) == ({"theirs"} if separate is other else set("abc"))
    assert cluster_id(new) == cluster_id(joined) != cluster_id(separate)


def test_empty_nodes_adopt_the_cluster_of_a_restored_node(
    nodes: NodeProcesses, production: tuple[list[str], list[str]], tmp_path: Path
) -> None:
    """All nodes are lost. The new ones have the same seeds, and are started first."""
    _, urls = production
    before = cluster_id(urls[0])
    file = tmp_path / "production.kvgossip"
    assert run("backup", file, "--url", urls[0]) == ExitCode.OK
    nodes.kill("p1")
    nodes.kill("p2")
    addresses = free_addresses(3)
    seeds = ",".join(addresses)
    new = [nodes.start(f"n{i}", addresses[i], seeds=seeds) for i in (1, 2)]
    until(lambda: all(len(members(url)) == 2 for url in new), "they have met")
    assert run("restore", file, "--into", nodes.directory("n0")) == ExitCode.OK
    first = nodes.start("n0", addresses[0], seeds=seeds)
    until(lambda: len(members(first)) > 3, "it has met the new nodes")
    assert not is_ready(first), "only an operator knows that the old members are lost"
    until(lambda: run("declare-complete", "--url", first) == ExitCode.OK, "it is declared complete")
    until(lambda: all(keys(url) == set("abc") for url in (first, *new)), "all hold the backup")
    assert {cluster_id(url) for url in (first, *new)} == {before}


def test_restore_asks_for_confirmation_on_a_terminal(tmp_path: Path, nodes: NodeProcesses) -> None:
    url = nodes.start("n1", ANY)
    file, data = tmp_path / "x", tmp_path / "data"
    assert run("backup", file, "--url", url) == ExitCode.OK
    restore = ("restore", str(file), "--into", str(data))
    code, _ = conversation(*restore, answers=[(b"Restore as a member of this cluster? [y/N]", b"")])
    assert code == ExitCode.FAILURE
    assert not data.exists()
    code, output = conversation(*restore, answers=[(b"it will connect to n1 (127.0.0.1:", b"y")])
    assert code == ExitCode.OK, output
    code, output = conversation("restore", str(file), "--into", f"{data}2", "--yes", answers=[])
    assert code == ExitCode.OK, output


def test_node_on_a_copied_directory_suggests_rename(
    nodes: NodeProcesses, production: tuple[list[str], list[str]]
) -> None:
    nodes.stop("p2")
    copy = nodes.directory("copy")
    shutil.copytree(nodes.directory("p2"), copy)
    with command("serve", "--listen", ANY, "--peer-listen", ANY, "--data-dir", copy) as process:
        read_until(process, "API ")
        process.send_signal(signal.SIGTERM)
        _, err = process.communicate(timeout=DEADLINE_S)
    [line] = [line for line in err.splitlines() if '"directory-moved"' in line]
    assert f"kvgossip rename NEW-NAME --data-dir {copy}" in line
    assert '"directory-copied"' in err


def test_only_a_copied_directory_waits_for_a_join(
    nodes: NodeProcesses, production: tuple[list[str], list[str]], capfd: Captured
) -> None:
    addresses, urls = production
    nodes.stop("p2")
    shutil.copytree(nodes.directory("p2"), nodes.directory("copy"))
    nodes.directory("p2").rename(nodes.directory("moved"))
    moved, copy = nodes.start("moved", ANY), nodes.start("copy", ANY)
    put(moved, "d")
    put(copy, "e")
    until(lambda: keys(urls[0]) == set("abcd"), "the moved directory has rejoined")
    capfd.readouterr()
    assert run("status", "--url", copy) == ExitCode.UNHEALTHY
    assert "names one of the original's members" in " ".join("".join(capfd.readouterr()).split())
    assert keys(copy) == set("abce")

    assert run("join", addresses[0], "--url", copy) == ExitCode.OK
    until(lambda: keys(urls[0]) == keys(copy) == set("abcde"), "the copy has joined")
