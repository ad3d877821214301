"""Stalled replication is reported for a reachable peer that delivers nothing, and for no other reason."""

from collections.abc import Callable
from dataclasses import replace
from itertools import cycle
from random import Random

import pytest
from msgspec import structs

from kvgossip.config import REPAIR_BYTES_PER_S_MIN, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberState
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.health.lag.stalls import HEARD_MS, KEYS_MAX, OVERWRITTEN_MS, SILENT_MS, StallDetector
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.interface.status import ConvergenceReport, StallCause
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.repair.convergence_check import STALL_MS
from kvgossip.wire import codec
from kvgossip.wire.messages import Chunk
from tests.replica.health.sampled_pair import SampledPair, write
from tests.replica.manual_replica import ManualReplica, kv, roots, with_tuning

HOT = kv("hot")
LONG_S = SILENT_MS // 1_000 + 30

# -- two replicas


def two_zones(tuning: Tuning | None = None) -> SampledPair:
    n1, n2 = ManualReplica("n1", zone="a"), ManualReplica("n2", seeds=["n1"], zone="b", tuning=tuning)
    pair = SampledPair(n1, n2, step_ms=100)
    write(n1, range(10))
    pair.run(10_000)
    assert len(roots(pair.nodes)) == 1
    return pair


def run_s(pair: SampledPair, seconds: int, each_second: Callable[[], object] = lambda: None) -> None:
    for _ in range(seconds):
        each_second()
        pair.run(1_000)
        pair.frames.clear()


def stalls(node: ManualReplica) -> list[tuple[str, StallCause]]:
    return [(stall.name, stall.cause) for stall in node.replica.lag.read_stalls()]


def logged(node: ManualReplica) -> list[tuple[str, dict[str, str | int]]]:
    return [
        (event.name, dict(event.fields)) for event in node.events if event.name.startswith("replication-")
    ]


