"""Numbers that many add to, held against a judge that knows who had seen what."""

from dataclasses import dataclass, field
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.crdt.counter import CounterEntry, Plain, number_of, shown_value
from kvgossip.model.crdt.entry import merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import Moment, added, element_replaced, renewed, replaced
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId
from tests.hypothesis_inputs import examples

NOW_MS = 1_000


@dataclass
class Node:
    writer: int
    entry: Plain | CounterEntry | None = None
    seen: set[int] = field(default_factory=set)
    count: int = 0


@dataclass
class Change:
    op: str
    value: int | str
    stamp: int
    seen: frozenset[int]


class World:
    """Some nodes that write one key and merge now and then."""

    def __init__(self, rng: Random, *, is_field: bool) -> None:
        self.rng, self.is_field = rng, is_field
        self.nodes = [Node(writer) for writer in (1, 2, 3)]
        self.changes: list[Change] = []

    def write(self, node: Node, op: str, value: int | str) -> None:
        shown = shown_value(node.entry, NOW_MS)
        if op == "add" and shown is not None and number_of(shown) is None:
            return
        node.count += self.rng.randint(1, 3)
        stamp = len(self.changes) + 1
        at = Moment(Dot(ReplicaId(node.writer), node.count), stamp, NOW_MS)
        body = None if op == "delete" else Value(str(value).encode())
        if op == "add":
            node.entry = added(node.entry, int(value), 0, at)
        elif self.is_field:
            node.entry = element_replaced(node.entry, body, at)
        else:
            node.entry = replaced(node.entry, body, at)
        node.seen.add(len(self.changes))
        self.changes.append(Change(op, value, stamp, frozenset(node.seen)))

    def meet(self, one: Node, other: Node) -> None:
        if other.entry is not None:
            one.entry = merge_entries(one.entry, other.entry)
            one.seen |= other.seen

    def expected(self) -> str | None:
        resets = [change for change in self.changes if change.op != "add"]
        gone = {i for change in resets for i in change.seen if self.changes[i] is not change}
        adds = [int(c.value) for i, c in enumerate(self.changes) if c.op == "add" and i not in gone]
        if self.is_field:
            resets = [c for i, c in enumerate(self.changes) if c.op == "put" and i not in gone]
        last = max(resets, key=lambda change: change.stamp, default=None)
        base = None if last is None or last.op == "delete" else last.value
        if isinstance(base, str) or not adds:
            return None if base is None else str(base)
        return str((base or 0) + sum(adds))


@pytest.mark.hypothesis
@pytest.mark.parametrize("is_field", [False, True], ids=["key", "field"])
def test_an_add_is_gone_exactly_if_a_put_or_delete_had_seen_it(is_field: bool) -> None:
    for number in range(examples(3_000)):
        rng = Random(number)
        world = World(rng, is_field=is_field)
        for _ in range(rng.randint(1, 25)):
            node = rng.choice(world.nodes)
            if rng.random() < 0.4:
                world.meet(node, rng.choice(world.nodes))
            else:
                op = rng.choice(("add", "add", "add", "put", "delete"))
                world.write(node, op, "text" if op == "put" and rng.random() < 0.2 else rng.randint(-5, 9))
        for _ in range(2):
            for one in world.nodes:
                for other in world.nodes:
                    world.meet(one, other)
        entries = [node.entry for node in world.nodes]
        assert entries[0] == entries[1] == entries[2]
        shown = shown_value(entries[0], NOW_MS)
        found = None if shown is None else shown.body.decode()
        assert found == world.expected(), f"world {number}: {world.changes}"


R1, R2 = ReplicaId(1), ReplicaId(2)


def at(writer: ReplicaId, count: int, ms: int) -> Moment:
    return Moment(Dot(writer, count), stamp_at(ms), ms)


def read(entry: Plain | CounterEntry, ms: int) -> bytes | None:
    shown = shown_value(entry, ms)
    return None if shown is None else shown.body


def test_a_number_ends_with_all_that_others_add() -> None:
    here = added(None, 1, 100, at(R1, 1, 10))
    there = added(None, 5, 0, at(R2, 1, 20))
    merged = merge_entries(here, there)
    assert read(merged, 99) == b"6"
    assert read(merged, 100) is None
    again = added(merged, 1, 0, at(R1, 2, 200))
    assert read(again, 201) == b"1", "what begins anew has not the old sum"
    assert read(again, 10**6) == b"1", "nor the old end"


def test_a_touch_moves_the_end_of_a_number_that_others_add_to() -> None:
    number = LwwRegister(Dot(R1, 1), stamp_at(1), Value(b"5", "", 70))
    here = added(number, 2, 0, at(R1, 2, 20))
    there = renewed(number, 500, at(R2, 1, 30))
    merged = merge_entries(here, there)
    assert merged == merge_entries(there, here)
    assert read(merged, 499) == b"7"
    assert read(merged, 500) is None


def test_a_touch_wins_over_no_write_and_over_what_has_expired() -> None:
    text = LwwRegister(Dot(R1, 1), stamp_at(1), Value(b"ada", "", 70))
    touched = renewed(text, 500, at(R2, 1, 30))
    assert isinstance(touched, LwwRegister)
    deleted = replaced(text, None, at(R1, 2, 20))
    assert read(merge_entries(touched, deleted), 40) is None, "a logout stays"
    assert merge_entries(text.after_expiry(80), touched) == touched
    assert merge_entries(touched.after_expiry(600), touched).value is None
    assert touched.unrenewed() == text


def test_a_number_may_have_white_space_and_a_sign() -> None:
    assert [number_of(Value(body)) for body in (b"5\n", b" -7 ", b"+3", b"007")] == [5, -7, 3, 7]
    bad = (b"", b"5.0", b"1_000", b"0x1", b"five", b"9" * 19, "٣".encode())
    assert all(number_of(Value(body)) is None for body in bad)
