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


class Component(Protocol):
    """Whatever has a state of its own has invariants, which the simulator checks."""

    def check_invariants(self) -> None: ...


@dataclass(frozen=True, slots=True)
class ComponentHooks:
    """A machine, and how it is told what concerns it. What does not concern it is None."""

    component: Component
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

    def __init__(self, all_hooks: Sequence[ComponentHooks]) -> None:
        self._all_hooks = all_hooks
        self._deadline_hooks = [
            (r.component, r.next_deadline_ms) for r in all_hooks if r.next_deadline_ms is not None
        ]
        self._react_hooks = [(hooks.has_work, hooks.react) for hooks in all_hooks if hooks.react is not None]
        self._work_checks = [hooks.has_work for hooks in all_hooks if hooks.has_work is not None]
        self._deadlines_ms: dict[Component, int | None] = {}
        """Of those machines that were given nothing to do since they were asked."""

    # -- time

    def handle_timer(self, now: Now) -> None:
        """Let every machine do what is due."""
        for hooks in self._all_hooks:
            if hooks.handle_timer is not None:
                hooks.handle_timer(now)

    def is_only_due(self, component: Component, now_ms: int) -> bool:
        """True if it is known that ``machine`` has something to do by now, and no other one."""
        cached = self._deadlines_ms
        due = [other for other, at_ms in cached.items() if at_ms is not None and at_ms <= now_ms]
        return len(cached) == len(self._deadline_hooks) and due == [component]

    def next_deadline_ms(self) -> int | None:
        cached = self._deadlines_ms
        if len(cached) < len(self._deadline_hooks):
            for component, next_deadline_ms in self._deadline_hooks:
                if component not in cached:
                    cached[component] = next_deadline_ms()
        return min([deadline_ms for deadline_ms in cached.values() if deadline_ms is not None], default=None)

    # -- inputs

    def invalidate_deadlines(self, *components: Component) -> None:
        """These machines were given something to do, and no other ones."""
        for component in components:
            self._deadlines_ms.pop(component, None)

    def invalidate_all_deadlines(self) -> None:
        """Any machine may have been given something to do."""
        self._deadlines_ms.clear()

    def has_work(self) -> bool:
        """True if a machine has something to react to."""
        return any(map(call, self._work_checks))

    def react(self, now: Now) -> None:
        """Let the machines react to an input, and to each other."""
        self.invalidate_all_deadlines()
        for has_work, react in self._react_hooks:
            if has_work is None or has_work():
                react(now)

    # -- commits

    def handle_committed(self, committed: PendingBatch) -> None:
        """``staged`` is durable."""
        for hooks in self._all_hooks:
            if hooks.handle_committed is not None:
                hooks.handle_committed(committed)

    def stage(self) -> None:
        """Write the records of all machines again. Those that paused after a failed commit go on."""
        self.invalidate_all_deadlines()
        for hooks in self._all_hooks:
            if hooks.stage is not None:
                hooks.stage()

    def check_invariants(self) -> None:
        for hooks in self._all_hooks:
            hooks.component.check_invariants()
        for component, next_deadline_ms in self._deadline_hooks:
            if component in self._deadlines_ms:
                is_current = self._deadlines_ms[component] == next_deadline_ms()
                assert is_current, f"{component} was given something to do, and nobody has asked when"
