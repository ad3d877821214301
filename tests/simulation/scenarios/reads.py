"""Scenarios in which a read with ``copies`` must wait, although a shortcut would let it finish at once.

``simulation check`` seldom or never meets them. Each raises ``Violation``.
"""

from collections.abc import Callable
from functools import partial

from kvgossip.config import CLOCK_RANGES_MAX, Tuning
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.idempotency_record import idempotency_record_key
from kvgossip.model.ids import Address, Key, Kind, make_key
from kvgossip.replica.gc.scanner import STEP_ROWS
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.writes.operations import Condition, Increment, Touch, Write
from kvgossip.wire.codec import decode, encode
from kvgossip.wire.messages import ClockShared, ExchangeOpen, HandoverTold, InlineEntry, RumorPush
from tests.simulation.checkers.quorum_reads import ReadsReflectCopies
from tests.simulation.clients.counter_clients import COUNTER_KEYS
from tests.simulation.clients.quorum_clients import MAJORITY, WAIT_MS, QuorumRequests
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import make_operator
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode
from tests.simulation.world.quorum_reads import QuorumRead

KEY = make_key(Kind.KV, b"k")
REPLICATION_MS = 100
SETTLE_MS = 30_000
READS_MAX = 20


def missed_write(seed: int) -> None:
    """A node that has missed a majority write is asked for a majority read."""
    scenario = _Scenario(seed)
    scenario.write_without_reader()
    scenario.read_until_success()


def overlapping_reads(seed: int) -> None:
    """A read begins after a write, while the responses for a read from before that write are in transit."""
    scenario = _Scenario(seed)
    harness, delayed = scenario.harness, list[Callable[[], None]]()

    def delay_responses(source: Address, target: Address, data: bytes) -> bytes | None:
        if not isinstance(decode(data), HandoverTold):
            return data
        delayed.append(partial(harness.cluster.deliver, source, target, data))
        return None

    harness.network.intercept = delay_responses
    scenario.requests.read(scenario.reader)
    harness.run(10)
    scenario.write_without_reader()
    scenario.requests.read(scenario.reader)
    for deliver in delayed:
        deliver()
    scenario.read_until_success()


def cut_clock(seed: int) -> None:
    """Two nodes receive every other write. One then stores a write for which its clock has no range left."""
    scenario = _Scenario(seed)
    scenario.write_beyond_clock()
    scenario.lose(RumorPush)
    scenario.read_until_success()


