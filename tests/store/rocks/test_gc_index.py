"""The note of where the dues begin never hides one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.gc.deadline import DUE_MAX, TOMBSTONE
from kvgossip.model.ids import Key
from kvgossip.store.interface import RowChange
from kvgossip.store.rocks.gc_index import FirstDues
from kvgossip.store.rocks.schema import due_name

keys = st.sampled_from([Key(b"\1a"), Key(b"\1b"), Key(b"\1c")])
times = st.integers(1, 5)
dues = st.one_of(st.just(0), times, times.map(lambda ms: TOMBSTONE | ms))
scans = st.one_of(
    st.tuples(times, times),
    st.tuples(times, times).map(lambda pair: (TOMBSTONE | pair[0], TOMBSTONE | pair[1])),
    st.sampled_from([(1, TOMBSTONE - 1), (TOMBSTONE, DUE_MAX), (TOMBSTONE, TOMBSTONE | 3), (1, DUE_MAX)]),
)


@pytest.mark.long
@given(
    st.lists(st.one_of(st.tuples(st.just("commit"), keys, dues), st.tuples(st.just("scan"), scans, times)))
)
def test_a_scan_from_the_note_on_finds_what_one_of_all_dues_finds(steps):
    first_dues, held = FirstDues(), {}
    for what, one, other in steps:
        if what == "commit":
            change = RowChange(one, 0, None, None, None, due=other, old_due=held.get(one, 0))
            held[one] = other
            first_dues.note_committed([change])
            continue
        (first, last), rows_max = one, other
        rows = sorted((due, key) for key, due in held.items() if due)
        wanted = [row for row in rows if first <= row[0] <= last][:rows_max]
        start = first_dues.start_of(first)
        found = [row for row in rows if due_name(*row) >= start and row[0] <= last][:rows_max]
        assert found == wanted
        first_dues.note_found(first, last, found)


def test_what_was_removed_is_not_walked_over_again():
    first_dues = FirstDues()
    first_dues.note_found(TOMBSTONE, DUE_MAX, [(TOMBSTONE | 7, Key(b"\1a"))])
    assert first_dues.start_of(TOMBSTONE) == due_name(TOMBSTONE | 7, b"\1a")
    assert first_dues.start_of(1) == due_name(1)
