"""A watch delivers the current state and then each change, and can be resumed on any node."""

from dataclasses import replace
from random import Random

import pytest

from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.watch_token import WatchToken, decode_token, encode_token
from kvgossip.replica.watches import changes, cursor, delivery
from kvgossip.replica.watches.changes import CHECKPOINT_INTERVAL, CHECKPOINTS_MAX, KEYS_MAX, RecentChanges
from kvgossip.replica.watches.resume import (
    RESET_EXPIRED_COLLECTED,
    RESET_NODE_BEHIND,
    RESET_OTHER_TARGET,
    RESET_TOMBSTONES_COLLECTED,
)
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import messages
from tests.replica.gc.fast_gc import FAST_GC, fast_gc_node, three_node_cluster
from tests.replica.manual_replica import SECRET, ManualReplica, as_release_0_1_0, kv, mv, run
from tests.replica.watches.watch_client import ALL, MV, WatchClient, caught_up_client
from tests.suites import cases


def test_watch_delivers_the_current_state_and_then_each_change():
    node = ManualReplica()
    node.write(kv("a"), b"1")
    node.write(kv("b"), b"1")
    node.write(mv("c"), b"1")
    client = WatchClient(node)
    assert client.read() == ["a", "b"]
    assert client.is_caught_up
    assert client.wake_count == 0
    node.write(kv("a"), b"2")
    node.write(kv("b"), None)
    assert client.wake_count == 1
    assert client.read() == ["a", "b"]
    assert client.state == {"a": b"2"}


def test_watch_can_skip_the_current_state():
    node = ManualReplica()
    node.write(kv("a"), b"1")
    node.apply(Write(kv("b"), Value(b"x", "", node.now.wall_ms + 1_000)))
    position = node.replica.watches.current_token(ALL, node.now)
    client = WatchClient(node, token=encode_token(SECRET, position, node.replica.horizon_state.effective))
    assert client.read() == []
    assert client.resets == []
    node.write(kv("c"), b"1")
    assert client.read() == ["c"]
    node.replica.end_watch(client.watch)
    run([node], 2_000)
    assert WatchClient(node, token=client.token).read() == ["b"], "the expiry was not delivered"


def test_a_slow_client_gets_the_last_state_of_each_key():
    node = ManualReplica()
    client = caught_up_client(node)
    for number in range(100):
        node.write(kv("a"), b"%d" % number)
    assert client.read() == ["a"]
    assert client.state == {"a": b"99"}


def test_change_behind_the_scan_cursor_is_delivered_after_the_scan():
    node = ManualReplica()
    for number in range(200):
        node.put(kv(f"{number:03}"), b"1")
    node.commit()
    client = WatchClient(node)
    client.take(client.watch.take(node.now))
    node.write(kv("000"), b"2")
    node.write(kv("150"), b"2")
    assert client.read()[-1] == "000"
    assert client.state["150"] == client.state["000"] == b"2"


@pytest.mark.parametrize(
    ("target", "delivered"),
    [
        (WatchTarget((kv("a"),)), ["a", "a/1"]),
        (WatchTarget((kv("a"),), is_key=True), ["a"]),
        (WatchTarget((kv("a/"), kv("c"))), ["a/1", "c"]),
        (WatchTarget(()), []),
    ],
)
def test_only_keys_of_the_target_are_delivered(target, delivered):
    node = ManualReplica()
    for name in ("a", "a/1", "b", "c"):
        node.write(kv(name), b"1")
    client = WatchClient(node, target)
    assert client.read() == delivered
    for name in ("a", "a/1", "b", "c"):
        node.write(kv(name), b"2")
    assert client.read() == delivered
    node.replica.end_watch(client.watch)
    node.write(kv("a"), b"3")