def incomplete_exchange(seed: int) -> None:
    """As in ``cut_clock``, but the reader's disk is full, so its exchanges complete without that write."""
    scenario = _Scenario(seed)
    harness, reader = scenario.harness, scenario.reader
    key = scenario.write_beyond_clock()
    reader.disk.store.full_reason = "simulated: no space is left"
    scenario.lose(RumorPush)
    completed_count = harness.count("exchanges_completed")
    for _ in range(READS_MAX):
        scenario.requests.read(reader)
        harness.run(WAIT_MS // 4)
    if harness.count("exchanges_completed") == completed_count or harness.has_key(reader, key):
        raise Violation("Shape", "no exchange has completed without the write")
    reader.disk.store.full_reason = None
    scenario.read_until_success()


def rebuilt_clock(seed: int) -> None:
    """The only reachable node with a write is rebuilding its clock, on a slow disk."""
    scenario = _Scenario(seed)
    harness, responder = scenario.harness, scenario.responder
    for number in range(2 * STEP_ROWS):  # the rebuild takes these first
        harness.write(scenario.writer, f"a{number:05}")
    harness.run(WAIT_MS)
    scenario.write_without_reader()
    scenario.lose(RumorPush, ExchangeOpen)
    harness.cluster.crash(scenario.writer, is_power_loss=False)
    make_operator(harness).damage(responder, harness.rng, 0.0)
    responder.disk.sync_us = (200 * MS, 201 * MS)
    harness.cluster.start(responder)
    for _ in range(READS_MAX):
        harness.run(50)
        scenario.requests.read(scenario.reader)
    scenario.lose(RumorPush)
    scenario.read_until_success()


def dropped_row(seed: int) -> None:
    """Two nodes miss a delete and its GC. One has since dropped the row, but its clock does not show that."""
    scenario = _Scenario(seed, Tuning(frontier_interval_ms=1_000))
    harness, writer, responder, reader = (
        scenario.harness,
        scenario.writer,
        scenario.responder,
        scenario.reader,
    )
    harness.write(writer, "k")
    harness.run(REPLICATION_MS)
    harness.partition([writer], [reader])
    heal = harness.partition([writer], [responder])
    harness.run(SETTLE_MS)
    for node in (responder, reader):
        make_operator(harness).forget(writer, node.running.status().replica)
    harness.cluster.requests.write(writer, KEY, None, None, lambda _: None)
    scenario.wait_until_dropped(writer)
    scenario.lose(ClockShared, RumorPush)
    heal_reader = harness.partition([responder], [reader])
    heal()
    scenario.wait_until_dropped(responder)
    harness.cluster.crash(writer, is_power_loss=False)
    heal_reader()
    scenario.lose(ExchangeOpen)
    harness.run(SETTLE_MS)
    if (
        reader.running.group_commit.committed_clock != responder.running.group_commit.committed_clock
        or not harness.has_key(reader, KEY)
    ):
        raise Violation("Shape", "the clocks differ, or the reader has dropped the row too")
    scenario.lose()
    scenario.requests.read(reader, AckGoal(2))
    scenario.requests.read(reader, AckGoal(2), keys=(KEY,))
    harness.run(WAIT_MS)
    harness.cluster.start(writer)
    scenario.read_until_success(AckGoal(2))


def unrelated_backlog(seed: int) -> None:
    """A node reads one key, while neither gossip nor anti-entropy can deliver the writes that it lacks."""
    scenario = _Scenario(seed)
    scenario.write_with_backlog()
    scenario.require_success(partial(scenario.requests.read, scenario.reader, MAJORITY, keys=(KEY,)))


def dependent_writes(seed: int) -> None:
    """Such a node gets a conditional write, or a reset of the TTL."""
    for change in (Write(KEY, Value(b""), condition=Condition(if_none_match=("*",))), Touch(KEY, 0)):
        scenario = _Scenario(seed)
        scenario.write_with_backlog()
        scenario.require_success(partial(scenario.requests.prepare, scenario.reader, change))


def retried_increment(seed: int) -> None:
    """Such a node gets the retry of an increment that the other two have."""
    scenario = _Scenario(seed)
    scenario.write_with_backlog()
    key = COUNTER_KEYS[0]
    increment = Increment(key, 1, idempotency_key=idempotency_record_key("retried", key))
    scenario.harness.cluster.requests.change(scenario.writer, increment, lambda _: None)
    scenario.harness.run(REPLICATION_MS)
    scenario.require_success(partial(scenario.requests.prepare, scenario.reader, increment))


def outdated_horizon(seed: int) -> None:
    """A node returns after the others have collected a tombstone, and gets a conditional write at once."""
    scenario = _Scenario(seed, Tuning(frontier_interval_ms=1_000))
    harness, writer, reader = scenario.harness, scenario.writer, scenario.reader
    make_operator(harness).leave(reader, lambda: None, will_return=True)
    harness.wait(lambda: not reader.is_up, SETTLE_MS)
    harness.write(writer, "k")
    harness.cluster.requests.write(writer, KEY, None, None, lambda _: None)
    harness.run(REPLICATION_MS)
    scenario.wait_until_dropped(writer)
    scenario.wait_until_dropped(scenario.responder)
    scenario.write_with_backlog()
    harness.cluster.start(reader)
    harness.run(REPLICATION_MS)
    reads: list[QuorumRead] = []
    create = Write(KEY, Value(b""), condition=Condition(if_none_match=("*",)))
    scenario.requests.prepare(reader, create, reads.append)
    harness.run(WAIT_MS + 1)
    if (
        reader.running.horizon_state.effective.id >= writer.running.horizon_state.effective.id
        or not reads[0].report.is_behind
    ):
        raise Violation("Shape", f"the reader was not behind the GC horizon: {reads[0].report}")
    scenario.lose(RumorPush)
    for _ in range(READS_MAX):
        scenario.requests.prepare(reader, create, reads.append)
        harness.run(WAIT_MS + 1)
        if reads[-1].report.is_goal_reached:
            return
    raise Violation("Shape", f"the node never caught up: {reads[-1].report}")


class _Scenario:
    def __init__(self, seed: int, tuning: Tuning | None = None) -> None:
        self.harness = Harness(3, seed, tuning, checkers=[ReadsReflectCopies])
        self.requests = QuorumRequests(self.harness.cluster)
        self.writer, self.responder, self.reader = self.harness.rng.sample(self.harness.nodes, 3)

    def lose(self, *kinds: type) -> None:
        """Lose all messages of these kinds from now on, and no others."""
        self.harness.network.intercept = lambda _, __, data: None if isinstance(decode(data), kinds) else data

    def write_without_reader(self) -> None:
        """Make a majority write, and keep gossip from delivering it to the reader."""
        self.harness.network.intercept = self._keep_writes_from_reader
        acks: list[None] = []
        self.requests.write(self.writer, KEY, Value(b"v"), partial(acks.append, None))
        self.harness.run(REPLICATION_MS)
        if not acks or self.reader.disk.store.get(KEY) is not None:
            raise Violation("Shape", "the write was not acknowledged, or has reached the reader")

    def write_with_backlog(self) -> None:
        self.write_without_reader()
        self.harness.network.intercept = lambda source, target, data: (
            None
            if isinstance(decode(data), ExchangeOpen)
            else self._keep_writes_from_reader(source, target, data)
        )
        self.harness.write(self.writer, "unrelated")
        self.harness.run(REPLICATION_MS)

    def write_beyond_clock(self) -> Key:
        """Cut the writer off, and return the key of a write that the responder has but its clock omits."""
        harness, writer = self.harness, self.writer
        harness.partition([writer], [self.responder, self.reader])
        self.lose(RumorPush, ExchangeOpen)
        keys = [harness.write(writer, f"k{number}") for number in range(2 * CLOCK_RANGES_MAX + 8)]
        harness.run(REPLICATION_MS)
        entries = [InlineEntry(key, writer.disk.store.get(key) or b"") for key in keys]
        for node, received in ((self.reader, entries[::2]), (self.responder, [*entries[::2], entries[-5]])):
            harness.cluster.deliver(writer.address, node.address, encode(RumorPush(1, tuple(received), ())))
        harness.run(REPLICATION_MS)
        has_same_clock = (
            self.reader.running.group_commit.committed_clock
            == self.responder.running.group_commit.committed_clock
        )
        if not has_same_clock or not harness.has_key(self.responder, keys[-5]):
            raise Violation("Shape", "no node clock omits a stored write")
        return keys[-5]

    def require_success(self, begin: Callable[[Callable[[QuorumRead], None]], None]) -> None:
        """Make one request, which must reach its goal although the reader stays behind."""
        reads: list[QuorumRead] = []
        begin(reads.append)
        self.harness.run(WAIT_MS + 1)
        if (
            self.reader.running.group_commit.committed_clock
            == self.writer.running.group_commit.committed_clock
        ):
            raise Violation("Shape", "the reader has no backlog")
        if not reads[0].report.is_goal_reached:
            raise Violation("Shape", f"the request has waited for other keys: {reads[0].report}")

    def read_until_success(self, goal: AckGoal = MAJORITY) -> None:
        reads: list[QuorumRead] = []
        for _ in range(READS_MAX):
            self.requests.read(self.reader, goal, reads.append)
            self.harness.run(WAIT_MS + 1)
            if reads[-1].report.is_goal_reached:
                return
        raise Violation("Shape", f"no read succeeded: {reads[-1].report}")

    def wait_until_dropped(self, node: SimNode) -> None:
        if self.harness.wait(lambda: node.disk.store.get(KEY) is None, 4 * SETTLE_MS) is None:
            raise Violation("Shape", f"{node.name} still has the row of the deleted key")

    def _keep_writes_from_reader(self, _source: Address, target: Address, data: bytes) -> bytes | None:
        is_lost = target == self.reader.address and isinstance(decode(data), RumorPush | ExchangeOpen)
        return None if is_lost else data
