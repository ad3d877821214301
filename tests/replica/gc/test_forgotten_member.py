"""Watches and sessions on a forgotten member that still has values which its peers have collected.

``test_tombstone_collector.py`` tests the data of such a member, and this file its clients. A watch must
report every delete, and a session must never see a value again after seeing it deleted.
"""

import pytest

from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Key, Kind
from kvgossip.model.tokens.session_token import Session, decode_session, encode_session
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.watches.resume import RESET_TOMBSTONES_COLLECTED
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.wire import codec, messages
from tests.replica.gc.fast_gc import EACH_KIND, fast_gc_node, is_collected, three_node_cluster
from tests.replica.manual_replica import SECRET, WALL_MS, ManualReplica, kv, run
from tests.replica.watches.watch_client import WatchClient, caught_up_client

ALL = WatchTarget((Key(bytes([Kind.KV])), Key(bytes([Kind.MV]))))


class SessionClient:
    """A client that carries its session token from node to node."""

    def __init__(self) -> None:
        self.token = encode_session(SECRET, Session(), INITIAL_HORIZON)

    def read(self, node: ManualReplica, key: Key) -> list[bytes] | None:
        """Return the values, or None if the node is too stale for this session."""
        session, replica = decode_session(SECRET, self.token), node.replica
        if not session.is_satisfied_by(replica.group_commit.committed_clock, replica.horizon_state.effective):
            return None
        entry = replica.rows.get(key)
        after = replica.advance_session(session, () if entry is None else entry.dots())
        if after is not session:  # otherwise a client gets the same token back
            self.token = encode_session(SECRET, after, replica.horizon_state.effective)
        return node.bodies(key)


def cluster_with_forgotten_member(key: Key) -> list[ManualReplica]:
    """Return three nodes that store ``key``. The last is partitioned, and the others have forgotten it."""
    n1, n2, isolated = nodes = three_node_cluster()
    n1.write(key, b"1")
    run(nodes, 1_000)
    run([n1, n2], 30_000)
    for node in (n1, n2):
        assert node.replica.forget(isolated.replica.status().replica, node.now)
        node.perform_effects()
    assert isolated.bodies(key) == [b"1"]
    return nodes


def delete_and_collect(nodes: list[ManualReplica], key: Key) -> None:
    nodes[0].write(key, None)
    run(nodes, 10_000)
    assert [is_collected(node, key) for node in nodes] == [True] * len(nodes)


def is_clock_share(send: Send) -> bool:
    """Match the last messages of an exchange. Without them, a returning member stays behind."""
    return isinstance(codec.decode(send.data), messages.ClockShare | messages.ClockShared)


@pytest.mark.slow
@EACH_KIND
def test_watch_on_a_forgotten_member_reports_the_collected_delete(key: Key) -> None:
    *others, isolated = nodes = cluster_with_forgotten_member(key)
    client = WatchClient(isolated, ALL)
    assert client.read() == ["a"]
    delete_and_collect(others, key)
    run(nodes, 5_000)
    assert is_collected(isolated, key)
    assert client.read() == ["a"]
    assert (client.state, client.resets) == ({}, [])


@pytest.mark.slow
@EACH_KIND
def test_watch_resumed_while_stale_rows_are_dropped_misses_no_delete(key: Key) -> None:
    *others, isolated = nodes = cluster_with_forgotten_member(key)
    before = caught_up_client(isolated, ALL)
    delete_and_collect(others, key)
    run(nodes, 3_000, drops=is_clock_share)
    assert is_collected(isolated, key)
    assert isolated.replica.gc_coordinator.status().is_behind
    client = WatchClient(isolated, ALL, before.token)
    client.state = before.state
    assert client.read() == []
    assert client.watch.is_behind
    run(nodes, 5_000)
    client.read()
    assert (client.state, client.resets) == ({}, [RESET_TOMBSTONES_COLLECTED])


@pytest.mark.slow
@EACH_KIND
def test_session_never_sees_a_deleted_value_again(key: Key) -> None:
    *others, isolated = nodes = cluster_with_forgotten_member(key)
    early, late = SessionClient(), SessionClient()
    for reader in (early, late):
        assert reader.read(others[0], key) == [b"1"]
        assert reader.read(isolated, key) == [b"1"]
    others[0].write(key, None)
    assert early.read(others[0], key) == []
    assert early.read(isolated, key) is None
    run(others, 10_000)
    assert is_collected(others[0], key)
    assert late.read(others[0], key) == []
    assert late.read(isolated, key) is None
    run(nodes, 5_000)
    assert [reader.read(isolated, key) for reader in (early, late)] == [[], []]


def test_session_never_sees_a_deleted_sibling_next_to_a_new_one() -> None:
    """The new ``mv`` write does not cover the deleted sibling, whose tombstone was collected."""
    key = Key(bytes([Kind.MV]) + b"a")
    *others, isolated = cluster_with_forgotten_member(key)
    reader = SessionClient()
    assert reader.read(others[0], key) == [b"1"]
    delete_and_collect(others, key)
    rumors: list[bytes] = []

    def capture(send: Send) -> bool:
        if isinstance(codec.decode(send.data), messages.RumorPush):
            rumors.append(send.data)
        return False

    others[1].write(key, b"2")
    run(others, 100, drops=capture)
    assert reader.read(others[0], key) == [b"2"]
    isolated.receive_bytes(others[1], rumors[0])
    isolated.commit()
    assert sorted(isolated.bodies(key)) == [b"1", b"2"]
    assert reader.read(isolated, key) is None


@pytest.mark.slow
@EACH_KIND
def test_session_that_saw_a_stale_row_dropped_rejects_another_stale_member(key: Key) -> None:
    """One member has dropped the value and the other still has it. This also holds after a restart."""
    *others, isolated = nodes = cluster_with_forgotten_member(key)
    clone = fast_gc_node("n4", store=isolated.store.copy(), start=4, wall_ms=WALL_MS + isolated.ms)
    early, late = SessionClient(), SessionClient()
    assert early.read(isolated, key) == late.read(isolated, key) == [b"1"]
    delete_and_collect(others, key)
    run(nodes, 3_000, drops=is_clock_share)
    assert early.read(isolated, key) == []
    assert early.read(clone, key) is None
    restarted = isolated.crash_and_restart(start=5)
    assert late.read(restarted, key) == []
    assert late.read(clone, key) is None


@pytest.mark.slow
def test_member_left_alone_while_dropping_stale_rows_serves_sessions_again() -> None:
    """No peer is left to catch up from, and no tombstone triggers a new GC round."""
    key = kv("a")
    *others, isolated = nodes = cluster_with_forgotten_member(key)
    delete_and_collect(others, key)
    run(nodes, 3_000, drops=is_clock_share)
    reader = SessionClient()
    assert reader.read(isolated, key) == []
    assert reader.read(isolated, key) is None
    run([isolated], 20_000)
    for other in others:
        assert isolated.replica.forget(other.replica.status().replica, isolated.now)
        isolated.perform_effects()
    run([isolated], 5_000)
    assert reader.read(isolated, key) == []
