"""The watches of a target read a changed row once, and keep it only briefly."""

from kvgossip.model.crdt.value import Value
from kvgossip.replica.watches import shared_reads
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Touch, Write
from tests.replica.manual_replica import ManualReplica, kv, run
from tests.replica.watches.watch_client import caught_up_client


def retained_count(node):
    return len(node.replica.watches._source.shared_reads._reads)


def test_watches_with_different_positions_share_a_read_but_not_a_token():
    node = ManualReplica()
    early = caught_up_client(node)
    expires_ms = node.now.wall_ms + 60_000
    for value in (Value(b"x", "", expires_ms), None):
        node.apply(Write(kv("lease"), value))
        early.read()
    late = caught_up_client(node)
    node.write(kv("a"), b"1")
    first, second = early.watch.take(node.now), late.watch.take(node.now)
    assert first.changes is second.changes
    assert (first.token.expires_ms, second.token.expires_ms) == (expires_ms, 0)


def test_a_slow_watch_gets_the_latest_value_even_if_a_touch_follows():
    node = ManualReplica()
    fast, slow = caught_up_client(node), caught_up_client(node)
    node.write(kv("a"), b"1")
    fast.read()
    node.write(kv("a"), b"2")
    node.apply(Touch(kv("a"), node.now.wall_ms + 60_000))
    slow.read()
    assert slow.state == {"a": b"2"}


def test_shared_reads_are_bounded_and_dropped_when_idle(monkeypatch):
    monkeypatch.setattr(shared_reads, "BYTES_MAX", 25_000)
    node = ManualReplica()
    clients = [caught_up_client(node, WatchTarget((kv(name),))) for name in "abcde"]
    for name in "abcde":
        node.write(kv(name), bytes(10_000))
    for client in clients[1:]:
        client.read()
        assert 1 <= retained_count(node) <= 2
    run([node], 1_000)
    assert retained_count(node) == 0
    assert clients[0].read() == ["a"]
    for client in clients:
        node.replica.end_watch(client.watch)
    assert retained_count(node) == 0
