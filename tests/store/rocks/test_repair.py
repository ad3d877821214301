"""A flipped bit loses only the rows of its block. A repair lists those and keeps all others."""

from contextlib import suppress
from pathlib import Path

import pytest

from kvgossip.errors import CorruptRowError, DamagedError, StoreError
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.ids import Key
from kvgossip.store.interface import HASH_MAX, Batch, RowChange
from kvgossip.store.rocks.log_format import repair_headers
from kvgossip.store.rocks.repair import repair_directory
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import value

pytestmark = pytest.mark.long

SEED = 7
KEYS = [Key(b"\1k%04d" % number) for number in range(1_000)]


def data_of(key: Key) -> bytes:
    return value(key_hash(SEED, key).to_bytes(8, "big") * 12)


def fill(path: Path) -> None:
    store = RocksStore(path, SEED)
    batch = Batch(meta={"clock": b"the clock"})
    for key in KEYS:
        data = data_of(key)
        batch.changes.append(RowChange(key, key_hash(SEED, key), entry_digest(SEED, key, data), data, None))
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)
    store.close()


def flip_bit(path: Path, family: Family, at: float) -> None:
    """Flip a bit in the family's only SST file, at the fraction ``at`` of its length."""
    store = RocksStore(path, SEED)
    store._database._families[family].flush(True)
    files = store._database._families[family].live_files()
    store.close()
    starts = {Family.ENTRIES: b"\1k", Family.META: b"d", Family.HASHES: b""}
    (name,) = [
        file["name"]
        for file in files
        if file["start_key"].startswith(starts[family])
        and (family is not Family.HASHES or not file["start_key"])
    ]
    file = path / name.lstrip("/")
    data = bytearray(file.read_bytes())
    data[int(len(data) * at)] ^= 1
    file.write_bytes(data)


def unreadable(store: RocksStore) -> list[Key]:
    found = []
    for key in KEYS:
        try:
            data = store.get(key)
        except CorruptRowError as error:
            found.append(key)
            message = str(error)
        else:
            assert data == data_of(key)
    assert not found or repr(found[-1]) in message
    return found


@pytest.mark.parametrize("at", [0.05, 0.3, 0.55])
def test_rows_of_a_damaged_block_are_named_and_dropped_and_all_others_kept(tmp_path: Path, at: float) -> None:
    fill(tmp_path)
    flip_bit(tmp_path, Family.ENTRIES, at)
    store = RocksStore(tmp_path, SEED)
    lost = unreadable(store)
    store.close()
    assert 0 < len(lost) < len(KEYS) / 2
    repaired = repair_directory(tmp_path)
    assert sorted(repaired.lost) == lost
    assert repaired.kept_count == len(KEYS) - len(lost)
    store = RocksStore(tmp_path, SEED)
    assert [key for key in KEYS if store.get(key) is None] == lost
    assert len(store.scan(Key(b""), None, rows_max=2_000, bytes_max=1 << 30)) == repaired.kept_count
    assert store.get_meta("clock") == b"the clock"
    store.check_invariants()
    store.close()


def test_corruption_in_derived_data_loses_no_rows(tmp_path: Path) -> None:
    fill(tmp_path)
    flip_bit(tmp_path, Family.HASHES, 0.4)
    repaired = repair_directory(tmp_path)
    assert (repaired.kept_count, repaired.lost_count) == (len(KEYS), 0)
    store = RocksStore(tmp_path, SEED)
    assert not unreadable(store)
    store.check_invariants()
    store.close()


def test_unreadable_summary_is_reported_and_an_empty_scan_still_succeeds(tmp_path: Path) -> None:
    fill(tmp_path)
    flip_bit(tmp_path, Family.HASHES, 0.4)
    store = RocksStore(tmp_path, SEED)
    position = key_hash(SEED, KEYS[0]), KEYS[0]
    batch = Batch(
        [RowChange(KEYS[0], position[0], 1, b"later", entry_digest(SEED, KEYS[0], data_of(KEYS[0])))]
    )
    store.prepare(batch)
    store.write(batch)  # from here on the reads share one iterator
    unread = []
    for key in KEYS:
        with suppress(CorruptRowError):
            store.get_summaries([(key_hash(SEED, key), key)])
            continue
        unread.append(key)
        with pytest.raises(CorruptRowError, match=key.decode("latin-1")[1:]):
            store.get_summaries([(key_hash(SEED, key), key)])
    assert 0 < len(unread) < len(KEYS)
    with pytest.raises(CorruptRowError, match="checksum"):
        store.scan_ranges([(0, HASH_MAX)], rows_max=len(KEYS))
    assert store.scan_ranges([], rows_max=1) == []
    store.publish(batch)
    store.close()