def test_interrupted_scan_resumes_on_another_node():
    n1, n2 = fast_gc_node("n1"), fast_gc_node("n2", "n1", start=2)
    for number in range(300):
        n1.put(kv(f"{number:03}"), b"1")
    n1.commit()
    run([n1, n2], 4_000)
    client = WatchClient(n1)
    first = client.take(client.watch.take(n1.now))
    n1.write(kv("000"), b"2")
    run([n1, n2], 500)
    resumed = WatchClient(n2, token=client.token)
    resumed.state = client.state
    delivered = resumed.read()
    assert delivered[0] == "000"
    assert not {*delivered[1:]} & {*first}
    assert len(resumed.state) == 300


def test_token_resumes_on_another_node_with_only_the_changes():
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"], start=2)
    n1.write(kv("a"), b"1")
    n1.write(kv("b"), b"1")
    run([n1, n2], 3_000)
    client = caught_up_client(n1)
    n2.write(kv("b"), None)
    n2.write(kv("c"), b"1")
    run([n1, n2], 200)
    assert WatchClient(n2, token=client.token).read() == ["b", "c"]
    assert WatchClient(n1, token=client.token).read() == ["b", "c"]


def test_node_behind_the_client_waits_and_then_resets():
    n1, n2 = fast_gc_node("n1"), fast_gc_node("n2", "n1", start=2)
    run([n1, n2], 3_000)
    n1.write(kv("a"), b"1")
    client = caught_up_client(n1)
    resumed = WatchClient(n2, token=client.token)
    assert resumed.watch.take(n2.now) is None
    run([n1, n2], 2_000)
    assert resumed.wake_count
    assert resumed.read() == []
    assert resumed.is_caught_up
    n1.write(kv("a"), b"2")
    client.read()
    partitioned = WatchClient(n2, token=client.token)
    assert partitioned.read() == []
    late = n2.now._replace(monotonic_ms=n2.now.monotonic_ms + cursor.CATCH_UP_MS_MAX)
    partitioned.take(partitioned.watch.take(late))
    n2.replica.check_invariants()  # more is pending, and the client is about to take it
    partitioned.read()
    assert partitioned.state == {"a": b"1"}
    assert partitioned.resets == [RESET_NODE_BEHIND]


@pytest.mark.slow
def test_client_that_missed_a_collected_delete_is_reset():
    n1, _, third = nodes = three_node_cluster()
    n1.write(kv("a"), b"1")
    n1.write(kv("b"), b"1")
    run(nodes, 1_000)
    client = caught_up_client(n1)
    n1.write(kv("a"), None)
    run(nodes, 12_000)
    assert n1.replica.rows.get(kv("a")) is None
    resumed = WatchClient(third, token=client.token)
    assert resumed.read() == ["b"]
    assert resumed.resets == [RESET_TOMBSTONES_COLLECTED]


@pytest.mark.parametrize("is_legacy_store", [False, True])
def test_expiry_is_delivered_even_during_a_gc_index_rebuild(is_legacy_store):
    node = fast_gc_node()
    node.write(kv("b"), b"1")
    if is_legacy_store:
        node = fast_gc_node(store=as_release_0_1_0(node.store), start=2)
    client = caught_up_client(node)
    node.apply(Write(kv("a"), Value(b"x", "", node.now.wall_ms + 500)))
    client.read()
    assert client.state == {"a": b"x", "b": b"1"}
    wake_count = client.wake_count
    run([node], 1_100)
    assert client.wake_count > wake_count
    assert client.read() == ["a"]
    assert client.state == {"b": b"1"}


@pytest.mark.slow
def test_expiry_during_a_disconnect_is_delivered():
    node = fast_gc_node()
    run([node], 4_000)
    node.apply(Write(kv("a"), Value(b"x", "", node.now.wall_ms + 300)))
    client = caught_up_client(node)
    node.replica.end_watch(client.watch)
    run([node], 600)
    assert WatchClient(node, token=client.token).read() == ["a"]
    run([node], 20_000)
    assert node.replica.rows.get(kv("a")) is None
    late = WatchClient(node, token=client.token)
    late.read()
    assert late.resets in ([RESET_EXPIRED_COLLECTED], [RESET_TOMBSTONES_COLLECTED])


