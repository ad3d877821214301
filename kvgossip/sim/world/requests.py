"""Requests of clients: each write becomes an operation of the history, and the checkers judge each answer."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import format_digest
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Done, Now
from kvgossip.node.interface.results import Left, Outcomes, Refused, Ticket, Unneeded, Written
from kvgossip.node.interface.status import Checked, Copies
from kvgossip.node.read_path.view import View, read_view
from kvgossip.node.replica import Replica
from kvgossip.node.replication.write_acks import Goal
from kvgossip.node.write_path.committed_rows import RowError
from kvgossip.node.write_path.operations import NO_CONDITION, Change, Condition, Write
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.connections import Feed, Note
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.history import History, Operation, Shown
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.registers import Register, as_register
from kvgossip.sim.world.scheduler import Scheduler

OnAnswer = Callable[[Operation], None]
OnChecked = Callable[[Checked], None]
OnCopies = Callable[[Copies], None]
OnLeft = Callable[[Left], None]
Submit = Callable[[Replica, Sequence[Operation], Sequence[Write], Now], Ticket]
OnChanged = Callable[[Written | Unneeded | Refused], None]


class Requests:
    """The client side of a cluster."""

    def __init__(
        self,
        scheduler: Scheduler,
        history: History,
        ledger: Ledger,
        checkers: list[Checker],
        *,
        feed: Feed,
        note: Note,
        is_alone: Callable[[SimNode], bool],
    ) -> None:
        self.concurrent_count = 0
        """Acknowledged writes whose node had not seen some other acknowledged write of the key."""
        self.submit: Submit = lambda replica, operations, writes, now: replica.write(writes, now)
        """Passes the writes of some operations to a replica. A client may wrap this, to observe them."""
        self._scheduler = scheduler
        self._history = history
        self._ledger = ledger
        self._checkers = checkers
        self._feed = feed
        self._note = note
        self._is_alone = is_alone
        self._answers: dict[int, OnAnswer] = {}
        self._waiting: dict[tuple[SimNode, Ticket], Callable[[Any], None]] = {}
        """Who gets the result of each request that is no operation of the history."""

    def write(
        self,
        node: SimNode,
        key: Key,
        value: Value | None,
        context: VersionVector | None,
        on_answer: OnAnswer,
        *,
        condition: Condition | None = None,
        shown: Shown = frozenset(),
    ) -> Operation:
        """Send a running node a put, or a delete if ``value`` is None. ``on_answer`` is called once."""
        write = Write(key, value, context, condition or NO_CONDITION)
        return self.write_together(node, [(write, shown)], on_answer)[0]

    def write_together(
        self, node: SimNode, asked: Sequence[tuple[Write, Shown]], on_answer: OnAnswer
    ) -> list[Operation]:
        """Send several writes in one request. ``on_answer`` is called once for each."""
        operations = [self._begin(node, write, shown, on_answer) for write, shown in asked]
        self._feed(node, partial(self._invoke, node, operations, [write for write, _ in asked]))
        return operations

    def _begin(self, node: SimNode, write: Write, shown: Shown, on_answer: OnAnswer) -> Operation:
        now_us = self._scheduler.now_us
        operation = Operation(
            node=node.name,
            key=write.key,
            value=write.value,
            context=write.context,
            before=None if node.is_frozen else self._held(node.running, write.key),
            invoked_us=now_us,
            condition=None if write.condition is NO_CONDITION else write.condition,
            shown=shown,
        )
        self._history.invoke(operation)
        held = self._ledger.disks[node.name].row_digests.get(write.key)
        operation.version_before = None if held is None else format_digest(held)
        operation.is_excused = now_us < node.excused_until_us or not node.is_started
        operation.is_alone = self._is_alone(node)
        self._note(node, f"invoke {operation.number} {write.key!r} context {write.context is not None}")
        self._answers[operation.number] = on_answer
        node.asked[operation.number] = operation
        return operation

    def read(self, node: SimNode, key: Key) -> View:
        """Read a register at a running node that is not frozen."""
        view = read_view(node.running, key, lambda: self.wall_ms(node))
        entry = None if view.entry is None else as_register(view.entry)
        self._history.read_count += 1
        self._note(node, f"read {key!r} {entry is not None}")
        for checker in self._checkers:
            checker.on_read(node.name, key, entry)
        return view

    def wall_ms(self, node: SimNode) -> int:
        """The wall time that a node uses: its clock, corrected."""
        return node.running.wall_ms(node.now(self._scheduler.now_us))

    def check(self, node: SimNode, on_checked: OnChecked) -> None:
        """Ask a node that is up whether the cluster has converged, as an operator would."""
        self._ask(node, Replica.check, on_checked)

    def find_copies(
        self, node: SimNode, dot: Dot, goal: Goal | None, wait_ms: int, on_copies: OnCopies
    ) -> None:
        """Ask a node that is up who has a write."""
        self._ask(node, lambda asked, now: asked.find_copies(dot, now, goal=goal, wait_ms=wait_ms), on_copies)

    def leave(self, node: SimNode, on_left: OnLeft) -> None:
        """Ask a node that is up to leave the cluster."""

        def begin(replica: Replica, now: Now) -> Ticket:
            for checker in self._checkers:
                checker.on_leaving(node.name)
            return replica.leave(now)

        self._ask(node, begin, lambda left: self._scheduler.after(0, partial(on_left, left)))

    def answer(self, node: SimNode, done: Done) -> None:
        """Handle an answer of a node."""
        on_result = self._waiting.pop((node, done.ticket), None)
        if on_result is not None:
            on_result(done.result)
            return
        assert isinstance(done.result, Outcomes)
        operations = node.tickets.pop(done.ticket)
        for operation, outcome in zip(operations, done.result.of_each, strict=True):
            assert not isinstance(outcome, Unneeded), "a write of a register always does something"
            self._end(node, operation, outcome)

    def _end(self, node: SimNode, operation: Operation, outcome: Written | Refused | RowError) -> None:
        del node.asked[operation.number]
        match outcome:
            case Written() as written:
                self._history.acknowledge(operation, written, self._scheduler.now_us)
                self._ledger.disks[node.name].acked.add(operation.number)
                self._count_concurrent(operation)
                for checker in self._checkers:
                    checker.on_acked(operation)
            case Refused() as refused:
                self._history.refuse(operation, refused, self._scheduler.now_us)
                for checker in self._checkers:
                    checker.on_refused(operation)
            case error:  # its row could not be read
                raise error
        self._note(node, f"answer {operation.number} {operation.outcome.value}")
        self._reply(operation)

    def change(self, node: SimNode, change: Change, on_changed: OnChanged) -> None:
        """Send a running node a change of a key that is no register. ``on_changed`` is called unless the node
        dies."""
        self._feed(node, partial(self.begin_change, node, change, on_changed))

    def begin_change(
        self, node: SimNode, change: Change, on_changed: OnChanged, replica: Replica, now: Now
    ) -> None:
        """The same, once the request has arrived."""

        def unpack(result: Outcomes) -> None:
            (outcome,) = result.of_each
            if isinstance(outcome, Exception):
                raise outcome
            on_changed(outcome)

        self._waiting[node, replica.write([change], now)] = unpack

    def forget_tickets(self, node: SimNode) -> None:
        """The node has died, and its next start numbers its answers anew."""
        for ticket in [name for name in self._waiting if name[0] is node]:
            del self._waiting[ticket]

    def lose(self, operation: Operation) -> None:
        """End an operation whose node died before it answered."""
        self._history.lose(operation)
        self._reply(operation)

    def _held(self, replica: Replica, key: Key) -> Register | None:
        entry = replica.get(key)
        return None if entry is None else as_register(entry)

    def _invoke(
        self, node: SimNode, operations: list[Operation], writes: list[Write], replica: Replica, now: Now
    ) -> None:
        node.tickets[self.submit(replica, operations, writes, now)] = operations

    def _ask(
        self, node: SimNode, begin: Callable[[Replica, Now], Ticket], on_result: Callable[[Any], None]
    ) -> None:
        def arrive(replica: Replica, now: Now) -> None:
            self._waiting[node, begin(replica, now)] = on_result

        self._feed(node, arrive)

    def _reply(self, operation: Operation) -> None:
        on_answer = self._answers.pop(operation.number)
        self._scheduler.after(0, partial(on_answer, operation))

    def _count_concurrent(self, operation: Operation) -> None:
        clock = self._ledger.disks[operation.node].clock
        self.concurrent_count += any(
            other.written is not None and not clock.covers(other.dot)
            for other in self._history.of_key(operation.key)
        )
