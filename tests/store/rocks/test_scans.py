"""A scan stops at its bounds, without stepping over the deleted rows beyond them."""

import pytest
from rocksdict import ReadOptions

from kvgossip.errors import CorruptRowError
from kvgossip.model.digest import key_hash
from kvgossip.model.ids import Key
from kvgossip.store.interface import Batch
from kvgossip.store.rocks import database
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import SEED, commit, key, put, removal

NAMES = [f"{number:03}" for number in range(400)]
SKIPPED_MAX = 40


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A store in which all rows but the first and the last one were deleted. A scan fails if it has to step
    over more than a few of them."""

    def options():
        strict = ReadOptions()
        strict.set_max_skippable_internal_keys(SKIPPED_MAX)
        return strict

    store = RocksStore(tmp_path, SEED)
    put(store, **dict.fromkeys(NAMES, b"v"))
    commit(store, Batch([removal(store, name) for name in NAMES[1:-1]]))
    monkeypatch.setattr(database, "ReadOptions", options)
    yield store
    store.close()


def test_a_scan_without_bounds_would_fail_here(store):
    with pytest.raises(CorruptRowError):
        store.scan(Key(b""), None, rows_max=2, bytes_max=100)


@pytest.mark.parametrize("reverse", [False, True])
def test_a_listing_ends_at_its_bounds(store, reverse):
    assert store.scan(key("200"), key("210"), rows_max=9, bytes_max=100, reverse=reverse) == []
    assert len(store.scan(key("000"), key("001"), rows_max=9, bytes_max=100, reverse=reverse)) == 1


def test_ranges_of_hashes_end_at_their_bounds(store):
    hashes = sorted(key_hash(SEED, key(name)) for name in NAMES)
    for first, last in zip(hashes[::10], hashes[9::10], strict=True):
        rows = store.scan_hashes(first, last, rows_max=9)
        assert [row.key for row in rows] == [
            key(name) for name in (NAMES[0], NAMES[-1]) if first <= key_hash(SEED, key(name)) <= last
        ]
        assert len(store.scan_ranges([(first, last)], rows_max=9)[0]) == len(rows)