def with_overwritten_value() -> tuple[SampledPair, Callable[[], None]]:
    """Stall n2 as a distant sender of release 0.5.0 does: each version is gone when it is requested."""
    pair, rng = two_zones(), Random(1)
    n1, n2 = pair.nodes

    def empty_the_chunk(send: Send) -> bool:
        message = codec.decode(send.data)
        if isinstance(message, Chunk):
            n2.receive(n1, structs.replace(message, data=b""))
        return isinstance(message, Chunk)

    def rewrite() -> None:
        n1.write(HOT, rng.randbytes(100_000))
        write(n1, [10 + n1.ms])

    pair.drops = empty_the_chunk
    run_s(pair, OVERWRITTEN_MS // 1_000 - 1, rewrite)
    assert stalls(n2) == []
    run_s(pair, 11, rewrite)
    return pair, rewrite


@pytest.mark.slow
def test_a_key_that_never_arrives_is_a_stall_although_other_keys_replicate() -> None:
    pair, rewrite = with_overwritten_value()
    n1, n2 = pair.nodes
    assert n2.store.get(HOT) is None
    assert n2.replica.status().entry_count > 30
    assert (stalls(n1), stalls(n2)) == ([], [("n1", StallCause.OVERWRITTEN)])
    run_s(pair, 30, rewrite)
    began = ("replication-stalled", {"member": "n1", "cause": "overwritten", "key": "hot"})
    assert logged(n2) == [began]
    assert all(status.member.is_healthy for node in pair.nodes for status in node.replica.members(node.now))

    pair.drops = lambda send: False
    run_s(pair, 10, rewrite)
    assert stalls(n2) == []
    assert logged(n2) == [began, ("replication-stall-ended", {"member": "n1"})]


@pytest.mark.slow
def test_a_check_at_the_sender_reports_the_stall_of_the_receiver() -> None:
    pair, _ = with_overwritten_value()
    n1, _ = pair.nodes
    ticket = n1.replica.check_convergence(n1.now)
    n1.perform_effects()
    pair.run(STALL_MS + 500)
    report = n1.results[ticket]
    assert isinstance(report, ConvergenceReport)
    assert [member.stalled_peers for member in report.members] == [(), (n1.replica.status().replica,)]


@pytest.mark.slow
@pytest.mark.parametrize("keeps_writing", [False, True], ids=["new keys", "overwrites"])
def test_a_link_that_carries_only_probes_is_a_stall(keeps_writing: bool) -> None:
    pair = two_zones()
    n1, n2 = pair.nodes
    pair.drops = lambda send: True
    if not keeps_writing:
        write(n1, range(10, 20))
    run_s(pair, LONG_S, lambda: keeps_writing and write(n1, range(5)))
    assert (stalls(n1), stalls(n2)) == ([], [("n1", StallCause.SILENT)])
    run_s(pair, 30)
    assert stalls(n2) == [("n1", StallCause.SILENT)], "the data is still missing when the writes stop"
    pair.drops = lambda send: False
    run_s(pair, 30)
    assert [name for name, _ in logged(n2)] == ["replication-stalled", "replication-stall-ended"]


@pytest.mark.slow
def test_a_link_that_drops_large_frames_is_a_stall_although_small_writes_arrive() -> None:
    pair = SampledPair(ManualReplica("n1"), ManualReplica("n2", seeds=["n1"]), step_ms=100)
    n1, n2 = pair.nodes
    n1.write(HOT, b"small")
    pair.run(10_000)
    receive_bytes = n2.receive_bytes
    vars(n2)["receive_bytes"] = lambda sender, data: len(data) < 1_400 and receive_bytes(sender, data)
    n1.write(HOT, bytes(3_000))
    run_s(pair, LONG_S, lambda: n1.write(kv("heartbeat"), b"%d" % n1.ms))
    assert n2.bodies(kv("heartbeat"))
    assert (stalls(n1), stalls(n2)) == ([], [("n1", StallCause.SILENT)])
    del vars(n2)["receive_bytes"]
    run_s(pair, 40)
    assert [name for name, _ in logged(n2)] == ["replication-stalled", "replication-stall-ended"]


@pytest.mark.slow
def test_an_idle_busy_partitioned_or_returning_peer_is_no_stall() -> None:
    pair = two_zones()
    n1, n2 = pair.nodes

    def write_on_both() -> None:
        write(n1, [n1.ms, 1, 2])
        write(n2, [n2.ms + 1, 2, 3])

    run_s(pair, LONG_S)
    run_s(pair, LONG_S, write_on_both)
    pair.is_partitioned = True
    run_s(pair, LONG_S, write_on_both)
    pair.heal(bytes_per_ms=1_000)
    run_s(pair, 30, write_on_both)
    assert logged(n1) == logged(n2) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sizes", "bytes_per_ms", "limit"),
    [([1 << 20], 8, 0), ([2_000] * 450, 8, 0), ([200_000], 1_000, REPAIR_BYTES_PER_S_MIN)],
    ids=["large value", "many values", "bandwidth limit"],
)
def test_a_slow_first_copy_is_no_stall(sizes: list[int], bytes_per_ms: int, limit: int) -> None:
    n1 = ManualReplica("n1", zone="a")
    for number, size in enumerate(sizes):
        write(n1, [number], Random(number).randbytes(size))
    n2 = ManualReplica("n2", seeds=["n1"], zone="b", tuning=with_tuning(repair_bytes_per_s=limit))
    pair = SampledPair(n1, n2, step_ms=100)
    pair.bytes_per_ms = bytes_per_ms
    # This link has no backpressure, so retransmissions of what is still queued would fill it.
    pair.drops = lambda send: any(send.data == queued.data for queued in pair._queues[0])
    while len(roots(pair.nodes)) > 1:
        assert n2.ms < 600_000, "the copy does not finish"
        run_s(pair, 1)
    assert n2.ms > 1.5 * SILENT_MS
    assert logged(n1) == logged(n2) == []


# -- the detector by hand

PEER, OTHER, OWN, RENEWED = (ReplicaId(number) for number in range(1, 5))


