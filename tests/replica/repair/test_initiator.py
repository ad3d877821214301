"""Initiator and responder together repair every difference, despite network faults."""

from collections.abc import Callable, Sequence
from random import Random

import pytest

from kvgossip.config import CLOCK_RANGES_MAX, FRAME_BYTES_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.repair.initiator import Exchange, ExchangePhase
from kvgossip.replica.repair.repair_phase import RepairPhase
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import kv, mv, with_tuning
from tests.replica.stores import (
    ExchangePeer,
    Wire,
    Written,
    assert_clock_is_sound,
    assert_converged,
    decoded,
    exchange_once,
    true_hash,
)
from tests.suites import cases


def diverged(seed: int, *, keys: int = 60, hash_count: int = 0) -> tuple[ExchangePeer, ExchangePeer]:
    """Return two stores with shared history and random differences. ``hash_count`` forces collisions."""
    rng = Random(seed)

    def colliding_hash(key: Key) -> int:
        return (true_hash(key) % hash_count) << 57 if hash_count else true_hash(key)

    a, b = ExchangePeer(1, hash_key=colliding_hash), ExchangePeer(2, hash_key=colliding_hash)
    for _ in range(rng.randrange(3)):
        a.put_many(f"k{i}" for i in range(rng.randrange(keys)))
        exchange_once(a, b, session=rng.getrandbits(32))
    for _ in range(rng.randrange(keys)):
        rng.choice((a, b)).put(f"k{rng.randrange(keys)}", rng.choice((b"x", b"y", b"z" * 200)))
    for _ in range(rng.randrange(4)):
        side = rng.choice((a, b))
        dot = Dot(side.replica, side.clock.max_counter(side.replica) + 1)
        sibling = Sibling(dot, Timestamp(dot.counter), Value(b"s"))
        side.commit_entries({mv(f"m{rng.randrange(2)}"): MvRegister(VersionVector.up_to([dot]), (sibling,))})
    return a, b


def written_by(*sides: ExchangePeer) -> Written:
    stored: Written = {}
    for side in sides:
        for key, data in side.rows().items():
            for dot in decode_entry(key, data).dots():
                stored[dot] = (key, data)
    return stored


# -- cost --------------------------------------------------------------------------------------------------


@cases("count", [0, 1_000], quick=1)
def test_equal_stores_cost_two_messages_and_at_most_200_bytes(count: int) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    if count:
        a.put_many(f"k{i}" for i in range(count))
        exchange_once(a, b)
    wire = exchange_once(a, b, session=2)
    assert a.exchange is not None
    assert a.exchange.phase is ExchangePhase.COMPLETE
    assert not a.exchange.found_difference
    assert wire.message_count == 2
    assert wire.bytes_sent <= 200


@pytest.mark.parametrize(("value_bytes", "reads_max", "rows_max"), [(10, 40, 300), (30_000, 75, 410)])
def test_entries_are_read_in_batches_with_few_wasted_reads(
    value_bytes: int, reads_max: int, rows_max: int
) -> None:
    """A response fits 128 values of 10 bytes or nine of 30 kB. Reading 4 + 8 of those wastes three."""
    a, b = ExchangePeer(1), ExchangePeer(2)
    b.put_many((f"k{i}" for i in range(300)), b"v" * value_bytes)
    reads: list[int] = []
    load = b.responder._responses._load

    def counted(keys: Sequence[Key]) -> list[messages.InlineEntry | messages.Offer | None]:
        reads.append(len(keys))
        return load(keys)

    b.responder._responses._load = counted
    exchange_once(a, b)
    assert a.rows() == b.rows()
    assert len(reads) <= reads_max, reads
    assert 300 <= sum(reads) <= rows_max, reads


