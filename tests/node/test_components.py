"""The machines of a replica: none is left out of what concerns it, and idle ones are not asked."""

from collections.abc import Callable

import pytest

from kvgossip.node.component_registry import ComponentRegistry, Role
from kvgossip.node.interface.effects import Now
from tests.node.manual_replica import Hand, kv


def machines_of(hand: Hand, method: str) -> list[object]:
    """All objects below ``Components`` that have a certain method, also those that only their owner knows."""
    found: dict[int, object] = {}

    def look(part: object) -> None:
        is_ours = type(part).__module__.startswith(("kvgossip.node", "kvgossip.protocol"))
        if is_ours and id(part) not in found and not isinstance(part, ComponentRegistry):
            found[id(part)] = part
            for kept in getattr(part, "__dict__", {}).values():
                look(kept)

    look(hand.replica._machines)
    return [part for part in found.values() if hasattr(type(part), method)]


CALLS: dict[str, Callable[[Hand], object]] = {
    "next_deadline_ms": lambda hand: hand.replica.next_deadline_ms(),
    "handle_timer": lambda hand: hand.replica.handle_timer(hand.now),
    "look": lambda hand: hand.replica._react(hand.now),
    "handle_committed": lambda hand: hand.write(kv("a"), b"1"),
    "check_invariants": lambda hand: hand.replica.check_invariants(),
    "stage": lambda hand: hand.replica._roster.stage(),
}


@pytest.mark.parametrize("name", CALLS)
def test_every_machine_is_called_for_what_it_can(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever adds a machine, and forgets it in the roster, reads its name here."""
    hand = Hand()
    machines = machines_of(hand, name)
    called: set[int] = set()
    for kind in {type(machine) for machine in machines}:
        method = getattr(kind, name)

        def note(self: object, *args: object, method: Callable = method) -> object:  # type: ignore[type-arg]
            called.add(id(self))
            return method(self, *args)

        monkeypatch.setattr(kind, name, note)
    hand.replica._machines.roster = hand.replica._roster = hand.replica._machines._make_roster()
    CALLS[name](hand)
    assert [type(machine).__name__ for machine in machines if id(machine) not in called] == []
    assert machines


def test_every_machine_that_reacts_is_in_the_roster() -> None:
    hand = Hand()
    reactions = [role.react for role in hand.replica._roster._roles]
    reacting = machines_of(hand, "react")
    assert {type(part).__name__ for part in reacting} == {
        "TombstoneCollector",
        "GcCoordinator",
        "MemberReactions",
        "Cleanup",
    }
    assert all(part.react in reactions for part in reacting)


class Clockwork:
    """A machine that counts how often it is asked."""

    def __init__(self, deadline_ms: int | None = None, *, has_work: bool = False) -> None:
        self.deadline_ms = deadline_ms
        self.has_work = has_work
        self.asked_count = 0
        self.handled: list[Now] = []

    def role(self) -> Role:
        return Role(
            self,
            self.next_deadline_ms,
            self.handled.append,
            has_work=lambda: self.has_work,
            react=self.handled.append,
        )

    def next_deadline_ms(self) -> int | None:
        self.asked_count += 1
        return self.deadline_ms

    def check_invariants(self) -> None:
        pass


def test_the_earliest_deadline_counts() -> None:
    early, late, idle = Clockwork(5), Clockwork(9), Clockwork(None)
    assert ComponentRegistry([machine.role() for machine in (late, early, idle)]).next_deadline_ms() == 5
    assert ComponentRegistry([idle.role()]).next_deadline_ms() is None


def test_a_machine_is_asked_again_only_after_an_input() -> None:
    one, two = Clockwork(5), Clockwork(9)
    roster = ComponentRegistry([one.role(), two.role()])
    roster.next_deadline_ms()
    one.deadline_ms = 20
    roster.note_input(one)
    assert roster.next_deadline_ms() == 9
    assert (one.asked_count, two.asked_count) == (2, 1)
    roster.note_any_input()
    roster.next_deadline_ms()
    assert (one.asked_count, two.asked_count) == (3, 2)
    roster.handle_timer(Now(9, 9))
    assert one.handled == two.handled == [Now(9, 9)]


def test_a_deadline_that_moves_unnoticed_is_found() -> None:
    machine = Clockwork(5)
    roster = ComponentRegistry([machine.role()])
    roster.next_deadline_ms()
    roster.check_invariants()
    machine.deadline_ms = 3
    with pytest.raises(AssertionError, match="was given something to do"):
        roster.check_invariants()


def test_machines_are_asked_again_when_they_go_on_after_a_failed_commit() -> None:
    paused = Clockwork(None)
    roster = ComponentRegistry([paused.role()])
    assert roster.next_deadline_ms() is None
    paused.deadline_ms = 5
    roster.stage()
    assert roster.next_deadline_ms() == 5


def test_only_machines_with_work_react() -> None:
    idle, busy = Clockwork(), Clockwork(has_work=True)
    assert not ComponentRegistry([idle.role()]).has_work()
    roster = ComponentRegistry([idle.role(), busy.role()])
    assert roster.has_work()
    roster.react(Now(1, 1))
    assert (idle.handled, busy.handled) == ([], [Now(1, 1)])


def test_a_write_leaves_the_deadlines_of_idle_machines_alone() -> None:
    hand = Hand()
    hand.write(kv("a"), b"1")
    hand.replica.next_deadline_ms()
    known = hand.replica._machines.roster._deadlines_ms
    count = len(known)
    hand.put(kv("b"), b"2")
    assert len(known) == count
    hand.commit()
    assert len(known) == count - 1, "its news is to be spread"
    hand.replica.check_invariants()