class Observer:
    """A detector with two peers, of which the first is ahead."""

    def __init__(self, limit: BandwidthLimit | None = None) -> None:
        self.detector = StallDetector(lambda address: limit)
        self.peer, self.other = (
            TrackedMember(
                Member(replica, Generation(1), 1, name, Address(name), name, "0.5.0", root=1),
                MemberClaim(generation=Generation(1), state=MemberState.ALIVE, incarnation=0),
                is_confirmed=True,
                change_sequence=0,
            )
            for replica, name in ((PEER, "peer"), (OTHER, "other"))
        )
        self.clock = NodeClock()
        self.now_ms = 0

    def run(self, seconds: int, each_second: Callable[[], object] = lambda: None) -> set[StallCause]:
        """Return the causes of all stalls that were reported meanwhile."""
        causes: set[StallCause] = set()
        for _ in range(seconds):
            self.now_ms += 1_000
            self.peer.heard_ms = self.other.heard_ms = self.now_ms
            each_second()
            self.detector.sample(
                [self.peer, self.other],
                root=0,
                is_ahead=lambda member: member.replica == PEER,
                clock=self.clock,
                is_own_writer=lambda writer: writer == OWN,
                now_ms=self.now_ms,
            )
            causes |= {stall.cause for stall in self.detector.stalls.values()}
        return causes

    def receive_write(self, writer: ReplicaId) -> None:
        """Receive a write through the other peer."""
        self.clock = self.clock.with_dots([Dot(writer, self.clock.max_counter(writer) + 1)])
        self.detector.on_merged(self.other.address, [(kv("cold"), 1)], self.now_ms)

    def receive_chunk(self, data: bytes, offset: int = 0, name: str = "hot") -> None:
        self.detector.on_chunk(self.peer.address, Chunk(kv(name), self.now_ms, offset, data), self.now_ms)


@pytest.mark.parametrize(
    ("writer", "is_stalled"), [(PEER, False), (RENEWED, False), (OTHER, True), (OWN, True)]
)
def test_only_writes_that_could_be_the_peers_are_its_progress(writer: ReplicaId, is_stalled: bool) -> None:
    observer = Observer()
    assert bool(observer.run(LONG_S, lambda: observer.receive_write(writer))) == is_stalled


@pytest.mark.parametrize(
    "excuse",
    [
        lambda peer: setattr(peer, "heard_ms", None),
        lambda peer: setattr(peer, "heard_ms", 0),
        lambda peer: setattr(peer, "member", replace(peer.member, health_problems=("disk-full",))),
        lambda peer: setattr(peer, "member", replace(peer.member, root=0)),
    ],
    ids=["never heard", "not heard lately", "unhealthy", "equal roots"],
)
def test_a_stall_ends_when_nothing_is_expected_from_the_peer(excuse: Callable[[TrackedMember], None]) -> None:
    observer = Observer()
    assert observer.run(LONG_S) == {StallCause.SILENT}
    assert observer.run(LONG_S, lambda: excuse(observer.peer)) == set()


def set_state(observer: Observer, state: MemberState) -> None:
    observer.peer.claim = replace(observer.peer.claim, state=state)


