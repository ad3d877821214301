"""Merging entries from peers: only new updates are forwarded, and a bad entry affects no other."""

from collections.abc import Sequence

import pytest

from kvgossip.config import ENTRY_BYTES_MAX, VALUE_BYTES_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Key, Kind, ReplicaId, make_key
from kvgossip.wire import messages
from tests.replica.manual_replica import (
    WALL_MS,
    ManualReplica,
    inline_entry,
    kv,
    mv,
    roots,
    run,
    start_cluster,
)


def test_stale_update_is_not_forwarded() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    old = peer.write(kv("a"), b"old")
    stale = inline_entry(peer, kv("a"))
    peer.write(kv("a"), b"new")
    fresh = inline_entry(peer, kv("a"))
    node.meet(peer)
    node.receive(peer, messages.RumorPush(1, (fresh,), ()))
    node.commit()
    node.receive(peer, messages.RumorPush(2, (stale,), ()))
    node.commit()
    responses = [x for x in node.take_messages() if isinstance(x, messages.RumorAnswer)]
    assert [ack.was_new for ack in responses] == [b"\x01", b"\x00"]
    assert node.bodies(kv("a")) == [b"new"]
    assert node.replica.status().clock.covers(old.dot), "a losing entry still brings its dot"


def test_entry_from_the_far_future_is_merged_without_advancing_the_hlc() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    node.meet(peer)
    ahead = WALL_MS + 10 * 365 * 86_400_000
    entry = LwwRegister(Dot(ReplicaId(99), 1), timestamp_at(ahead), Value(b"future"))
    node.receive(peer, messages.RumorPush(1, (messages.InlineEntry(kv("a"), encode_entry(entry)),), ()))
    node.commit()
    assert node.bodies(kv("a")) == [b"future"]
    assert node.replica.status().counters["stamps_ahead"] == 1
    assert node.write(kv("b"), b"1").timestamp < timestamp_at(WALL_MS + 1_000)
    assert node.write(kv("a"), b"2").timestamp > entry.timestamp
    assert node.bodies(kv("a")) == [b"2"]


def test_invalid_entry_is_isolated_and_logged() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    peer.write(kv("good"), b"1")
    node.meet(peer)
    bad_value = messages.InlineEntry(kv("bad"), b"\x63garbage")
    bad_key = messages.InlineEntry(b"\x01\xff\xfe", inline_entry(peer, kv("good")).data)  # type: ignore[arg-type]
    node.receive(peer, messages.RumorPush(1, (bad_value, inline_entry(peer, kv("good")), bad_key), ()))
    node.commit()
    assert node.bodies(kv("good")) == [b"1"]
    assert node.replica.status().counters["entries_refused"] == 2
    assert sum(event.name == "entry-refused" for event in node.events) == 2
    assert node.replica.rows.get(kv("bad")) is None


def test_a_frame_of_garbage_is_counted_and_changes_nothing() -> None:
    node, peer = ManualReplica(), ManualReplica("n2")
    node.meet(peer)
    root = node.replica.status().root
    for frame in (b"", b"\x01", b"\x00" * 100, b"\x01\x93\xff", bytes(range(256))):
        node.receive_bytes(peer, frame)
    node.commit()
    assert node.replica.status().counters["frames_refused"] == 5
    assert node.replica.status().root == root


def test_exchange_with_a_rejected_entry_does_not_merge_the_peer_clock() -> None:
    node, peer = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"])
    written = peer.write(kv("a"), b"1")
    corrupted = {"count": 0}
    original = peer.replica._components.rumors.delivery._load

    def load_corrupt(key: Key) -> messages.InlineEntry | messages.Offer | None:
        corrupted["count"] += 1
        return messages.InlineEntry(key, b"\x63" + original(key).data)  # type: ignore[union-attr]

    def load_all_corrupt(keys: Sequence[Key]) -> list[messages.InlineEntry | messages.Offer | None]:
        return [load_corrupt(key) for key in keys]

    peer.replica.exchanges._load = load_all_corrupt
    peer.replica.exchanges._responder._responses._load = load_all_corrupt
    peer.replica._components.rumors.delivery._load = load_corrupt
    run([node, peer], 30_000)
    assert corrupted["count"] > 0
    assert not node.replica.status().clock.covers(written.dot)