def write_siblings(node, *ttls_ms):
    for number, ms in enumerate(ttls_ms):
        node.begin(Write(mv("m"), Value(b"%d" % number, "", node.now.wall_ms + ms)))
    node.commit()


@pytest.mark.parametrize("connect_after_ms", [0, 700])
@pytest.mark.parametrize("age_ms", [0, 4_000])
def test_expiry_of_each_sibling_is_delivered(age_ms, connect_after_ms):
    node = fast_gc_node()
    run([node], age_ms)
    write_siblings(node, 300, 1_500, 2_700)
    run([node], connect_after_ms)
    client = caught_up_client(node, MV)
    remaining = [client.state["m"]]
    for _ in range(4):
        run([node], 1_000)
        client.read()
        remaining.append(client.state.get("m"))
    assert remaining == ([2, 1, None, None, None] if connect_after_ms else [3, 2, 1, None, None])


def test_expiry_of_a_later_sibling_during_a_disconnect_is_delivered(monkeypatch):
    """The GC index has only the first sibling's deadline until that sibling is swept."""
    monkeypatch.setattr(changes, "CHECKPOINT_INTERVAL", 1)
    node = ManualReplica(tuning=replace(FAST_GC, expired_kept_ms=60_000))
    run([node], 4_000)
    write_siblings(node, 100, 1_700, 50_000)
    node.write(mv("a later change"), b"1")
    run([node], 1_300)
    client = caught_up_client(node, MV)
    assert client.state["m"] == 2
    node.replica.end_watch(client.watch)
    run([node], 500)
    resumed = WatchClient(node, MV, token=client.token)
    assert resumed.read() == ["m"]
    assert (resumed.state, resumed.resets) == ({"m": 1}, [])


def test_queue_overflow_delivers_only_unseen_changes(monkeypatch):
    monkeypatch.setattr(cursor, "PENDING_KEYS_MAX", 10)
    node = ManualReplica()
    for number in range(50):
        node.write(kv(f"{number:02}"), b"1")
    client = caught_up_client(node)
    for number in range(20):
        node.write(kv(f"{number:02}"), b"2")
    assert client.read() == [f"{number:02}" for number in range(20)]
    assert not client.resets


def test_overflowed_watch_is_woken_when_the_node_has_caught_up(monkeypatch):
    monkeypatch.setattr(cursor, "PENDING_KEYS_MAX", 10)
    node, unseen = ManualReplica(), NodeClock().with_dots([Dot(ReplicaId(9), 9)])
    client = caught_up_client(node)
    horizon_state = node.replica.horizon_state
    horizon_state.observe(GcHorizon(5, unseen))
    horizon_state.start_dropping_stale_rows()
    for number in range(20):
        node.write(kv(f"{number:02}"), b"1")
    assert client.read() == [], "the node is still dropping stale rows"
    node.replica.check_invariants()
    wake_count = client.wake_count
    node.replica.group_commit.stage_clock(unseen)
    node.write(kv("z"), b"1")
    assert client.wake_count == wake_count + 1
    assert client.read() == [*(f"{number:02}" for number in range(20)), "z"]


def test_token_for_another_target_resets_the_watch():
    node = ManualReplica()
    node.write(kv("a"), b"1")
    client = caught_up_client(node)
    other = WatchClient(node, WatchTarget((kv("a"),)), token=client.token)
    assert (other.read(), other.resets) == (["a"], [RESET_OTHER_TARGET])


def test_watch_resumes_after_a_node_restart():
    node = fast_gc_node("n1")
    for name in "abc":
        node.write(kv(name), b"1")
    client = caught_up_client(node)
    node.write(kv("b"), b"2")
    restarted = fast_gc_node("n1", store=node.store.reopen(), start=2)
    resumed = WatchClient(restarted, token=client.token)
    assert (resumed.read(), resumed.resets) == (["b"], [])


def test_token_round_trips():
    clock = NodeClock({ReplicaId(7): ((1, 4), (9, 9)), ReplicaId(8): ((1 << 60, 5 + (1 << 60)),)})
    position = WatchToken(
        5, clock, 1_700_000_000_000, 3, Key(b"\1a"), clock.with_dots([Dot(ReplicaId(9), 1)])
    )
    assert (
        decode_token(SECRET, encode_token(SECRET, position, INITIAL_HORIZON), lambda name: None) == position
    )