@pytest.mark.slow
def test_data_is_streamed_to_an_empty_store_whichever_side_initiates() -> None:
    for empty_initiates in (True, False):
        full, empty = ExchangePeer(1), ExchangePeer(2)
        full.put_many((f"k{i}" for i in range(3_000)), b"x" * 100)
        initiator, responder = (empty, full) if empty_initiates else (full, empty)
        wire = exchange_once(initiator, responder)
        assert_converged(full, empty)
        assert empty.clock == full.clock
        assert wire.messages[messages.Compare] == 0
        assert wire.comparison_bytes < 10 * 3_000, "a stream costs framing only"


@pytest.mark.slow
def test_an_entry_crosses_the_wire_once() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many((f"k{i}" for i in range(2_000)), b"old")
    exchange_once(a, b)
    for i in range(40):
        (a if i % 2 else b).put(f"k{i * 7}", b"new")
    a.put("only here")
    b.put("only there")
    wire = exchange_once(a, b, session=2)
    assert_converged(a, b)
    carried = [entry for message in decoded(wire) for entry in getattr(message, "entries", ())]
    assert len(carried) <= 42 + 20, "an entry that is older at its sender comes back once, merged"


@pytest.mark.slow
def test_cost_depends_on_the_difference_and_not_on_the_data_size() -> None:
    costs = []
    for size in (1_000, 8_000):
        a, b = ExchangePeer(1), ExchangePeer(2)
        a.put_many(f"k{i}" for i in range(size))
        exchange_once(a, b)
        b.put("k7", b"new")
        costs.append(exchange_once(a, b, session=2).comparison_bytes)
    assert costs[1] < 1.5 * costs[0]


# -- convergence -------------------------------------------------------------------------------------------


@cases("seed", range(40), quick=3, ci=9)
def test_one_exchange_repairs_random_differences(seed: int) -> None:
    a, b = diverged(seed)
    written = written_by(a, b)
    exchange_once(a, b)
    assert_converged(a, b)
    assert a.clock == b.clock
    assert_clock_is_sound(a, written)
    assert a.exchange is not None
    assert not a.exchange.roots_differ_at_end
    a.store.check_invariants()
    b.store.check_invariants()


@cases("hash_count", [1, 2, 5, 40], ci=1)
@cases("seed", range(10), quick=3, ci=8)
def test_hash_collisions_do_not_prevent_convergence(seed: int, hash_count: int) -> None:
    """``test_hash_collisions.py`` has more of this."""
    a, b = diverged(seed, keys=90, hash_count=hash_count)
    written = written_by(a, b)
    exchange_once(a, b)
    assert_converged(a, b)
    assert_clock_is_sound(a, written)


@cases("seed", range(12), quick=3, ci=4)
def test_one_exchange_converges_with_every_third_frame_lost(seed: int) -> None:
    a, b = diverged(seed, keys=400)
    written = written_by(a, b)
    count = 0

    def is_third(message: messages.Message) -> bool:
        nonlocal count
        count += 1
        return count % 3 == 0

    wire = exchange_once(a, b, drops=is_third)
    assert wire.dropped > 0
    assert_converged(a, b)
    assert_clock_is_sound(a, written)
    assert_clock_is_sound(b, written)


@cases("seed", range(12), quick=3, ci=5)
def test_exchanges_converge_with_sound_clocks_at_50_percent_frame_loss(seed: int) -> None:
    rng = Random(seed)
    a, b = diverged(seed, keys=100)
    written = written_by(a, b)
    for session in range(1, 30):
        wire = exchange_once(a, b, session=session, drops=lambda message: rng.random() < 0.5)
        assert wire.dropped > 0
        assert_clock_is_sound(a, written)
        assert_clock_is_sound(b, written)
        if a.rows() == b.rows() and a.clock == b.clock:
            return
    pytest.fail("not settled after 30 sessions")


@cases("seed", range(20), quick=3, ci=5)
def test_duplicated_and_reordered_frames_are_harmless(seed: int) -> None:
    a, b = diverged(seed, keys=200)
    written = written_by(a, b)
    wire = Wire(a, b, disorder=Random(seed))
    for session in range(1, 4):
        wire.run(a.open(b, session=session))
    assert wire.duplicated > 0
    assert_converged(a, b)
    assert a.clock == b.clock
    assert_clock_is_sound(a, written)


