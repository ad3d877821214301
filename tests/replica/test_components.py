"""The component registry calls every hook that a component has, and does not poll idle components."""

from collections.abc import Callable
from unittest.mock import patch

import pytest

from kvgossip.replica.component import Component, ComponentRegistry
from kvgossip.replica.interface.effects import Now
from tests.replica.manual_replica import ManualReplica, kv


def components_with(node: ManualReplica, method: str) -> list[object]:
    """Return all objects reachable from ``Components`` that have ``method``, including nested ones."""
    found: dict[int, object] = {}

    def visit(component: object) -> None:
        is_core = type(component).__module__.startswith("kvgossip.replica")
        if is_core and id(component) not in found and not isinstance(component, ComponentRegistry):
            found[id(component)] = component
            for child in getattr(component, "__dict__", {}).values():
                visit(child)

    visit(node.replica._components)
    return [component for component in found.values() if method in vars(type(component))]


CALLS: dict[str, Callable[[ManualReplica], object]] = {
    "next_deadline_ms": lambda node: node.replica.next_deadline_ms(),
    "handle_timer": lambda node: node.replica.handle_timer(node.now),
    "react": lambda node: node.replica._registry.react(node.now),
    "handle_committed": lambda node: node.write(kv("a"), b"1"),
    "check_invariants": lambda node: node.replica.check_invariants(),
    "stage": lambda node: node.replica._registry.stage(),
}


@pytest.mark.parametrize("name", CALLS)
def test_every_component_hook_is_called(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new component that is missing from the registry is named in this test's failure."""
    node = ManualReplica()
    components = components_with(node, name)
    called: set[int] = set()
    for kind in {type(component) for component in components}:
        method = getattr(kind, name)

        def spy(self: object, *args: object, method: Callable = method, **keywords: object) -> object:
            called.add(id(self))
            return method(self, *args, **keywords)

        monkeypatch.setattr(kind, name, spy)
    if name == "react":
        for kind in {type(component) for component in components_with(node, "has_work")}:
            if issubclass(kind, Component):
                monkeypatch.setattr(kind, "has_work", lambda _: True)
    registry = node.replica._registry
    registry.__init__(registry._components)  # so that it finds the spies
    CALLS[name](node)
    assert [type(component).__name__ for component in components if id(component) not in called] == []
    assert components


class FakeComponent(Component):
    """A component that counts how often its deadline is polled."""

    def __init__(self, deadline_ms: int | None = None, *, has_work: bool = False) -> None:
        self.deadline_ms = deadline_ms
        self._has_work = has_work
        self.poll_count = 0
        self.handled: list[Now] = []

    def next_deadline_ms(self) -> int | None:
        self.poll_count += 1
        return self.deadline_ms

    def has_work(self) -> bool:
        return self._has_work

    def handle_timer(self, now: Now) -> None:
        self.handled.append(now)

    react = handle_timer


def test_registry_returns_the_earliest_deadline() -> None:
    early, late, idle = FakeComponent(5), FakeComponent(9), FakeComponent(None)
    assert ComponentRegistry([late, early, idle]).next_deadline_ms() == 5
    assert ComponentRegistry([idle]).next_deadline_ms() is None


def test_deadline_is_polled_again_only_after_an_input() -> None:
    first, second = FakeComponent(5), FakeComponent(9)
    registry = ComponentRegistry([first, second])
    registry.next_deadline_ms()
    first.deadline_ms = 20
    registry.invalidate_deadlines(first)
    assert registry.next_deadline_ms() == 9
    assert (first.poll_count, second.poll_count) == (2, 1)
    registry.invalidate_all_deadlines()
    registry.next_deadline_ms()
    assert (first.poll_count, second.poll_count) == (3, 2)
    registry.handle_timer(Now(9, 9))
    assert first.handled == second.handled == [Now(9, 9)]


def test_earliest_deadline_is_not_recomputed_without_an_input() -> None:
    registry = ComponentRegistry([FakeComponent(5), FakeComponent(9)])
    assert registry.next_deadline_ms() == 5
    with patch("kvgossip.replica.component.min", create=True) as minimum:
        assert registry.next_deadline_ms() == 5
    assert minimum.call_count == 0


def test_stale_cached_deadline_violates_an_invariant() -> None:
    component = FakeComponent(5)
    registry = ComponentRegistry([component])
    registry.next_deadline_ms()
    registry.check_invariants()
    component.deadline_ms = 3
    with pytest.raises(AssertionError, match=r"deadline .* stale"):
        registry.check_invariants()


def test_restaging_after_a_failed_commit_invalidates_all_deadlines() -> None:
    paused = FakeComponent(None)
    registry = ComponentRegistry([paused])
    assert registry.next_deadline_ms() is None
    paused.deadline_ms = 5
    registry.stage()
    assert registry.next_deadline_ms() == 5


def test_only_components_with_work_react() -> None:
    idle, busy = FakeComponent(), FakeComponent(has_work=True)
    assert not ComponentRegistry([idle]).has_work()
    registry = ComponentRegistry([idle, busy])
    assert registry.has_work()
    registry.react(Now(1, 1))
    assert (idle.handled, busy.handled) == ([], [Now(1, 1)])


def test_write_keeps_the_cached_deadlines_of_idle_components() -> None:
    node = ManualReplica()
    node.write(kv("a"), b"1")
    node.replica.next_deadline_ms()
    cached = node.replica._components.registry._deadlines_ms
    count = len(cached)
    node.put(kv("b"), b"2")
    assert len(cached) == count
    node.commit()
    assert len(cached) == count - 1, "only the disseminator has new work"
    node.replica.check_invariants()
