"""Calls the hooks of a node's components, and caches their deadlines.

An input to one component can create work for another. For example, when SWIM declares a peer down, gossip
needs new targets. The replica therefore ends each input by calling the ``react`` hooks, in registration
order. A write, its commit and its gossip frames rarely create such work. For those frequent inputs the
replica skips ``react`` unless a ``has_work`` hook returns True.

Deadlines are cached, because a component's deadline changes only when it receives input. Most inputs
invalidate the whole cache, but a client write invalidates almost nothing.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import filterfalse
from operator import call
from typing import Protocol

from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.pending_batch import PendingBatch


class Component(Protocol):
    """A stateful part of the replica. The simulator checks its invariants."""

    def check_invariants(self) -> None: ...


@dataclass(frozen=True, slots=True)
class ComponentHooks:
    """A component and its event hooks. A hook that the component does not need is None."""

    component: Component
    next_deadline_ms: Callable[[], int | None] | None = None
    handle_timer: Callable[[Now], None] | None = None
    """Runs the work that is due.

    It is safe to call early, late or twice. A component without this hook handles its deadline in ``react``.
    """
    has_work: Callable[[], bool] | None = None
    react: Callable[[Now], None] | None = None
    """Reacts to changes in other components.

    When the replica runs the ``react`` hooks, this one is skipped only if its ``has_work`` returns False.
    """
    handle_committed: Callable[[PendingBatch], None] | None = None
    """Called with each batch that has become durable."""
    stage: Callable[[], None] | None = None
    """Adds the component's metadata records to the next commit again, after a commit has failed."""
    is_writer: bool = False
    """True if the timer or ``react`` may change rows or the HLC, and so must wait for the write lock."""


class ComponentRegistry:
    def __init__(self, all_hooks: Sequence[ComponentHooks]) -> None:
        self._all_hooks = all_hooks
        self._deadlines_ms: dict[Component, int | None] = {}
        """The cached deadlines. A component's entry is removed when it receives input."""
        self._commit_hooks = [hooks.handle_committed for hooks in all_hooks if hooks.handle_committed]
        self._activate(all_hooks)

    # -- the write lock (``write_dispatch.py``)

    def pause_writers(self) -> None:
        self._activate([hooks for hooks in self._all_hooks if not hooks.is_writer])

    def resume_writers(self) -> None:
        self._activate(self._all_hooks)

    def _activate(self, active: Sequence[ComponentHooks]) -> None:
        """Select the components whose timers and ``react`` hooks run."""
        self._active_hooks = active
        self._deadline_hooks = {
            hooks.component: hooks.next_deadline_ms for hooks in active if hooks.next_deadline_ms is not None
        }
        self._earliest_ms: int | None = None
        """The earliest deadline. It is valid while all deadlines are cached."""
        self._react_hooks = [(hooks.has_work, hooks.react) for hooks in active if hooks.react is not None]
        self._work_checks = [hooks.has_work for hooks in active if hooks.has_work is not None]
        self.invalidate_all_deadlines()

    # -- time

    def handle_timer(self, now: Now) -> None:
        for hooks in self._active_hooks:
            if hooks.handle_timer is not None:
                hooks.handle_timer(now)

    def is_only_due(self, component: Component, now_ms: int) -> bool:
        """Return True if all deadlines are cached and only the deadline of ``component`` has passed.

        The replica can then run that component's timer alone, which keeps the frequent gossip timer cheap.
        """
        cached = self._deadlines_ms
        due = [other for other, at_ms in cached.items() if at_ms is not None and at_ms <= now_ms]
        return len(cached) == len(self._deadline_hooks) and due == [component]

    def next_deadline_ms(self) -> int | None:
        cached = self._deadlines_ms
        if len(cached) < len(self._deadline_hooks):
            for component in filterfalse(cached.__contains__, self._deadline_hooks):
                cached[component] = self._deadline_hooks[component]()
            self._earliest_ms = min([at_ms for at_ms in cached.values() if at_ms is not None], default=None)
        return self._earliest_ms

    # -- inputs

    def invalidate_deadlines(self, *components: Component) -> None:
        """Drop the cached deadlines of ``components``, which alone have received input."""
        for component in components:
            self._deadlines_ms.pop(component, None)

    def invalidate_all_deadlines(self) -> None:
        self._deadlines_ms.clear()

    def has_work(self) -> bool:
        return any(map(call, self._work_checks))

    def react(self, now: Now) -> None:
        """Let the components react to an input and to each other."""
        self.invalidate_all_deadlines()
        for has_work, react in self._react_hooks:
            if has_work is None or has_work():
                react(now)

    # -- commits

    def handle_committed(self, committed: PendingBatch) -> None:
        for handle_committed in self._commit_hooks:
            handle_committed(committed)

    def stage(self) -> None:
        """Add all metadata records to the next commit again, after a commit has failed.

        A component that stopped itself at the failure, such as GC, takes this as the signal to continue.
        """
        self.invalidate_all_deadlines()
        for hooks in self._all_hooks:
            if hooks.stage is not None:
                hooks.stage()

    def check_invariants(self) -> None:
        for hooks in self._active_hooks:  # a paused component has yet to react to the last commit
            hooks.component.check_invariants()
        for component, next_deadline_ms in self._deadline_hooks.items():
            if component in self._deadlines_ms:
                is_current = self._deadlines_ms[component] == next_deadline_ms()
                assert is_current, f"the cached deadline of {component} is stale"