@pytest.mark.slow
def test_recent_changes_are_kept_up_to_the_limit():
    recent, clock = RecentChanges(NodeClock()), NodeClock()
    clocks = []
    end = 2 * KEYS_MAX + 2 * CHECKPOINT_INTERVAL
    for number in range(1, end):
        clocks.append(clock)
        recent.record([kv(f"{number}")], clock)
        clock = clock.with_dots([Dot(ReplicaId(1), number)])
    assert recent.since(clocks[0]) is None
    found = recent.since(clocks[-100])
    assert found is not None
    assert found[-100:] == [kv(f"{number}") for number in range(end - 100, end)]
    assert len(found) <= 100 + CHECKPOINT_INTERVAL
    found = recent.since(clocks[-KEYS_MAX])
    assert found is not None
    assert found[-KEYS_MAX:] == [kv(f"{number}") for number in range(end - KEYS_MAX, end)]
    recent.check_invariants()


@cases("seed", range(20), quick=3, ci=5)
def test_recent_changes_list_each_key_once_and_in_order(monkeypatch: pytest.MonkeyPatch, seed: int):
    for name, limit in (("KEYS_MAX", 12), ("CHECKPOINT_INTERVAL", 2), ("CHECKPOINTS_MAX", 8)):
        monkeypatch.setattr(f"kvgossip.replica.watches.changes.{name}", limit)
    rng, recent, clock = Random(seed), RecentChanges(NodeClock()), NodeClock()
    keys = [kv(f"{number}") for number in range(rng.choice((6, 14, 60)))]
    missed: list[tuple[NodeClock, dict[Key, None]]] = []
    for number in range(1, 80):
        missed.append((clock, {}))
        changed = rng.sample(keys, rng.randrange(4))
        recent.record(changed, clock)
        recent.check_invariants()
        clock = clock.with_dots([Dot(ReplicaId(1), number)])
        for position, since in missed:
            for key in changed:
                since[key] = since.pop(key, None)
            found = recent.since(position)
            if found is None:
                assert len(since) >= 12 - 3, "only the last checkpoint's commit may be too old"
            else:
                assert len(set(found)) == len(found)
                assert found[len(found) - len(since) :] == list(since)


@pytest.mark.slow
def test_hot_key_does_not_grow_recent_changes_without_bound():
    recent, clock = RecentChanges(NodeClock()), NodeClock()
    recent.record([kv("early")], clock)
    for number in range(1, 3 * CHECKPOINTS_MAX):
        clock = clock.with_dots([Dot(ReplicaId(1), number)])
        for _ in range(CHECKPOINT_INTERVAL):
            recent.record([kv("heartbeat")], clock)
    assert len(recent._checkpoints) <= CHECKPOINTS_MAX
    assert recent.since(NodeClock()) == [kv("early"), kv("heartbeat")]
    assert recent.since(clock) == [kv("heartbeat")]


def test_resuming_mid_batch_on_another_node_never_goes_back_in_time():
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"], start=2)
    for number in range(200):
        n1.put(kv(f"{number:03}"), b"1")
    n1.commit()
    run([n1, n2], 3_000)
    n1.write(kv("000"), b"2")
    run([n1, n2], 200)
    client = caught_up_client(n1)
    for number in range(200):
        n1.put(kv(f"{number:03}"), b"3")
    n1.commit()
    client.take(client.watch.take(n1.now))
    assert not client.is_caught_up
    resumed = WatchClient(n2, token=client.token)
    assert resumed.watch.take(n2.now) is None, "the node is missing delivered writes"
    run([n1, n2], 15_000)
    resumed.state = client.state
    resumed.read()
    assert set(resumed.state.values()) == {b"3"}


