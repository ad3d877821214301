"""An index lists exactly the elements that a reader would find by decoding every row."""

from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.database_names import RESERVED_PREFIX
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.ids import Kind, element_bounds, make_key
from kvgossip.model.tokens.session_token import INTERVALS_MAX, Session
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.reads.view import view_of
from kvgossip.replica.write_dispatch import SEARCHED_ROWS_MAX, is_prefix_in_use
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.store import element_index
from kvgossip.store.element_index import ElementIndexes
from kvgossip.store.interface import RowChange, StoredRow
from tests.suites import cases

MAP = make_key(Kind.MAP, b"m")
START, END = element_bounds(MAP)


class Rows(dict):
    """Encoded rows by key, as a store or as the staged rows of a transaction."""

    digest_seed = 0

    def between(self, start, end, count_max):
        return {key: self[key] for key in sorted(key for key in self if start <= key < end)[:count_max]}

    def scan(self, start, end, *, rows_max, **_):
        return [StoredRow(*row) for row in sorted(self.items()) if row[1] and start <= row[0] < end][
            :rows_max
        ]


def element(counter, *values):
    """Encode concurrent writes, by one writer for each value."""
    siblings = [
        Sibling(Dot(writer, counter), timestamp_at(counter), value) for writer, value in enumerate(values, 1)
    ]
    vector = VersionVector({sibling.dot.writer: ((1, counter),) for sibling in siblings})
    return encode_entry(MvRegister(vector, tuple(siblings)))


def random_row(rng, now_ms):
    if rng.random() < 0.02:
        expiry = Expiry(Dot(1, now_ms), timestamp_at(now_ms), now_ms + 20, TIMESTAMP_ZERO)
        return MAP, encode_entry(CollectionExpiry(expiry))
    values = [Value(body, "", rng.choice([0, now_ms + rng.randint(1, 20)])) for body in (b"a", b"b")]
    versions = [None, element(now_ms, None), element(now_ms, values[0]), element(now_ms, *values)]
    return START + b"%d" % rng.randrange(20), rng.choice(versions)


@cases("seed", range(3), quick=1, ci=2)
def test_an_index_follows_commits_rollbacks_and_expiry(seed, monkeypatch):
    monkeypatch.setattr(element_index, "PAGE_ROWS", 6)
    rng, store = Random(seed), Rows()
    indexes = ElementIndexes(store)
    complete_count = 0
    for now_ms in range(100, 600):
        key, data = random_row(rng, now_ms)
        store[key] = data
        indexes.handle_committed([RowChange(key, 0, None, data, None)])
        staged = Rows(random_row(rng, now_ms) for _ in range(rng.choice([0, 0, 2, 8])))
        wall_ms = now_ms - rng.choice([0] * 9 + [10])  # a transaction reads at its start time
        index = indexes.look_up(START + rng.choice([b"", b"z"]), wall_ms, True, staged.between)
        if index is None:
            continue
        entries = {key: decode_entry(key, data) for key, data in (store | staged).items() if data}
        expiry = entries.pop(MAP).expiry if MAP in entries else None
        live = [key for key in sorted(entries) if view_of(key, entries[key], "", wall_ms, expiry).value]
        assert list(index.keys) == [key for key in live if key < index.end]
        assert indexes.memory_bytes == index.live.memory_bytes
        complete_count += index.is_complete
    assert complete_count > 100


def test_the_least_recently_used_index_is_dropped(monkeypatch):
    monkeypatch.setattr(element_index, "MEMORY_BYTES_MAX", 5_000)
    indexes = ElementIndexes(Rows())
    first, second, third = (make_key(Kind.SET, name) + b"\0" for name in (b"a", b"b", b"c"))
    for position in (first, second, first, third):
        indexes.look_up(position, 0, create=True)
    assert indexes.look_up(first, 0, create=False) is not None
    assert indexes.look_up(second, 0, create=False) is None


def test_a_session_requires_the_deletes_that_a_scan_skipped():
    counters = [*range(10, 100), *range(1_000, 1_100)]  # the writer has restarted once
    store = Rows({START + b"%d" % counter: element(counter, None) for counter in counters})
    rows, scan = RowReader(store, ElementIndexes(store)), Scan(START)
    while not scan.is_done:
        scan.step(rows, 0)
    clock = NodeClock({1: ((1, 99), (1_000, 2_000))})
    session = Session(NodeClock(), 0).with_spans(scan.skipped_dots, clock)
    assert session.observed.ranges == {1: ((10, 99), (1_000, 1_099))}


def test_the_span_of_an_index_does_not_displace_the_sessions_own_write():
    fragmented = NodeClock({1: tuple((first, first + 8) for first in range(10, 400, 10))})
    session = Session(NodeClock({1: ((25, 25),)}), 0).with_spans({1: (10, 390)}, fragmented)
    assert all(session.observed.covers(Dot(1, counter)) for counter in (10, 25, 390))
    assert len(session.observed.ranges[1]) == INTERVALS_MAX
    assert fragmented.includes(session.observed)


@pytest.mark.parametrize("tombstone_count", [SEARCHED_ROWS_MAX, SEARCHED_ROWS_MAX + 1])
def test_an_index_does_not_change_whether_databases_are_available(tombstone_count):
    start, _ = element_bounds(make_key(Kind.SET, RESERVED_PREFIX + b"old"))
    store = Rows({start + b"%d" % number: element(number + 1, None) for number in range(tombstone_count)})
    indexed = RowReader(store, ElementIndexes(store))
    for rows in (RowReader(store), indexed, indexed):
        assert is_prefix_in_use(rows, 0) == (tombstone_count > SEARCHED_ROWS_MAX)
