"""The roster: the machines of a node, and what each of them is called for.

One input leads to one set of effects. So after an input the machines react to each other, in the order of the
roster. A write, its commit and the frames that spread it seldom concern more than a few machines, so after
those the machines are first asked whether they have work.

A deadline moves only when its machine is given something to do. So a machine is asked for it again only after
an input that may have moved it: after most inputs that is every machine, after a client's write hardly any.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import call
from typing import Protocol

from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import PendingBatch


class Machine(Protocol):
    """Whatever has a state of its own has invariants, which the simulator checks."""

    def check_invariants(self) -> None: ...


@dataclass(frozen=True, slots=True)
class Role:
    """A machine, and how it is told what concerns it. What does not concern it is None."""

    machine: Machine
    next_deadline_ms: Callable[[], int | None] | None = None
    """On the monotonic clock; None while nothing is due."""
    handle_timer: Callable[[Now], None] | None = None
    """Do what is due. Called early, late or twice, it is harmless. A machine without it reacts to the time
    as to any other input."""
    has_work: Callable[[], bool] | None = None
    """True if the machine has something to react to."""
    react: Callable[[Now], None] | None = None
    """React to what other machines have found. Without ``has_work`` it is called after every input but
    those of a write that is taken or spread."""
    handle_committed: Callable[[PendingBatch], None] | None = None
    """A batch is durable, and this is what it held."""
    stage: Callable[[], None] | None = None
    """Write the records of the machine again, which may be lost with a commit that failed."""


class ComponentRegistry:
    """All machines of a node, each with its role."""

    def __init__(self, roles: Sequence[Role]) -> None:
        self._roles = roles
        self._timed = [(r.machine, r.next_deadline_ms) for r in roles if r.next_deadline_ms is not None]
        self._reactions = [(role.has_work, role.react) for role in roles if role.react is not None]
        self._work = [role.has_work for role in roles if role.has_work is not None]
        self._deadlines_ms: dict[Machine, int | None] = {}
        """Of those machines that were given nothing to do since they were asked."""

    # -- time

    def handle_timer(self, now: Now) -> None:
        """Let every machine do what is due."""
        for role in self._roles:
            if role.handle_timer is not None:
                role.handle_timer(now)

    def is_due_alone(self, machine: Machine, now_ms: int) -> bool:
        """True if it is known that ``machine`` has something to do by now, and no other one."""
        known = self._deadlines_ms
        due = [other for other, at_ms in known.items() if at_ms is not None and at_ms <= now_ms]
        return len(known) == len(self._timed) and due == [machine]

    def next_deadline_ms(self) -> int | None:
        known = self._deadlines_ms
        if len(known) < len(self._timed):
            for machine, next_deadline_ms in self._timed:
                if machine not in known:
                    known[machine] = next_deadline_ms()
        return min([deadline_ms for deadline_ms in known.values() if deadline_ms is not None], default=None)

    # -- inputs

    def note_input(self, *machines: Machine) -> None:
        """These machines were given something to do, and no other ones."""
        for machine in machines:
            self._deadlines_ms.pop(machine, None)

    def note_any_input(self) -> None:
        """Any machine may have been given something to do."""
        self._deadlines_ms.clear()

    def has_work(self) -> bool:
        """True if a machine has something to react to."""
        return any(map(call, self._work))

    def react(self, now: Now) -> None:
        """Let the machines react to an input, and to each other."""
        self.note_any_input()
        for has_work, react in self._reactions:
            if has_work is None or has_work():
                react(now)

    # -- commits

    def handle_committed(self, staged: PendingBatch) -> None:
        """``staged`` is durable."""
        for role in self._roles:
            if role.handle_committed is not None:
                role.handle_committed(staged)

    def stage(self) -> None:
        """Write the records of all machines again. Those that paused after a failed commit go on."""
        self.note_any_input()
        for role in self._roles:
            if role.stage is not None:
                role.stage()

    def check_invariants(self) -> None:
        for role in self._roles:
            role.machine.check_invariants()
        for machine, next_deadline_ms in self._timed:
            if machine in self._deadlines_ms:
                is_known = self._deadlines_ms[machine] == next_deadline_ms()
                assert is_known, f"{machine} was given something to do, and nobody has asked when"
