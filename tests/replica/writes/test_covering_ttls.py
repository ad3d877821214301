"""A TTL removes every write that its writer had seen, even if a fast clock stamped it, and no later one."""

from dataclasses import dataclass

import pytest

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key
from kvgossip.replica.reads.view import read_view
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, roots, run
from tests.suites import cases

DAY_MS = 86_400_000
TTL_MS = 2_000
SET, MAP = make_collection_key(Kind.SET, b"s"), make_collection_key(Kind.MAP, b"m")


@dataclass(frozen=True)
class Subject:
    ttl_key: Key
    key: Key
    is_counter: bool
    has_base: bool = False

    def write(self, node: ManualReplica) -> None:
        if self.has_base and self.read(node) is None:
            node.apply(Write(self.key, Value(b"1")))
        else:
            node.apply(Increment(self.key, 1) if self.is_counter else Write(self.key, Value(b"1")))

    def touch(self, node: ManualReplica, ttl_ms: int = TTL_MS) -> None:
        node.apply(Touch(self.ttl_key, ttl_ms and node.now.wall_ms + ttl_ms))

    def read(self, node: ManualReplica) -> int | None:
        value = read_view(node.replica.rows, self.key, lambda: node.now.wall_ms).value
        return None if value is None else int(value.body)


SUBJECTS = {
    "counter": Subject(kv("c"), kv("c"), is_counter=True),
    "integer": Subject(kv("c"), kv("c"), is_counter=True, has_base=True),
    "set": Subject(SET, make_element_key(SET, b"a"), is_counter=False),
    "map": Subject(MAP, make_element_key(MAP, b"a"), is_counter=False),
    "map-counter": Subject(MAP, make_element_key(MAP, b"a"), is_counter=True),
}
pytestmark = pytest.mark.parametrize("subject", SUBJECTS.values(), ids=SUBJECTS)


def after_fast_clock(subject: Subject) -> list[ManualReplica]:
    """Return two nodes with the right time, whose data was written a day ahead."""
    fast = ManualReplica("n1", wall_ms=WALL_MS + DAY_MS)
    subject.write(fast)
    subject.write(fast)
    corrected = ManualReplica("n1", store=fast.store, start=2)
    corrected.write(kv("resets the HLC"), b"")
    nodes = [
        ManualReplica("n1", store=fast.store, start=3),
        ManualReplica("n2", seeds=["n1"], start=4),
    ]
    run(nodes, 3_000)
    return nodes


@cases("writer", [0, 1], quick=2)
def test_each_ttl_removes_the_earlier_writes_and_no_later_one(subject: Subject, writer: int) -> None:
    nodes = after_fast_clock(subject)
    for _ in range(7):
        subject.touch(nodes[writer])
        run(nodes, 300)
        for node in nodes * 6:
            subject.write(node)
        run(nodes, 300)
        assert {subject.read(node) for node in nodes} == {14 if subject.is_counter else 1}
        run(nodes, TTL_MS)
        assert [subject.read(node) for node in nodes] == [None, None]
        for node in nodes:
            subject.write(node)
            run(nodes, 300)
        assert {subject.read(node) for node in nodes} == {2 if subject.is_counter else 1}
    assert len(roots(nodes)) == 1


def test_what_has_expired_stays_away_under_later_ttls(subject: Subject) -> None:
    nodes = after_fast_clock(subject)
    node = nodes[0]
    for _ in range(4):
        subject.touch(node)
        run(nodes, TTL_MS)
        assert subject.read(node) is None
        if subject.key == subject.ttl_key:
            node.apply(Increment(subject.key, 1, node.now.wall_ms + TTL_MS))
        else:
            node.write(make_element_key(subject.ttl_key, b"other"), b"")
            subject.touch(node)
        assert subject.read(node) == (1 if subject.key == subject.ttl_key else None)


@pytest.mark.slow
@pytest.mark.parametrize("later_ttl_ms", [0, 60_000, 2 * DAY_MS])
@pytest.mark.parametrize("is_concurrent", [False, True])
def test_a_later_ttl_replaces_it(subject: Subject, later_ttl_ms: int, is_concurrent: bool) -> None:
    nodes = first, second = after_fast_clock(subject)
    subject.touch(first)
    if not is_concurrent:
        run(nodes, 300)
    for _ in range(2):  # so that this one has the later timestamp
        subject.touch(second, 60_000)
    subject.touch(second, later_ttl_ms)
    run(nodes, 2 * TTL_MS)
    assert {subject.read(node) for node in nodes} == {2 if subject.is_counter else 1}


@pytest.mark.parametrize("needs_scrubber", [False, True])
def test_it_covers_timestamps_of_which_the_node_has_no_record(subject: Subject, needs_scrubber: bool) -> None:
    nodes = after_fast_clock(subject)
    nodes[0].replica.group_commit.hlc.latest_ahead = TIMESTAMP_ZERO
    if needs_scrubber:
        if subject.key != subject.ttl_key:  # the touch finds this element, whose timestamp is right
            nodes[0].write(make_element_key(subject.ttl_key, b"other"), b"")
        nodes[0].replica._components.scrubber.census.restart()
        nodes[0].replica._components.scrubber._next_ms = 0
        run(nodes, 300)
    subject.touch(nodes[0])
    run(nodes, TTL_MS)
    assert subject.read(nodes[0]) is None
