"""The block cache holds only blocks of files that still exist."""

from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvgossip.store.rocks.database import evict_blocks_of_deleted_files, open_database
from kvgossip.store.rocks.schema import Family

KEYS = [b"%05d" % number for number in range(500)]
VALUE_BYTES = 1_000
ROUNDS = 6


@pytest.mark.sampled(1)
@pytest.mark.parametrize("family", Family)
def test_rewriting_the_same_rows_does_not_fill_the_cache(tmp_path: Path, family: Family) -> None:
    with closing(open_database(tmp_path)) as database:
        rows = database._families[family]
        for _ in range(ROUNDS):
            for key in KEYS:
                rows[key] = bytes(VALUE_BYTES)
            rows.compact_range(None, None)
            assert all(database.get(family, key) for key in KEYS)
        cached_copies = rows.property_int_value("rocksdb.block-cache-usage") / (len(KEYS) * VALUE_BYTES)
        del rows
    # A background thread may still be deleting the files that the last compaction replaced.
    assert 1 <= cached_copies < 3


def test_only_io_errors_are_ignored_when_enabling_eviction() -> None:
    family = Mock()
    family.set_options.side_effect = Exception("IO error: Unable to persist options.")
    evict_blocks_of_deleted_files(family)
    family.set_options.side_effect = Exception("Invalid argument: Could not find option")
    with pytest.raises(Exception, match="Invalid argument"):
        evict_blocks_of_deleted_files(family)