def test_a_client_that_sends_the_last_context_never_makes_siblings_with_itself() -> None:
    n1, n2 = start_cluster(2, 50, start=1)
    context = VersionVector()
    for i in range(10):  # the client switches nodes faster than writes replicate
        result = (n1, n2)[i % 2].write(mv("a"), b"%d" % i, context=context)
        assert result.context is not None
        context = result.context
    run([n1, n2], 15_000)
    assert n1.bodies(mv("a")) == n2.bodies(mv("a")) == [b"9"]


def test_a_write_without_a_context_is_concurrent_with_everything() -> None:
    node = ManualReplica()
    for i in range(3):
        node.write(mv("a"), b"%d" % i)
    assert node.bodies(mv("a")) == [b"0", b"1", b"2"]
    node.write(mv("a"), None)
    assert node.bodies(mv("a")) == []


def test_a_readd_after_a_delete_does_not_resurrect() -> None:
    n1, n2 = start_cluster(2, 50, start=1)
    n1.write(mv("a"), b"old")
    run([n1, n2], 500)
    old = inline_entry(n2, mv("a"))
    deleted = n1.write(mv("a"), None)
    added = n1.write(mv("a"), b"new", context=deleted.context)
    n1.receive(n2, messages.RumorPush(99, (old,), ()))
    n1.commit()
    run([n1, n2], 15_000)
    assert n1.bodies(mv("a")) == n2.bodies(mv("a")) == [b"new"]
    assert added.created


def test_value_of_maximum_size_replicates_by_rumor_and_by_anti_entropy() -> None:
    n1, n2, late = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"]), ManualReplica("n3", seeds=["n1"])
    run([n1, n2], 50)
    n1.write(kv("big"), b"x" * VALUE_BYTES_MAX)
    run([n1, n2], 400)
    assert n2.bodies(kv("big")) == [b"x" * VALUE_BYTES_MAX], "by rumor, before any exchange is due"
    run([n1, n2, late], 3_000)
    assert late.bodies(kv("big")) == [b"x" * VALUE_BYTES_MAX], "by exchange, at its join"


@pytest.mark.slow
def test_mv_key_filled_to_its_limit_on_five_partitioned_nodes_replicates() -> None:
    nodes = [ManualReplica(f"n{i}", seeds=["n0"]) for i in range(5)]
    for number, node in enumerate(nodes):
        for i in range(4):
            node.write(mv("full"), b"%d%d" % (number, i) * (ENTRY_BYTES_MAX // 8 - 50))
    run(nodes, 20_000, drops=lambda send: nodes[0].ms % 3 == 0)
    run(nodes, 10_000)
    assert len(roots(nodes)) == 1
    entries = [node.replica.rows.get(mv("full")) for node in nodes]
    entry = entries[3]
    assert isinstance(entry, MvRegister)
    assert len(entry.siblings) == 20
    # The resolving write is also too large to send inline, and must spread by rumor.
    nodes[3].write(mv("full"), b"y" * VALUE_BYTES_MAX, context=entry.version_vector)
    run(nodes, 600)
    assert all(node.bodies(mv("full")) == [b"y" * VALUE_BYTES_MAX] for node in nodes)


def test_kv_and_mv_keys_have_separate_namespaces() -> None:
    node = ManualReplica()
    node.write(make_key(Kind.KV, b"a"), b"register")
    node.write(make_key(Kind.MV, b"a"), b"causal")
    assert node.bodies(kv("a")) == [b"register"]
    assert node.bodies(mv("a")) == [b"causal"]


@pytest.mark.parametrize("is_durable", [False, True])
@pytest.mark.parametrize("key", [kv("k"), mv("k")])
def test_local_write_merged_with_a_rumor_is_pushed_to_its_sender(key: Key, is_durable: bool) -> None:
    n1, n2 = start_cluster(2, start=1)
    n2.write(key, b"theirs")
    data = n2.store.get(key)
    assert data is not None
    push = messages.RumorPush(77, (messages.InlineEntry(key, data),), ())
    n1.take_messages()
    if is_durable:
        n1.write(key, b"mine")
        n1.receive(n2, push)
    else:
        n1.put(kv("other"), b"in flight")
        n1.receive(n2, push)
        n1.put(key, b"mine")
    n1.commit()
    n1.advance(500)
    pushes = [message for message in n1.take_messages() if isinstance(message, messages.RumorPush)]
    assert any(entry.key == key for push in pushes for entry in push.entries)
