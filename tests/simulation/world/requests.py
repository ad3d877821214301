"""Submits client requests to nodes, records writes in the history and notifies the checkers.

Requests reach a replica through ``feed`` (``Cluster.feed``), which queues them while the node is frozen.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from kvgossip.lab.sim.scheduler import Scheduler
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import format_digest
from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Done, Now
from kvgossip.replica.interface.results import LeaveResult, NoChange, Rejected, Ticket, WriteOutcomes, Written
from kvgossip.replica.interface.status import (
    ConvergenceReport,
    MemberStatus,
    ReadQuorumReport,
    WriteAckReport,
)
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.reads.view import View, read_view
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.committed_rows import RowError
from kvgossip.replica.writes.operations import NO_CONDITION, Change, Condition, Write
from tests.simulation.world.checker import Checker
from tests.simulation.world.history import ClientWrite, History, ObservedValues
from tests.simulation.world.node import Input, SimNode
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.registers import Register, as_register

Feed = Callable[[SimNode, Input], None]
Log = Callable[[SimNode, str], None]


OnResponse = Callable[[ClientWrite], None]
OnChecked = Callable[[ConvergenceReport], None]
OnCopies = Callable[[WriteAckReport], None]
OnLeft = Callable[[LeaveResult], None]
Submit = Callable[[Replica, Sequence[ClientWrite], Sequence[Write], Now], Ticket]
OnChanged = Callable[[Written | NoChange | Rejected], None]


class Requests:
    """The client side of a cluster, which matches each ``Done`` effect to its request by the ticket.

    ``write`` and ``write_batch`` are for registers, and are recorded in the history and shown to the
    checkers. ``change`` is for everything else, such as counters and sets, and records nothing.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        history: History,
        oracle: DiskOracle,
        checkers: list[Checker],
        *,
        feed: Feed,
        log: Log,
        is_isolated: Callable[[SimNode], bool],
    ) -> None:
        self.concurrent_count = 0
        self.submit: Submit = lambda replica, operations, writes, now: replica.write(writes, now)
        """Passes the writes of some operations to a replica. A client may wrap this, to observe them."""
        self._scheduler = scheduler
        self._history = history
        self._oracle = oracle
        self._checkers = checkers
        self._feed = feed
        self._log = log
        self._is_isolated = is_isolated
        self._write_callbacks: dict[int, OnResponse] = {}
        self._result_callbacks: dict[tuple[SimNode, Ticket], Callable[[Any], None]] = {}
        """Callbacks for pending requests other than register writes."""

    def write(
        self,
        node: SimNode,
        key: Key,
        value: Value | None,
        context: VersionVector | None,
        on_response: OnResponse,
        *,
        condition: Condition | None = None,
        observed: ObservedValues = frozenset(),
    ) -> ClientWrite:
        """Send a put, or a delete if ``value`` is None, to a running node. Calls ``on_response`` once."""
        write = Write(key, value, context, condition or NO_CONDITION)
        return self.write_batch(node, [(write, observed)], on_response)[0]

    def write_batch(
        self, node: SimNode, writes: Sequence[tuple[Write, ObservedValues]], on_response: OnResponse
    ) -> list[ClientWrite]:
        """Send several writes in one request. ``on_response`` is called once per write."""
        operations = [self._begin(node, write, observed, on_response) for write, observed in writes]
        self._feed(node, partial(self._invoke, node, operations, [write for write, _ in writes]))
        return operations

    def _begin(
        self, node: SimNode, write: Write, observed: ObservedValues, on_response: OnResponse
    ) -> ClientWrite:
        now_us = self._scheduler.now_us
        operation = ClientWrite(
            node=node.name,
            key=write.key,
            value=write.value,
            context=write.context,
            before=None if node.is_frozen else self._stored_entry(node.running, write.key),
            invoked_us=now_us,
            condition=None if write.condition is NO_CONDITION else write.condition,
            observed=observed,
        )
        self._history.invoke(operation)
        stored_digest = self._oracle.disks[node.name].row_digests.get(write.key)
        operation.version_before = None if stored_digest is None else format_digest(stored_digest)
        operation.is_excused = now_us < node.excused_until_us or not node.is_started
        operation.is_isolated = self._is_isolated(node)
        self._log(node, f"invoke {operation.number} {write.key!r} context {write.context is not None}")
        self._write_callbacks[operation.number] = on_response
        node.pending[operation.number] = operation
        return operation

    def read(self, node: SimNode, key: Key) -> View:
        """Read a register at a running node that is not frozen."""
        view = read_view(node.running.rows, key, lambda: self.wall_ms(node))
        entry = None if view.entry is None else as_register(view.entry)
        self._history.read_count += 1
        self._log(node, f"read {key!r} {entry is not None}")
        for checker in self._checkers:
            checker.on_read(node.name, key, entry)
        return view

    def wall_ms(self, node: SimNode) -> int:
        return node.running.wall_clock.wall_ms(node.now(self._scheduler.now_us))

    def check(self, node: SimNode, on_checked: OnChecked) -> None:
        """Ask a node that is up whether the cluster has converged, as an operator would."""
        self._request(node, Replica.check_convergence, on_checked)

    def find_copies(
        self, node: SimNode, dot: Dot, goal: AckGoal | None, wait_ms: int, on_copies: OnCopies
    ) -> None:
        """Ask a running node which replicas store the write ``dot``, waiting for ``goal`` if there is one."""
        members: list[MemberStatus] = []

        def begin(replica: Replica, now: Now) -> Ticket:
            members.extend(replica.members(now))
            return replica.find_copies(dot, now, goal=goal, wait_ms=wait_ms)

        def finish(copies: WriteAckReport) -> None:
            if goal is not None and copies.is_goal_reached:
                for checker in self._checkers:
                    checker.on_quorum(goal, members, copies)
            on_copies(copies)

        self._request(node, begin, finish)

    def catch_up_with(
        self,
        node: SimNode,
        goal: AckGoal,
        wait_ms: int,
        on_report: Callable[[ReadQuorumReport], None],
        *,
        keys: tuple[Key, ...] = (),
    ) -> None:
        """Begin the wait that precedes a read with ``copies``."""
        self._request(
            node,
            lambda replica, now: replica.catch_up_with(goal, now, wait_ms=wait_ms, keys=keys),
            on_report,
        )

    def leave(self, node: SimNode, on_left: OnLeft, *, will_return: bool = False) -> None:

        def begin(replica: Replica, now: Now) -> Ticket:
            for checker in self._checkers:
                checker.on_leaving(node.name)
                checker.on_departure(replica.members(now)[0].member, will_return=will_return)
            return replica.leave(now, will_return=will_return)

        self._request(node, begin, lambda left: self._scheduler.after(0, partial(on_left, left)))

    def declare_complete(self, node: SimNode) -> None:
        """Accept what the node has as all the data, so that it may report any other key as absent."""

        def begin(replica: Replica, now: Now) -> Ticket:
            if node.lacks_data:
                node.lacks_data = False
                for checker in self._checkers:
                    checker.on_reporting_absence(node.name, set())
            return replica.declare_complete(now)

        self._request(node, begin, lambda _: None)

    def handle_done(self, node: SimNode, done: Done) -> None:
        on_result = self._result_callbacks.pop((node, done.ticket), None)
        if on_result is not None:
            on_result(done.result)
            return
        assert isinstance(done.result, WriteOutcomes)
        operations = node.tickets.pop(done.ticket)
        for operation, outcome in zip(operations, done.result.per_change, strict=True):
            assert not isinstance(outcome, NoChange), "a write of a register always does something"
            self._complete(node, operation, outcome)

    def _complete(
        self, node: SimNode, operation: ClientWrite, outcome: Written | Rejected | RowError
    ) -> None:
        del node.pending[operation.number]
        match outcome:
            case Written() as written:
                self._history.acknowledge(operation, written, self._scheduler.now_us)
                self._oracle.disks[node.name].acked.add(operation.number)
                self._count_concurrent(operation)
                for checker in self._checkers:
                    checker.on_acked(operation)
            case Rejected() as rejected:
                self._history.reject(operation, rejected, self._scheduler.now_us)
                for checker in self._checkers:
                    checker.on_rejected(operation)
            case error:  # its row could not be read
                raise error
        self._log(node, f"answer {operation.number} {operation.outcome.value}")
        self._reply(operation)

    def change(self, node: SimNode, change: Change, on_changed: OnChanged) -> None:
        """Send an operation on a non-register key. Calls ``on_changed`` unless the node crashes."""
        self._feed(node, partial(self.begin_change, node, change, on_changed))

    def begin_change(
        self, node: SimNode, change: Change, on_changed: OnChanged, replica: Replica, now: Now
    ) -> None:
        """Submit an operation on a non-register key directly to the replica, within ``Cluster.feed``.

        Use this instead of ``change`` to inspect the replica at the very moment of submission.
        """

        def unpack(result: WriteOutcomes) -> None:
            (outcome,) = result.per_change
            if isinstance(outcome, Exception):
                raise outcome
            on_changed(outcome)

        self._result_callbacks[node, replica.write([change], now)] = unpack

    def drop_tickets(self, node: SimNode) -> None:
        """Drop the callbacks of a crashed node, which will reuse ticket numbers after its restart."""
        for owner, ticket in list(self._result_callbacks):
            if owner is node:
                del self._result_callbacks[owner, ticket]

    def abandon(self, operation: ClientWrite) -> None:
        self._history.mark_unknown(operation)
        self._reply(operation)

    def _stored_entry(self, replica: Replica, key: Key) -> Register | None:
        entry = replica.rows.get(key)
        return None if entry is None else as_register(entry)

    def _invoke(
        self, node: SimNode, operations: list[ClientWrite], writes: list[Write], replica: Replica, now: Now
    ) -> None:
        node.tickets[self.submit(replica, operations, writes, now)] = operations

    def _request(
        self, node: SimNode, begin: Callable[[Replica, Now], Ticket], on_result: Callable[[Any], None]
    ) -> None:
        def arrive(replica: Replica, now: Now) -> None:
            self._result_callbacks[node, begin(replica, now)] = on_result

        self._feed(node, arrive)

    def _reply(self, operation: ClientWrite) -> None:
        """Call the client back in a separate event, so that its next request cannot reenter ``feed``."""
        on_response = self._write_callbacks.pop(operation.number)
        self._scheduler.after(0, partial(on_response, operation))

    def _count_concurrent(self, operation: ClientWrite) -> None:
        clock = self._oracle.disks[operation.node].clock
        acked_dots = (other.dot for other in self._history.of_key(operation.key) if other.was_acked)
        if not all(clock.covers(dot) for dot in acked_dots):
            self.concurrent_count += 1
