"""A copy of a data directory at another address joins nobody unasked, and a moved directory rejoins."""

import pytest

from kvgossip.model.ids import Address
from tests.replica.manual_replica import ManualReplica, kv, run, states, table_of
from tests.replica.membership.clusters import depart, settled_cluster

ORIGINAL, COPY = 1, 2
"""Inodes."""


def start(source: ManualReplica, host: str, inode: int, *, seeds: tuple[str, ...] = ()) -> ManualReplica:
    """Start a node at ``host`` on what ``source`` has stored."""
    member = table_of(source).local_member
    return ManualReplica(
        host,
        store=source.store.reopen(),
        seeds=seeds,
        start=10 * member.generation + inode,
        wall_ms=source.now.wall_ms,
        display_name=member.name,
        location=f"{host}:1 {host} {inode}",
    )


def production() -> list[ManualReplica]:
    nodes = [start(node, f"n{number}", ORIGINAL) for number, node in enumerate(settled_cluster(3), 1)]
    run(nodes, 5_000)
    nodes[0].write(kv("user"), b"1")
    run(nodes, 5_000)
    return nodes


def shares_writes(writer: ManualReplica, reader: ManualReplica, *others: ManualReplica) -> bool:
    key = kv(f"written at {writer.now.wall_ms}")
    writer.write(key, b"1")
    run([writer, reader, *others], 30_000)
    assert writer.replica.rows.get(key) is not None
    return reader.replica.rows.get(key) is not None


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_copy_sends_nothing_even_after_a_restart(is_stopped: bool) -> None:
    n1, n2, n3 = production()
    if is_stopped:
        depart(n2, [n1, n3])
        depart(n3, [n1])
    copy = n1
    for _ in range(2):
        copy = start(copy, "staging", COPY)
        assert run([copy], 30_000) == 0
        assert copy.replica.peers.copied_directory.is_marked


@pytest.mark.slow
@pytest.mark.parametrize(("host", "inode"), [("elsewhere", ORIGINAL), ("n1", COPY)])
def test_a_directory_with_only_a_new_address_or_only_a_new_inode_rejoins(host: str, inode: int) -> None:
    n1, n2, n3 = production()
    moved = start(n1, host, inode)
    assert not moved.replica.peers.copied_directory.is_marked
    assert shares_writes(moved, n2, n3)


@pytest.mark.slow
@pytest.mark.parametrize("request_", ["seed", "join", "join at a member", "address of the original"])
def test_a_copy_joins_on_request_and_for_good(request_: str) -> None:
    n1, n2, n3 = production()
    copy = start(n1, "staging", COPY)
    run([copy, n2, n3], 30_000)
    if request_ == "seed":
        copy = start(copy, "staging", COPY, seeds=("n2",))
    elif request_ == "join":
        copy.replica.join(n2.address, copy.now)
    elif request_ == "join at a member":
        n2.replica.join(Address("staging:1"), n2.now)
    else:
        copy = start(copy, "n1", COPY)
    assert shares_writes(copy, n3, n2)
    assert set(states(copy).values()) == {"alive"}
    assert not start(copy, "elsewhere", COPY).replica.peers.copied_directory.is_marked


def test_a_copy_whose_seed_is_the_running_original_becomes_another_member() -> None:
    n1, n2, n3 = production()
    assert shares_writes(start(n1, "staging", COPY, seeds=("n1",)), n2, n1, n3)


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_copy_at_the_address_of_an_absent_member_ignores_those_who_look_for_it(is_stopped: bool) -> None:
    n1, n2, n3 = production()
    if is_stopped:
        depart(n3, [n1, n2])
    assert not shares_writes(start(n1, "n3", COPY), n2, n1)


@pytest.mark.slow
def test_a_new_node_joins_a_copy_only_once_the_old_members_are_forgotten() -> None:
    """It would otherwise learn their addresses, and connect the two clusters."""
    n1, n2, n3 = production()
    copy = start(n1, "staging", COPY, seeds=("new",))
    new = ManualReplica("new", seeds=["staging"], start=7, wall_ms=copy.now.wall_ms)
    assert not shares_writes(copy, n2, n1, n3, new)
    run([copy, new], 60_000)
    assert new.replica.rows.get(kv("user")) is None
    assert all(copy.replica.forget(replica, copy.now) for replica in list(table_of(copy).peers))
    assert not shares_writes(copy, n2, n1, n3, new)
    assert new.replica.rows.get(kv("user")) is not None
    assert not copy.replica.peers.copied_directory.is_marked


@pytest.mark.slow
def test_copies_of_several_members_find_each_other_but_not_the_original_cluster() -> None:
    n1, n2, n3 = production()
    first, second = start(n1, "s1", COPY), start(n2, "s2", COPY, seeds=("s1",))
    assert not shares_writes(second, n3, n1, n2, first)
    assert shares_writes(first, second, n1, n2, n3)
    third = start(n3, "s3", COPY, seeds=("s1",))
    assert not shares_writes(third, n3, n1, n2, first, second)
    assert not any(copy.replica.peers.copied_directory.is_marked for copy in (first, second, third))


def test_the_copy_of_a_single_node_is_not_marked() -> None:
    single = start(ManualReplica(), "n1", ORIGINAL)
    assert not start(single, "staging", COPY).replica.peers.copied_directory.is_marked