def test_large_entries_are_repaired_through_offers() -> None:
    for holder_initiates in (True, False):
        a, b = (ExchangePeer(i, tuning=with_tuning(inline_bytes_max=100)) for i in (1, 2))
        a.put_many(f"k{i}" for i in range(50))
        exchange_once(a, b)
        for i in range(9):
            a.put(f"k{i}", b"large" * 50)
        wire = exchange_once(a, b, session=2) if holder_initiates else exchange_once(b, a, session=2)
        assert_converged(a, b)
        assert a.clock == b.clock
        assert sum(len(getattr(message, "offers", ())) for message in decoded(wire)) >= 9


def test_no_frame_is_too_large_however_large_the_rows_of_one_range() -> None:
    """Two small ranges with rows just below the inline limit, all of which differ."""

    def two_ranges(key: Key) -> int:
        return (true_hash(key) >> 8) | (1 << 63 if key.endswith(b"+") else 0)

    a, b = ExchangePeer(1, hash_key=two_ranges), ExchangePeer(2, hash_key=two_ranges)
    names = [f"k{i}" for i in range(15)] + [f"k{i}+" for i in range(15)]
    a.put_many(names)
    exchange_once(a, b)
    b.put_many(names, bytes(65_500))
    wire = exchange_once(a, b, session=2)
    assert max(len(frame) for frame in wire.frames) <= FRAME_BYTES_MAX // 2
    assert_converged(a, b)


# -- concurrent writes and node clocks


@cases("seed", range(25), quick=3, ci=5)
def test_concurrent_writes_need_at_most_one_repeat_and_keep_clocks_sound(seed: int) -> None:
    rng = Random(seed)
    a, b = diverged(seed, keys=100)
    written = written_by(a, b)

    def write_a_little(message: messages.Message) -> None:
        # that message ends the session
        if rng.random() < 0.5 and not isinstance(message, messages.ClockShared):
            side = rng.choice((a, b))
            name = f"k{rng.randrange(120)}"
            dot = side.put(name, b"meanwhile")
            data = side.store.get(kv(name))
            assert data is not None
            written[dot] = (kv(name), data)
        assert_clock_is_sound(a, written)
        assert_clock_is_sound(b, written)

    Wire(a, b, before_delivery=write_a_little).run(a.open(b))
    assert_clock_is_sound(a, written)
    assert_clock_is_sound(b, written)
    assert a.exchange is not None
    assert a.exchange.phase is ExchangePhase.COMPLETE
    if a.rows() != b.rows():
        assert a.exchange.roots_differ_at_end
        exchange_once(a, b, session=2)
    assert_converged(a, b)
    exchange_once(a, b, session=3)  # shares the dots of overwritten writes, which were never sent
    assert a.clock == b.clock


@pytest.mark.slow
def test_local_row_is_pushed_if_the_remote_row_is_collected_before_the_fetch() -> None:
    """Otherwise the peer would adopt a clock that covers an entry that it lacks."""
    few = with_tuning(rows_listed_max=4)
    a, b = ExchangePeer(1, tuning=few), ExchangePeer(2, tuning=few)
    a.put_many(f"k{i}" for i in range(2_000))  # enough for the responder to list its rows
    exchange_once(a, b)
    old, new = Dot(a.replica, 1_000), Dot(a.replica, 1_001)
    tombstone = MvRegister(VersionVector.up_to((old,)), (Sibling(old, Timestamp(1), None),))
    later = MvRegister(VersionVector.up_to((new,)), (Sibling(new, Timestamp(2), Value(b"later")),))
    a.commit_entries({mv("a"): later})
    b.commit_entries({mv("a"): tombstone})

    def collect_tombstone(message: messages.Message) -> None:
        if isinstance(message, messages.Fetch) and b.entry(mv("a")) is not None:
            b.purge(mv("a"))

    wire = Wire(a, b, before_delivery=collect_tombstone)
    wire.run(a.open(b, session=2))
    assert wire.messages[messages.Fetch] == 1
    assert b.clock.covers(new)
    assert b.entry(mv("a")) == later