def test_a_stall_ends_when_the_peer_stays_down_although_its_frames_arrive() -> None:
    observer = Observer()
    assert observer.run(LONG_S) == {StallCause.SILENT}
    set_state(observer, MemberState.DOWN)
    observer.run(HEARD_MS // 1_000)
    assert observer.run(LONG_S) == set()


def receive_small_write_after_gap(observer: Observer) -> None:
    """Receive the peer's writes from the second one on."""
    observer.clock = observer.clock.with_dots([Dot(PEER, observer.now_ms // 1_000 + 1)])
    observer.detector.on_merged(observer.peer.address, [(kv("heartbeat"), 1)], observer.now_ms)
    observer.detector.record_catch_up(100, observer.now_ms)
    observer.detector.on_exchange_message(session=observer.now_ms)


def test_a_missing_write_is_a_steady_stall_despite_small_entries_suspicions_and_reconnects() -> None:
    observer = Observer()
    states = cycle([MemberState.ALIVE, *[MemberState.SUSPECT] * 4, *[MemberState.DOWN] * 2])

    def flap() -> None:
        set_state(observer, next(states))
        receive_small_write_after_gap(observer)
        observer.detector.on_hello(observer.peer.address, Dot(PEER, 1))
        observer.detector.record_synced(observer.other.address, observer.now_ms)

    assert observer.run(SILENT_MS // 1_000, flap) == set()
    for _ in range(30):
        observer.run(1, flap)
        assert list(observer.detector.stalls) == [observer.peer.address]
    observer.clock = observer.clock.with_dots([Dot(PEER, 1)])
    assert observer.run(LONG_S, flap) == set()


@pytest.mark.parametrize(
    "proof",
    [
        lambda o: o.detector.record_synced(o.peer.address, o.now_ms),
        lambda o: o.detector.record_synced(o.other.address, o.now_ms),
        lambda o: o.detector.record_new_writes(o.peer.address, 2_000, o.now_ms),
        lambda o: o.detector.record_catch_up(2_000, o.now_ms),
    ],
    ids=["exchange", "exchange with another peer", "large push", "large repair"],
)
def test_a_gap_is_no_stall_while_the_link_proves_to_work(proof: Callable[[Observer], None]) -> None:
    observer = Observer()
    for _ in range(5):
        observer.run(30, lambda: receive_small_write_after_gap(observer))
        assert observer.peer.address not in observer.detector.stalls
        proof(observer)


@pytest.mark.parametrize("exchanges_fail", [True, False])
def test_a_write_that_a_handshake_reveals_may_wait_for_one_slow_exchange(exchanges_fail: bool) -> None:
    observer = Observer()
    observer.run(1)
    observer.detector.on_hello(observer.other.address, Dot(OTHER, 1))
    observer.run(
        LONG_S, lambda: observer.detector.on_exchange_message(observer.now_ms if exchanges_fail else 1)
    )
    assert (observer.other.address in observer.detector.stalls) == exchanges_fail


def test_transfers_that_keep_starting_over_are_a_stall_but_one_that_advances_is_not() -> None:
    observer = Observer()

    def start_over() -> None:
        observer.receive_chunk(b"x")
        observer.receive_chunk(b"")

    def advance() -> None:
        observer.receive_chunk(b"x", offset=observer.now_ms)
        observer.detector.sample_transfers({(HOT, 1): 1_000_000 - observer.now_ms}, observer.now_ms)
        observer.receive_chunk(b"")  # a version that was offered in the meantime

    assert observer.run(LONG_S, start_over) == {StallCause.OVERWRITTEN}
    observer.run(1, advance)
    assert observer.run(LONG_S, advance) == set()


def test_duplicate_chunks_are_no_progress() -> None:
    observer = Observer()

    def receive_duplicate() -> None:
        observer.receive_chunk(b"x")
        observer.detector.sample_transfers({(HOT, 1): 100_000}, observer.now_ms)

    assert observer.run(LONG_S, receive_duplicate) == {StallCause.SILENT}


def test_two_failed_transfers_are_no_stall() -> None:
    observer = Observer()
    for _ in range(2):
        observer.run(1)
        for _ in range(4):
            observer.receive_chunk(b"")
        assert observer.run(25, lambda: observer.receive_write(PEER)) == set()


def test_a_bandwidth_limit_delays_the_report_but_does_not_prevent_it() -> None:
    observer = Observer(BandwidthLimit(REPAIR_BYTES_PER_S_MIN))
    assert observer.run(2 * LONG_S) == set()
    assert observer.run(LONG_S) == {StallCause.SILENT}


def test_failing_keys_are_bounded_and_expire() -> None:
    observer = Observer()
    observer.run(1)
    for number in range(2 * KEYS_MAX):
        observer.receive_chunk(b"", name=str(number))
    progress = observer.detector._peers[observer.peer.address]
    assert len(progress.failing) == KEYS_MAX
    observer.run(LONG_S)
    assert not progress.failing