def test_corrupt_row_stops_the_token_from_advancing(monkeypatch):
    node = ManualReplica()
    client = caught_up_client(node)
    before = decode_token(SECRET, client.token, node.replica.watches.base_clocks.find).clock
    node.write(kv("a"), b"1")
    node.write(kv("b"), b"1")
    get_many, get = node.store.get_many, node.store.get

    def fail(keys):
        if kv("a") in keys:
            raise CorruptRowError("damaged")
        return get_many(keys)

    monkeypatch.setattr(node.store, "get_many", fail)
    monkeypatch.setattr(node.store, "get", lambda key: fail([key]) and get(key))
    assert client.read() == ["b"]
    assert decode_token(SECRET, client.token, node.replica.watches.base_clocks.find).clock == before
    monkeypatch.undo()
    node.write(kv("a"), b"2")
    assert client.read() == ["a"]
    assert decode_token(SECRET, client.token, node.replica.watches.base_clocks.find).clock != before


@cases("seed", range(30), quick=3, ci=5)
def test_watch_survives_a_disconnect_after_any_event(seed, monkeypatch):
    """Wherever the stream breaks, the client keeps no key that was deleted in the meantime."""
    monkeypatch.setattr(delivery, "STEP_ROWS", 4)
    rng, node = Random(seed), ManualReplica()
    names = [f"{number:02}" for number in range(30)]
    for name in names[::2]:
        node.write(kv(name), b"0")
    state, token, disconnects = {}, "", 0
    while True:
        client = WatchClient(node, ALL, token)
        client.state, remaining = state, rng.randrange(1, 8) if disconnects < 20 else 10_000
        while (step := client.watch.take(node.now)) is not None:
            tokens, _ = step.tokens(
                SECRET, node.replica.horizon_state.effective, "" if step.reset_reason else client.token
            )
            if step.changes and remaining <= len(step.changes):
                client.take(step._replace(changes=step.changes[:remaining]))
                client.token = tokens[remaining - 1]
                break
            client.take(step)
            remaining -= len(step.changes)
        node.replica.end_watch(client.watch)
        state, token, disconnects = client.state, client.token, disconnects + 1
        if disconnects > 20:
            break
        for _ in range(rng.randrange(4)):
            node.write(kv(rng.choice(names)), rng.choice((None, b"%d" % disconnects)))
        if rng.random() < 0.2:  # resume on a node that has no recent changes
            node = node.crash_and_restart(start=disconnects + 2)
    stored = {name: node.bodies(kv(name)) for name in names}
    assert state == {name: bodies[0] for name, bodies in stored.items() if bodies}


def test_expiry_swept_first_by_a_peer_is_delivered():
    """The peer's tombstone arrives before this node polls, and does not show that a value expired."""
    n1, other = nodes = [ManualReplica("n1"), ManualReplica("n2", seeds=["n1"])]
    run(nodes, 2_000)
    value = Value(b"1", "", n1.now.wall_ms + 1_000)
    n1.begin(Write(kv("a"), value))
    run(nodes, 100)
    client = caught_up_client(n1)
    assert client.state == {"a": b"1"}
    entry = n1.replica.rows.get(kv("a"))
    for node in nodes:
        node.ms += 90_000  # fire no timer, so the node does not poll
    data = encode_entry(entry.after_expiry(n1.now.wall_ms))
    n1.receive(other, messages.RumorPush(1, (messages.InlineEntry(kv("a"), data),), ()))
    n1.commit()
    resumed = WatchClient(n1, token=client.token)
    resumed.state = client.state
    resumed.read()
    assert resumed.state == {}


def test_token_does_not_claim_the_writes_of_a_later_gc_horizon():
    delivered, later = NodeClock({ReplicaId(1): ((1, 5),)}), NodeClock({ReplicaId(1): ((1, 9),)})
    gc_horizon = GcHorizon(2, later)
    for needed in (None, later):
        token = encode_token(SECRET, WatchToken(1, delivered, 0, required=needed), gc_horizon)
        position = decode_token(SECRET, token, {gc_horizon.id: later}.get)
        assert (position.clock, position.required) == (delivered, needed)