@pytest.mark.parametrize("initiator_writes", [True, False])
def test_shared_clock_is_the_snapshot_from_the_start_of_the_session(initiator_writes: bool) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many(f"k{i}" for i in range(100))
    b.put("other")
    writer, reader = (a, b) if initiator_writes else (b, a)
    late: list[Dot] = []

    def write_at_the_end(message: messages.Message) -> None:
        if isinstance(message, messages.ClockShare) and not late:
            late.append(writer.put("late"))

    Wire(a, b, before_delivery=write_at_the_end).run(a.open(b))
    assert late
    assert writer.clock.covers(late[0])
    assert not reader.clock.covers(late[0])
    assert reader.entry(kv("late")) is None


def test_duplicate_open_gets_the_original_response() -> None:
    """Otherwise the clock could be newer than the fingerprints that are compared."""
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put("x")
    b.put("y")
    a.open(b)
    [(_, opening)] = a.outbox.take()
    assert isinstance(opening, messages.ExchangeOpen)
    b.responder.handle_open(a.address, opening, 0, may_receive=True)
    b.put("z")
    b.responder.handle_open(a.address, opening, 0, may_receive=True)
    (_, first), (_, second) = b.outbox.take()
    assert first is second


def test_equal_trees_with_unequal_clocks_share_the_clocks_alone() -> None:
    """Gossip coalesces overwrites, so without this the clocks would keep their gaps forever."""
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put("x", b"1")
    a.put("x", b"2")
    entry = a.entry(kv("x"))
    assert entry is not None
    b.commit_entries({kv("x"): entry})
    assert b.clock.gap_count() == 1
    wire = exchange_once(b, a)
    assert wire.message_count == 4
    assert b.clock == a.clock
    assert b.clock.gap_count() == 0


@pytest.mark.parametrize("initiator_rejects", [True, False])
def test_node_that_rejects_an_entry_does_not_adopt_the_clock(initiator_rejects: bool) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many(f"a{i}" for i in range(5))
    b.put_many(f"b{i}" for i in range(5))
    rejecter, other = (a, b) if initiator_rejects else (b, a)
    rejected_key = kv("b2") if initiator_rejects else kv("a2")
    stored = other.entry(rejected_key)
    assert stored is not None
    [lost] = stored.dots()
    rejecter.rejects = lambda key: key == rejected_key
    exchange_once(a, b)
    assert rejecter.entry(rejected_key) is None
    assert not rejecter.clock.covers(lost)
    assert rejecter.entry(kv("b3")) is not None, "the others of the message went on"
    assert rejecter.entry(kv("a3")) is not None
    rejecter.rejects = lambda key: False
    exchange_once(a, b, session=2)
    assert_converged(a, b)
    assert rejecter.clock == other.clock


@pytest.mark.slow
def test_a_clock_of_many_replicas_and_ranges_travels_in_parts_that_fit_a_frame() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    ranges = tuple((2 * i, 2 * i) for i in range(1, CLOCK_RANGES_MAX + 1))
    a.clock = NodeClock({ReplicaId(r): ranges for r in range(10, 310)})
    b.clock = NodeClock({ReplicaId(r): ranges for r in range(1_000, 1_010)})
    wire = exchange_once(a, b)
    assert max(len(frame) for frame in wire.frames) <= FRAME_BYTES_MAX
    assert wire.messages[messages.ClockShare] > 1
    assert a.clock == b.clock
    assert len(a.clock.ranges) == 310


# -- timeouts, retransmission and slow merges


def test_request_to_a_silent_peer_is_retransmitted_until_the_session_fails() -> None:
    a, b = ExchangePeer(1, tuning=with_tuning(exchange_tries_max=3)), ExchangePeer(2)
    wire = Wire(a, b, drops=lambda message: True)
    assert wire.run(a.open(b)) is ExchangePhase.FAILED
    assert wire.messages[messages.ExchangeOpen] == 3
    assert wire.now_ms == 3 * a.tuning.exchange_timeout_ms


