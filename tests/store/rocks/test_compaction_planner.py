"""Which tables a step of a compaction takes, and in which order the steps come."""

from kvgossip.store.rocks.compaction_planner import Step, Table, Tables

MB = 1 << 20

# As ``rocksdb.sstables`` of RocksDB 9.8.4 shows them, with the keys in hexadecimal.
SSTABLES = """--- level 0 --- version# 22 ---
 35:9403270[4691 .. 5627]['0012' seq:5153, type:1 .. 'FF24' seq:5401, type:1](0)
--- level 1 --- version# 22 ---
--- level 5 --- version# 22 ---
 25:8059991[1879 .. 3749]['7CBE' seq:2775, type:1 .. 'EA78' seq:2145, type:1](0)
--- level 6 --- version# 22 ---
 27:8420785[0 .. 0]['0010' seq:0, type:1 .. '3C05' seq:0, type:1](0)
 31:1083694[0 .. 0]['751F' seq:0, type:1 .. '7CC0' seq:0, type:0](0)
"""


def tables(*found: tuple[int, str, str, int], base_level: int = 5) -> Tables:
    return Tables(
        [Table(level, first.encode(), last.encode(), size * MB) for level, first, last, size in found],
        base_level=base_level,
    )


def walk(found: Tables) -> list[bytes]:
    keys, step = [], found.next_above_bottom(b"")
    while step is not None:
        keys.append(step.key)
        step = found.next_above_bottom(step.key + b"\0")
    return keys


def test_the_tables_are_read_from_what_rocksdb_says() -> None:
    found = Tables.parse(SSTABLES, base_level=5)
    assert found.next_from_level_0() == Step(b"\x00\x12", 9_403_270 + 8_059_991)
    assert found.next_above_bottom(b"") == Step(b"\x7c\xbe", 9_403_270 + 8_059_991)
    assert Tables.parse("", base_level=6).next_above_bottom(b"") is None


def test_a_step_takes_one_table_of_a_level_and_what_that_overlaps_in_the_next() -> None:
    found = tables((5, "a", "c", 8), (5, "x", "z", 8), (6, "a", "b", 9), (6, "c", "m", 9), (6, "n", "w", 200))
    assert found.step_of(b"a") == Step(b"a", 26 * MB)
    assert found.step_of(b"y") == Step(b"y", 8 * MB)
    assert found.step_of(b"p") == Step(b"p", 0)


def test_the_tables_of_level_0_are_taken_together() -> None:
    found = tables((0, "a", "d", 4), (0, "c", "k", 4), (4, "b", "c", 3), (4, "p", "q", 50), base_level=4)
    step = found.next_from_level_0()
    assert step is not None
    assert step.size == 11 * MB
    assert tables((0, "a", "d", 4), (0, "c", "k", 4), base_level=6).step_of(b"b").size == 8 * MB


def test_a_walk_meets_all_that_lies_above_the_bottom() -> None:
    found = tables((4, "a", "d", 1), (5, "c", "f", 1), (5, "x", "y", 1), (6, "a", "z", 90), base_level=4)
    assert walk(found) == [b"a", b"c", b"x"]
    assert walk(tables((6, "a", "m", 50), (6, "n", "z", 50))) == []


def test_a_walk_does_not_wait_for_tables_that_came_behind_it() -> None:
    found = tables((4, "a", "z", 1), (5, "p", "q", 1), (6, "a", "z", 90), base_level=4)
    step = found.next_above_bottom(b"c")
    assert step is not None
    assert step.key == b"p"


def test_the_level_below_level_0_is_kept_small() -> None:
    found = tables((4, "a", "c", 9), (4, "d", "f", 12), (5, "a", "z", 9), base_level=4)
    assert found.next_from_base(21 * MB) is None
    step = found.next_from_base(20 * MB)
    assert step is not None
    assert step.key == b"d"
    assert tables((6, "a", "z", 90), base_level=6).next_from_base(0) is None
