"""Restoring, copying and renaming data directories never merges clusters or loses their keys."""

import shutil
import signal
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured, exit_code
from tests.cli.node_processes import (
    ANY,
    EPHEMERAL_PORTS,
    NodeProcesses,
    cluster_id,
    get_json,
    is_ready,
    keys,
    members_at,
    node_processes,
    put,
)
from tests.cli.processes import command, read_until
from tests.cli.terminal import conversation
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

nodes = node_processes


@pytest.fixture
def production(nodes: NodeProcesses) -> tuple[list[str], list[str]]:
    """Two nodes that hold three keys: their addresses and URLs."""
    addresses = free_addresses(2)
    urls = [nodes.start("p1", addresses[0]), nodes.start("p2", addresses[1], seeds=addresses[0])]
    for name in "abc":
        put(urls[0], name)
    until(lambda: keys(urls[1]) == set("abc"), "both hold all")
    return addresses, urls


def seeds_of(url: str) -> list[dict[str, object]]:
    return get_json(url, "/v1/status")["seeds"]


def test_new_cluster_from_a_backup_never_joins_the_original(
    nodes: NodeProcesses, production: tuple[list[str], list[str]], tmp_path: Path, capfd: Captured
) -> None:
    addresses, urls = production
    file = tmp_path / "production.kvgossip"
    assert exit_code("backup", file, "--url", urls[0]) == ExitCode.OK
    trial = ("restore", file, "--into", nodes.directory("t1"), "--new-cluster")
    assert exit_code(*trial, "kvgossip") == ExitCode.USAGE
    assert "choose another name" in capfd.readouterr().err
    assert exit_code(*trial, " ") == ExitCode.USAGE
    assert not nodes.directory("t1").exists()
    assert exit_code(*trial, "trial") == ExitCode.OK
    assert "the new cluster trial" in capfd.readouterr().out

    [address] = free_addresses(1)
    first_url = nodes.start("t1", address, seeds=addresses[0])
    assert is_ready(first_url), "it serves at once"
    second_url = nodes.start("t2", ANY, "--cluster", "trial", seeds=address)
    until(lambda: keys(second_url) == set("abc"), "others join it")
    for name in "abc":
        assert exit_code("delete", name, "--url", second_url) == ExitCode.OK
    until(lambda: keys(first_url) == set(), "both have deleted all")
    assert keys(urls[0]) == keys(urls[1]) == set("abc")
    assert len(members_at(first_url)) == len(members_at(urls[0])) == 2
    assert get_json(first_url, "/v1/status")["cluster"] == "trial"


def test_a_backup_of_a_renamed_copy_does_not_empty_production(
    nodes: NodeProcesses, production: tuple[list[str], list[str]], tmp_path: Path, capfd: Captured
) -> None:
    _, urls = production
    nodes.stop("p2")
    shutil.copytree(nodes.directory("p2"), nodes.directory("copy"))
    assert exit_code("rename", "staging", "--data-dir", nodes.directory("copy")) == ExitCode.OK
    assert "1 other member: rename" in capfd.readouterr().err
    copy = nodes.start("copy", ANY)
    assert cluster_id(copy) != cluster_id(urls[0])
    for name in "abc":
        assert exit_code("delete", name, "--url", copy) == ExitCode.OK
    file = tmp_path / "staging.kvgossip"
    assert exit_code("backup", file, "--url", copy) == ExitCode.OK
    capfd.readouterr()
    assert exit_code("restore", file, "--rollback", "--yes", "--url", urls[0]) == ExitCode.FAILURE
    assert "kvgossip, not staging" in capfd.readouterr().err
    assert keys(urls[0]) == set("abc")

    until(lambda: exit_code("forget", "p1", "--url", copy) == ExitCode.OK, "production is given up")
    check_converged(copy)


def test_cluster_renamed_on_all_nodes_stays_one_cluster(
    nodes: NodeProcesses, production: tuple[list[str], list[str]]
) -> None:
    """This simulates a move: all data directories are reused at new addresses."""
    for name in ("p1", "p2"):
        nodes.stop(name)
        assert exit_code("rename", "shop", "--data-dir", nodes.directory(name)) == ExitCode.OK
    addresses = free_addresses(2)
    urls = [nodes.start("p1", addresses[0]), nodes.start("p2", addresses[1], seeds=addresses[0])]
    assert cluster_id(urls[0]) == cluster_id(urls[1])
    put(urls[0], "d")
    until(lambda: keys(urls[1]) == set("abcd"), "they are one cluster")


def check_converged(url: str) -> None:
    assert exit_code("check", "--wait", "90s", "--url", url) == ExitCode.OK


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
        assert exit_code("forget", name, "--url", new[0]) == ExitCode.OK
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
    assert exit_code("forget", "p1", "--url", new[2]) == ExitCode.OK
    until(
        lambda: all(exit_code("status", "--url", url) == ExitCode.OK for url in new),
        "the new nodes have joined",
    )
    until(lambda: all(keys(url) == set("abc") for url in new), "all hold what was taken along")
    put(new[0], "d")
    check_converged(new[0])
    assert [keys(url) for url in new] == [set("abcd")] * 3
    assert {cluster_id(url) for url in new} == {before}
    assert len(members_at(new[0])) == 3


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
    assert "another cluster" in str(reason)
    put(new, "new")
    joined, separate = (other, urls[0]) if keys(new) == {"theirs", "new"} else (urls[0], other)
    until(lambda: keys(joined) == keys(new), "it is a member there")
    assert keys(separate) == ({"theirs"} if separate is other else set("abc"))
    assert cluster_id(new) == cluster_id(joined) != cluster_id(separate)


def test_restore_asks_for_confirmation_on_a_terminal(tmp_path: Path, nodes: NodeProcesses) -> None:
    url = nodes.start("n1", ANY)
    file, data = tmp_path / "x", tmp_path / "data"
    assert exit_code("backup", file, "--url", url) == ExitCode.OK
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
    with command("serve", *EPHEMERAL_PORTS, "--data-dir", copy) as process:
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
    assert exit_code("status", "--url", copy) == ExitCode.UNHEALTHY
    assert "original's members" in " ".join("".join(capfd.readouterr()).split())
    assert keys(copy) == set("abce")

    assert exit_code("join", addresses[0], "--url", copy) == ExitCode.OK
    until(lambda: keys(urls[0]) == keys(copy) == set("abcde"), "the copy has joined")
