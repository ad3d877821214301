"""The counter CRDT, checked against an oracle that tracks which writes each node has observed."""

from dataclasses import dataclass, field
from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.entry import merge_entries, visible_value
from kvgossip.model.crdt.increment import increment_counter
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import WriteEvent, touch_entry, write_element, write_lww
from kvgossip.model.crdt.value import Value, parse_integer
from kvgossip.model.ids import ReplicaId
from tests.hypothesis_inputs import examples

NOW_MS = 1_000


@dataclass
class Node:
    writer: int
    entry: Register | CounterEntry | None = None
    seen: set[int] = field(default_factory=set)
    count: int = 0


@dataclass
class Change:
    op: str
    value: int | str
    timestamp: int
    seen: frozenset[int]


class World:
    """Three nodes that write to one key and merge at random."""

    def __init__(self, rng: Random, *, is_field: bool) -> None:
        self.rng, self.is_field = rng, is_field
        self.nodes = [Node(writer) for writer in (1, 2, 3)]
        self.changes: list[Change] = []

    def write(self, node: Node, op: str, value: int | str) -> None:
        visible = visible_value(node.entry, NOW_MS)
        if op == "add" and visible is not None and parse_integer(visible) is None:
            return
        node.count += self.rng.randint(1, 3)
        timestamp = len(self.changes) + 1
        event = WriteEvent(Dot(ReplicaId(node.writer), node.count), timestamp, NOW_MS)
        body = None if op == "delete" else Value(str(value).encode())
        if op == "add":
            node.entry = increment_counter(node.entry, int(value), 0, event)
        elif self.is_field:
            node.entry = write_element(node.entry, body, event)
        else:
            node.entry = write_lww(node.entry, body, event)
        node.seen.add(len(self.changes))
        self.changes.append(Change(op, value, timestamp, frozenset(node.seen)))

    def merge_into(self, target: Node, source: Node) -> None:
        if source.entry is not None:
            target.entry = merge_entries(target.entry, source.entry)
            target.seen |= source.seen

    def expected(self) -> str | None:
        resets = [change for change in self.changes if change.op != "add"]
        observed = {i for change in resets for i in change.seen if self.changes[i] is not change}
        adds = [int(c.value) for i, c in enumerate(self.changes) if c.op == "add" and i not in observed]
        if self.is_field:
            resets = [c for i, c in enumerate(self.changes) if c.op == "put" and i not in observed]
        last = max(resets, key=lambda change: change.timestamp, default=None)
        base = None if last is None or last.op == "delete" else last.value
        if isinstance(base, str) or not adds:
            return None if base is None else str(base)
        return str((base or 0) + sum(adds))


@pytest.mark.hypothesis
@pytest.mark.parametrize("is_field", [False, True], ids=["key", "field"])
def test_increment_is_removed_only_by_a_put_or_delete_that_observed_it(is_field: bool) -> None:
    for seed in range(examples(3_000)):
        rng = Random(seed)
        world = World(rng, is_field=is_field)
        for _ in range(rng.randint(1, 25)):
            node = rng.choice(world.nodes)
            if rng.random() < 0.4:
                world.merge_into(node, rng.choice(world.nodes))
            else:
                op = rng.choice(("add", "add", "add", "put", "delete"))
                world.write(node, op, "text" if op == "put" and rng.random() < 0.2 else rng.randint(-5, 9))
        for _ in range(2):
            for target in world.nodes:
                for source in world.nodes:
                    world.merge_into(target, source)
        entries = [node.entry for node in world.nodes]
        assert entries[0] == entries[1] == entries[2]
        visible = visible_value(entries[0], NOW_MS)
        actual = None if visible is None else visible.body.decode()
        assert actual == world.expected(), f"world {seed}: {world.changes}"


R1, R2 = ReplicaId(1), ReplicaId(2)


def write_at(writer: ReplicaId, count: int, ms: int) -> WriteEvent:
    return WriteEvent(Dot(writer, count), timestamp_at(ms), ms)


def read(entry: Register | CounterEntry, ms: int) -> bytes | None:
    visible = visible_value(entry, ms)
    return None if visible is None else visible.body


def test_expiry_also_removes_concurrent_increments() -> None:
    local = increment_counter(None, 1, 100, write_at(R1, 1, 10))
    remote = increment_counter(None, 5, 0, write_at(R2, 1, 20))
    merged = merge_entries(local, remote)
    assert read(merged, 99) == b"6"
    assert read(merged, 100) is None
    recreated = increment_counter(merged, 1, 0, write_at(R1, 2, 200))
    assert read(recreated, 201) == b"1", "a recreated counter does not keep the old sum"
    assert read(recreated, 10**6) == b"1", "nor the old expiry"


def test_touch_extends_the_ttl_of_concurrent_increments() -> None:
    register = LwwRegister(Dot(R1, 1), timestamp_at(1), Value(b"5", "", 70))
    local = increment_counter(register, 2, 0, write_at(R1, 2, 20))
    remote = touch_entry(register, 500, write_at(R2, 1, 30))
    merged = merge_entries(local, remote)
    assert merged == merge_entries(remote, local)
    assert read(merged, 499) == b"7"
    assert read(merged, 500) is None


def test_touch_loses_to_a_delete_but_wins_over_an_expired_copy() -> None:
    text = LwwRegister(Dot(R1, 1), timestamp_at(1), Value(b"ada", "", 70))
    touched = touch_entry(text, 500, write_at(R2, 1, 30))
    assert isinstance(touched, LwwRegister)
    deleted = write_lww(text, None, write_at(R1, 2, 20))
    assert read(merge_entries(touched, deleted), 40) is None, "a logout stays"
    assert merge_entries(text.after_expiry(80), touched) == touched
    assert merge_entries(touched.after_expiry(600), touched).value is None
    assert touched.without_touch() == text


def test_integer_may_have_whitespace_and_a_sign() -> None:
    assert [parse_integer(Value(body)) for body in (b"5\n", b" -7 ", b"+3", b"007")] == [5, -7, 3, 7]
    bad = (b"", b"5.0", b"1_000", b"0x1", b"five", b"9" * 19, "٣".encode())
    assert all(parse_integer(Value(body)) is None for body in bad)