def test_corrupt_node_metadata_sets_all_files_aside(tmp_path: Path) -> None:
    fill(tmp_path)
    flip_bit(tmp_path, Family.META, 0.0)
    before = sorted(file.name for file in tmp_path.glob("*.sst"))
    repaired = repair_directory(tmp_path)
    assert "node's own metadata" in str(repaired.discard_reason)
    assert set(before) <= {file.name for file in (tmp_path / "DAMAGED").glob("*.sst")}
    check_is_empty(tmp_path)


@pytest.mark.parametrize("name", ["CURRENT", "MANIFEST-*"])
def test_corrupt_current_or_manifest_sets_all_files_aside(tmp_path: Path, name: str) -> None:
    fill(tmp_path)
    (file,) = tmp_path.glob(name)
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(data)
    with pytest.raises(DamagedError, match="kvgossip repair --data-dir"):
        RocksStore(tmp_path, SEED)
    assert repair_directory(tmp_path).discard_reason is not None
    assert (tmp_path / "DAMAGED" / file.name).read_bytes() == data
    check_is_empty(tmp_path)


def test_corrupt_manifest_header_is_rejected_and_then_repaired(tmp_path: Path) -> None:
    """RocksDB would hang on this record type."""
    fill(tmp_path)
    (file,) = tmp_path.glob("MANIFEST-*")
    intact = file.read_bytes()
    file.write_bytes(intact[:6] + b"\5" + intact[7:])
    with pytest.raises(DamagedError, match="kvgossip repair --data-dir"):
        RocksStore(tmp_path, SEED)
    repaired = repair_directory(tmp_path)
    assert (repaired.discard_reason, repaired.kept_count) == (None, len(KEYS))
    store = RocksStore(tmp_path, SEED)
    assert unreadable(store) == []
    store.close()


def test_trailing_zeros_in_the_manifest_are_harmless(tmp_path: Path) -> None:
    """A power loss may leave them."""
    fill(tmp_path)
    (file,) = tmp_path.glob("MANIFEST-*")
    with file.open("ab") as manifest:
        manifest.write(bytes(4096))
    intact = file.read_bytes()
    repair_headers(file)  # as a repair does
    assert file.read_bytes() == intact
    store = RocksStore(tmp_path, SEED)
    assert unreadable(store) == []
    store.close()


def check_is_empty(path: Path) -> None:
    store = RocksStore(path, SEED)
    assert store.get_meta("clock") is None
    assert store.tree.root.row_count == 0
    store.close()


@pytest.mark.parametrize("family", [Family.ENTRIES, Family.HASHES])
def test_file_that_cannot_be_opened_is_skipped(tmp_path: Path, family: Family) -> None:
    """The end of an SST file holds its index and footer."""
    fill(tmp_path)
    flip_bit(tmp_path, family, 0.995)
    with pytest.raises(DamagedError, match="kvgossip repair --data-dir"):
        RocksStore(tmp_path, SEED)
    repaired = repair_directory(tmp_path)
    assert repaired.discard_reason is None
    assert repaired.kept_count + repaired.lost_count == len(KEYS)
    if family is Family.HASHES:
        assert repaired.lost_count == 0
    store = RocksStore(tmp_path, SEED)
    assert store.data_loss_reason, "records of the log may have been skipped: a new replica id"
    assert store.get_meta("clock") == b"the clock"
    assert sorted(
        set(KEYS) - {row.key for row in store.scan(Key(b""), None, rows_max=9_999, bytes_max=1 << 30)}
    ) == (sorted(repaired.lost))
    store.check_invariants()
    store.close()


@pytest.mark.parametrize("step", range(1, 30))
@pytest.mark.every_case
def test_interrupted_swap_is_finished_at_the_next_start(
    tmp_path: Path, step: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(tmp_path)
    steps = 0
    rename = Path.rename

    def counted(file: Path, target: Path) -> Path:
        nonlocal steps
        steps += 1
        if steps == step:
            raise KeyboardInterrupt
        return rename(file, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", counted)
        with suppress(KeyboardInterrupt):
            repair_directory(tmp_path)
    store = RocksStore(tmp_path, SEED)
    assert all(store.get(key) == data_of(key) for key in KEYS)
    store.close()
    assert not (tmp_path / "REPAIRED").exists()


def test_directory_without_a_database_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="no database"):
        repair_directory(tmp_path)


def test_corruption_in_the_gc_index_loses_nothing(tmp_path: Path) -> None:
    """The index shares a column family with the node's metadata, but is derived from the rows."""
    store = RocksStore(tmp_path, SEED)
    batch = Batch(meta={"clock": b"the clock"})
    for number in range(5_000):
        key = Key(b"\1k%04d" % number)
        data, digest = data_of(key), entry_digest(SEED, key, data_of(key))
        batch.changes.append(RowChange(key, key_hash(SEED, key), digest, data, None, number + 1))
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)
    store.close()
    flip_bit(tmp_path, Family.META, 0.2)
    repaired = repair_directory(tmp_path)
    assert (repaired.kept_count, repaired.lost_count, repaired.discard_reason) == (5_000, 0, None)
