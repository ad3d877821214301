"""Scenarios in which a convergence check must fail while a client writes, and pass after the repair.

Gossip delivers the new writes, but no anti-entropy exchange can begin until the repair. Each scenario raises
``Violation``.
"""

from kvgossip.config import Tuning
from kvgossip.lab.sim.hosts import SYNC_US
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.ids import Address
from kvgossip.replica.gc.scanner import STEP_ROWS
from kvgossip.replica.interface.status import ConvergenceReport
from kvgossip.wire.messages import ClockShared, ExchangeOpen, Message, RootAnswer, RumorPush
from tests.simulation.checkers.convergence_checks import ChecksPassTruly
from tests.simulation.clients.convergence_checks import begin_check
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.deletes import REPLICATION_MS, TUNING
from tests.simulation.scenarios.faults import make_operator
from tests.simulation.scenarios.script import Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

DELAY_US = (60 * MS, 65 * MS)
WRITE_INTERVAL_US = 50 * MS
"""Shorter than the delay, so that a write is always in flight."""
CHECKS_MAX = 20


def check_awaits_restored_node(seed: int) -> None:
    """A node returns to a backup that lacks a write."""
    script = _BusyCluster(seed)
    script.restore_without_a_write()
    script.start_writes()
    script.require_failure(script.writer, script.subject)
    script.repair()


def check_awaits_joining_node(seed: int) -> None:
    """A new node receives the current writes, but not the earlier ones."""
    script = _BusyCluster(seed)
    script.write(script.writer)
    script.harness.run(10 * REPLICATION_MS)
    newcomer = script.start_node(script.writer)
    script.wait("the node has joined", script.harness.all_alive)
    script.start_writes()
    script.require_failure(script.writer, newcomer)
    script.repair()


def check_awaits_repaired_node(seed: int) -> None:
    """The only node with a write is rebuilding its clock on a slow disk. It then loses half of its rows."""
    script = _BusyCluster(seed)
    harness, subject = script.harness, script.subject
    for number in range(2 * STEP_ROWS):  # the rebuild takes these first
        harness.write(script.writer, f"a{number:05}")
    harness.run(2 * REPLICATION_MS)
    allow_gossip = script.lose(RumorPush)
    script.write(subject)
    allow_gossip()
    subject.disk.sync_us = (300 * MS, 301 * MS)
    script.restart_damaged(0.0)
    script.start_writes()
    script.require_failure(script.writer, subject)
    subject.disk.sync_us = SYNC_US
    script.restart_damaged(0.5)
    harness.run(2 * REPLICATION_MS)
    script.require_failure(script.writer, subject)
    script.repair()


def check_awaits_forgotten_node(seed: int) -> None:
    """Two forgotten nodes miss a delete and its GC. One drops the row, but its clock does not show that."""
    script = _BusyCluster(seed, TUNING)
    harness, stale, dropping, deleter = script.harness, script.writer, script.subject, script.other
    script.allow_exchanges()
    key = script.write(deleter)
    harness.run(REPLICATION_MS)
    heal_stale, heal_dropping = (harness.partition([deleter], [node]) for node in (stale, dropping))
    for node in (stale, dropping):
        script.forget(deleter, absent=node)
    harness.cluster.requests.write(deleter, key, None, None, lambda _: None)
    script.wait("the tombstone is collected", lambda: deleter.disk.store.get(key) is None)

    allow_clocks = script.lose(ClockShared | RumorPush)
    script.allow_exchanges = script.lose(ExchangeOpen, stale)
    heal_dropping()
    script.wait("the stale row is dropped", lambda: dropping.disk.store.get(key) is None)
    heal_dropping = harness.partition([deleter], [dropping])
    script.forget(dropping, absent=deleter)  # or else its silence would fail the checks
    harness.run(10 * REPLICATION_MS)
    allow_clocks()
    if (
        stale.running.group_commit.committed_clock != dropping.running.group_commit.committed_clock
        or not harness.has_key(stale, key)
    ):
        raise Violation("Shape", "the clocks differ, or both nodes have dropped the row")

    script.start_writes()
    dropping.disk.sync_us = DELAY_US  # its clock must lag, because equal clocks would fail the check anyway
    script.require_failure(stale, dropping)
    heal_stale()
    heal_dropping()
    script.repair()


def check_awaits_silent_member(seed: int) -> None:
    """A node that lacks a write responds to one round of a check, to two, or to none."""
    script = _BusyCluster(seed)
    script.restore_without_a_write()
    script.start_writes()
    for round_count in (1, 2, 0):
        script.silence_after(round_count)
        (report,) = script.check(script.writer)
        if [member.name for member in report.members if member.root is None] != [script.subject.name]:
            raise Violation("Shape", f"the silent member is not reported: {report}")
    script.rewrite = lambda _, message: message
    script.repair()


class _BusyCluster(Script):
    """Three nodes between which no exchange can begin. The faults happen to ``subject``."""

    def __init__(self, seed: int, tuning: Tuning | None = None) -> None:
        super().__init__(Harness(3, seed, tuning, checkers=[ChecksPassTruly]))
        self.writer, self.subject, self.other = self.harness.rng.sample(self.harness.nodes, 3)
        self.allow_exchanges = self.lose(ExchangeOpen)
        self._operator = make_operator(self.harness)

    def restore_without_a_write(self) -> None:
        backup = self._operator.back_up(self.subject)
        self.write(self.other)
        self.harness.run(10 * REPLICATION_MS)
        self._operator.restore(backup)
        self.harness.cluster.start(self.subject)
        self.harness.run(10 * REPLICATION_MS)

    def restart_damaged(self, lost_share: float) -> None:
        self._operator.damage(self.subject, self.harness.rng, lost_share)
        self.harness.cluster.start(self.subject)
        self.wait("the node has started", lambda: self.subject.is_started)

    def silence_after(self, round_count: int) -> None:
        responses: list[Message] = []

        def rewrite(sender: Address, message: Message) -> Message | None:
            if sender != self.subject.address or not isinstance(message, RootAnswer):
                return message
            responses.append(message)
            return message if len(responses) <= round_count else None

        self.rewrite = rewrite

    def start_writes(self) -> None:
        self.harness.network.quality.delay_us = DELAY_US
        self._keep_writing()

    def check(self, *nodes: SimNode) -> list[ConvergenceReport]:
        reports: list[ConvergenceReport] = []
        for node in nodes:
            begin_check(self.harness.cluster, node, reports.append)
        self.wait("the checks have ended", lambda: len(reports) == len(nodes))
        return reports

    def require_failure(self, *nodes: SimNode) -> None:
        for report in self.check(*nodes):
            if report.converged or any(member.root is None for member in report.members):
                raise Violation("Shape", f"no member is behind, or one is silent: {report}")

    def repair(self) -> None:
        """Allow exchanges, and require that a check of all nodes then passes with different roots."""
        self.allow_exchanges()
        self.wait("all nodes are members", self.harness.all_alive)
        for _ in range(CHECKS_MAX):
            (report,) = self.check(self.writer)
            if report.converged and not report.are_roots_equal:
                return
        raise Violation("Convergence", f"no check passes while a client writes: {report}")

    def _keep_writing(self) -> None:
        self.harness.write(self.writer, f"written at {self.harness.scheduler.now_us}")
        self.harness.scheduler.after(WRITE_INTERVAL_US, self._keep_writing)
