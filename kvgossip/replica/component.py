"""The interface that a replica's components share, and the registry that calls their hooks.

An input to one component can create work for another. For example, when SWIM declares a peer down, gossip
needs new targets. The replica therefore ends each input by calling the ``react`` hooks, in registration
order. A write, its commit and its gossip frames rarely create such work. For those frequent inputs the
replica skips ``react`` unless a ``has_work`` hook returns True.

Deadlines are cached, because a component's deadline changes only when it receives input. Most inputs
invalidate the whole cache, but a client write invalidates almost nothing.
"""

from collections.abc import Iterable, Sequence
from itertools import filterfalse
from operator import call
from typing import ClassVar

from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.pending_batch import PendingBatch


class Component:
    """A stateful part of the replica. It overrides the hooks that it needs, and only those are called."""

    is_writer: ClassVar[bool] = False
    """True if the timer or ``react`` may change rows or the HLC, and so must wait for the write lock."""

    def next_deadline_ms(self) -> int | None:
        return None

    def handle_timer(self, now: Now) -> None:
        """Run the work that is due. It is safe to call this early, late or twice.

        A component without this hook handles its deadline in ``react``.
        """

    def has_work(self) -> bool:
        """Return True if ``react`` has something to do. Without this hook, ``react`` is never skipped."""
        return False

    def react(self, now: Now) -> None:
        """React to changes in other components."""

    def handle_committed(self, committed: PendingBatch) -> None:
        """Handle a batch that has become durable."""

    def stage(self) -> None:
        """Add the component's metadata records to the next commit. A failed commit has them added again."""

    def check_invariants(self) -> None:
        """Raise ``AssertionError`` if the state is inconsistent. The simulator calls this."""


def _having(hook: str, components: Iterable[Component]) -> list[Component]:
    return [each for each in components if getattr(type(each), hook) is not getattr(Component, hook)]


class ComponentRegistry:
    def __init__(self, components: Sequence[Component]) -> None:
        """Each hook is called in the order of ``components``."""
        self._components = components
        self._deadlines_ms: dict[Component, int | None] = {}
        """The cached deadlines. A component's entry is removed when it receives input."""
        self._commit_hooks = [each.handle_committed for each in _having("handle_committed", components)]
        self._activate(components)

    # -- the write lock (``write_dispatch.py``)

    def pause_writers(self) -> None:
        self._activate([each for each in self._components if not each.is_writer])

    def resume_writers(self) -> None:
        self._activate(self._components)

    def _activate(self, active: Sequence[Component]) -> None:
        """Select the components whose timers and ``react`` hooks run."""
        self._active = active
        self._timer_hooks = [each.handle_timer for each in _having("handle_timer", active)]
        self._deadline_hooks = {each: each.next_deadline_ms for each in _having("next_deadline_ms", active)}
        self._earliest_ms: int | None = None
        """The earliest deadline. It is valid while all deadlines are cached."""
        work_checks = {each: each.has_work for each in _having("has_work", active)}
        self._react_hooks = [(work_checks.get(each), each.react) for each in _having("react", active)]
        self._work_checks = list(work_checks.values())
        self.invalidate_all_deadlines()

    # -- time

    def handle_timer(self, now: Now) -> None:
        for handle_timer in self._timer_hooks:
            handle_timer(now)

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
        for component in self._components:
            component.stage()

    def check_invariants(self) -> None:
        for component in self._active:  # a paused component has yet to react to the last commit
            component.check_invariants()
        for component, next_deadline_ms in self._deadline_hooks.items():
            if component in self._deadlines_ms:
                is_current = self._deadlines_ms[component] == next_deadline_ms()
                assert is_current, f"the cached deadline of {component} is stale"