def exchange_with_lost_compare(a: ExchangePeer, b: ExchangePeer) -> Exchange:
    """An exchange whose first ``Compare`` was lost."""
    a.put("x", b"1")
    b.put("x", b"2")
    exchange = a.open(b)
    wire = Wire(a, b)
    wire.step()
    wire.step()
    [(_, compare)] = a.outbox.take()
    assert isinstance(compare, messages.Compare)
    return exchange


def test_a_timeout_sends_a_probe_and_a_request_is_repeated_only_if_that_overtakes_it() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    exchange = exchange_with_lost_compare(a, b)
    exchange.handle_peer_activity(900)  # rumors must not keep the exchange waiting
    assert exchange.next_deadline_ms() == 1_000
    exchange.handle_timer(1_000)
    [(_, probe)] = a.outbox.take()
    assert probe == messages.Fetch(exchange.session, 2, b"", b"")
    b.receive(a.address, codec.encode(probe), 1_000)
    [(_, response)] = b.outbox.take()
    for _ in range(2):
        a.receive(b.address, codec.encode(response), 1_000)
    assert [type(message) for _, message in a.outbox.take()] == [messages.Compare]


def test_a_give_is_not_repeated_because_a_probe_in_another_queue_has_overtaken_it() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put("x")
    exchange = a.open(b)
    wire = Wire(a, b)
    wire.step()
    wire.step()
    [(_, give)] = a.outbox.take()
    exchange.handle_timer(1_000)
    repeats = []
    for _, probe in a.outbox.take():
        b.receive(a.address, codec.encode(probe), 1_000)
        [(_, response)] = b.outbox.take()
        a.receive(b.address, codec.encode(response), 1_000)
        repeats.append((type(probe), [message for _, message in a.outbox.take()]))
    assert repeats == [(messages.Fetch, []), (messages.Give, [give])]


def test_a_new_connection_is_probed_at_once() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    exchange = exchange_with_lost_compare(a, b)
    exchange.handle_connected(200)
    assert [type(message) for _, message in a.outbox.take()] == [messages.Fetch]


def test_request_without_a_response_fails_the_session_even_if_probes_succeed() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    exchange = exchange_with_lost_compare(a, b)
    wire = Wire(a, b, drops=lambda message: isinstance(message, messages.Compare))
    assert wire.run(exchange) is ExchangePhase.FAILED
    assert wire.now_ms <= 60_000


def test_unrelated_traffic_does_not_extend_the_timeout_after_a_failed_send() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    exchange = exchange_with_lost_compare(a, b)
    exchange.handle_send_failed()
    assert not exchange.is_finished, "a new connection may resume it"
    simulate_unrelated_traffic(a, exchange, a.tuning.exchange_tries_max * a.tuning.exchange_timeout_ms + 100)
    assert exchange.phase is ExchangePhase.FAILED


def test_open_is_retransmitted_after_one_timeout_despite_unrelated_traffic() -> None:
    """Its response has priority over bulk data, so it cannot merely be queued."""
    a, b = ExchangePeer(1), ExchangePeer(2)
    exchange = a.open(b)
    a.outbox.take()
    exchange.handle_peer_activity(900)
    assert exchange.next_deadline_ms() == a.tuning.exchange_timeout_ms
    exchange.handle_timer(a.tuning.exchange_timeout_ms)
    assert [type(message) for _, message in a.outbox.take()] == [messages.ExchangeOpen]


def test_unrelated_traffic_keeps_a_slow_session_alive() -> None:
    a, b = ExchangePeer(1, tuning=with_tuning(exchange_tries_max=2)), ExchangePeer(2)
    exchange = exchange_with_lost_compare(a, b)
    sends = simulate_unrelated_traffic(a, exchange, 50_000)
    assert not exchange.is_finished
    assert sends
    assert all(isinstance(sent, messages.Fetch) and not sent.ranges for sent in sends), "only probes"


