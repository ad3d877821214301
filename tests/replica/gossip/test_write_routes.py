"""``choose_route`` agrees with the table in its module's docstring."""

from collections import Counter
from itertools import product

import pytest

from kvgossip.replica.gossip import write_queue
from kvgossip.replica.gossip.write_queue import RowDestination, SizeClass, choose_route

HEADER, _, *ROWS = [
    [cell.strip() for cell in line.strip("|").split("|")]
    for line in (write_queue.__doc__ or "").splitlines()
    if line.startswith("|")
]
VALUES = {"yes": [True], "no": [False], "-": [True, False]}


def inputs_of(row):
    size, *flags, _ = row
    return product([SizeClass[size.upper()]], *(VALUES[flag] for flag in flags))


@pytest.mark.parametrize("row", ROWS, ids=",".join)
def test_an_entry_takes_the_documented_route(row):
    for size_class, is_hot, has_room, may_overtake in inputs_of(row):
        route = choose_route(size_class, is_hot=is_hot, has_room=has_room, may_overtake=may_overtake)
        assert route is RowDestination[row[-1]]


def test_the_table_has_exactly_one_row_for_every_input():
    assert HEADER == ["size", "key is hot", "has room", "may overtake", "route"]
    covered = Counter(inputs for row in ROWS for inputs in inputs_of(row))
    assert covered == Counter(product(SizeClass, *[VALUES["-"]] * 3))