def simulate_unrelated_traffic(a: ExchangePeer, exchange: Exchange, ms: int) -> list[messages.Message]:
    """Simulate ``ms`` of frames from the peer without any response. Return the messages sent to it."""
    sends = []
    for now_ms in range(0, ms, 100):
        exchange.handle_peer_activity(now_ms)
        exchange.handle_timer(now_ms)
        sends += [message for _, message in a.outbox.take()]
        if exchange.is_finished:
            break
    return sends


@pytest.mark.parametrize(
    ("begin", "limit_s"), [(lambda a, b: a.open(b), 16), (exchange_with_lost_compare, 60)]
)
def test_session_eventually_fails_in_an_asymmetric_partition(
    begin: Callable[[ExchangePeer, ExchangePeer], Exchange], limit_s: int
) -> None:
    """Other peers must not have to wait until the partition heals."""
    a, b = ExchangePeer(1), ExchangePeer(2)
    exchange = begin(a, b)
    simulate_unrelated_traffic(a, exchange, limit_s * 1_000 + 100)
    assert exchange.phase is ExchangePhase.FAILED


def test_fetched_entries_are_durable_before_clocks_are_shared() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    b.put_many(f"k{i}" for i in range(3))
    exchange = a.open(b)
    waiting: list[tuple[int, messages.ExchangeResponse]] = []
    now_ms = 0
    while True:
        for _, request in a.outbox.take():
            b.receive(a.address, codec.encode(request), now_ms)
        responses = b.outbox.take()
        if not responses:
            break
        for _, response in responses:
            if isinstance(response, messages.ExchangeOpened):
                exchange.handle_opened(response, now_ms, link=PeerLink())
                continue
            assert isinstance(response, messages.Fetched)
            to_merge = exchange.handle_response(response, now_ms)
            if to_merge is not None:
                assert exchange.handle_response(response, now_ms) is None, "doubled while it is merged"
                waiting.append((response.sequence, response))
            exchange.check_invariants()
    assert a.outbox.take() == []
    for sequence, _ in waiting:
        exchange.handle_merged(
            sequence, changed_count=1, rejected_count=0, outdated_at_sender=[], now_ms=now_ms
        )
    assert exchange.phase is ExchangePhase.SHARING_CLOCKS
    assert exchange.repaired_count == len(waiting)


def test_response_without_entries_does_not_wait_for_a_commit() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put("x")
    b.put("y")
    exchange, wire = a.open(b), Wire(a, b)
    wire.step()
    wire.step()
    [compare] = [message for _, message in a.outbox.take() if isinstance(message, messages.Compare)]
    empty = messages.Compared(exchange.session, compare.sequence, (), (), (), (), b"", b"")
    assert exchange.handle_response(empty, 0) is None
    assert [type(message) for _, message in a.outbox.take()] == [messages.Give], "it continues at once"


def test_aborted_session_merges_nothing_more() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    b.put("x")
    exchange = a.open(b)
    exchange.abort()
    exchange.abort()
    wire = Wire(a, b)
    assert wire.run(exchange) is ExchangePhase.FAILED
    assert a.rows() == {}
    assert exchange.next_deadline_ms() is None


@pytest.mark.slow
def test_repair_queue_stays_bounded_when_everything_differs(monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many(f"a{i}" for i in range(6_000))
    b.put_many(f"b{i}" for i in range(6_000))
    monkeypatch.setattr(RepairPhase, "_may_use_delta", lambda *_: False)  # it would bypass the queue
    exchange = a.open(b)
    longest = 0

    def measure(message: messages.Message) -> None:
        nonlocal longest
        longest = max(longest, len(exchange._repair._repair_queue))

    Wire(a, b, before_delivery=measure).run(exchange)
    assert_converged(a, b)
    assert longest < 6_000, "not one place for each of 12,000 differences"
