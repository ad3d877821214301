"""Helpers that corrupt the WAL of a ``RocksStore`` and check what the next start finds."""

from collections.abc import Callable
from pathlib import Path

from kvgossip.model.ids import Key
from kvgossip.store.rocks.files import SYNCED
from kvgossip.store.rocks.store import RocksStore
from tests.store.rows import SEED, key, put


def log_of(directory: Path) -> Path:
    return max(directory.glob("*.log"))


def check_has_batches(store: RocksStore, batch_count: int) -> None:
    """Assert that the store has exactly the first ``batch_count`` batches of ``crash_image``."""
    rows = store.scan(Key(b""), None, rows_max=99, bytes_max=1 << 30)
    assert [row.key[1:] for row in rows] == [b"%d" % i for i in range(batch_count)]
    assert store.get_meta("clock") == b"%d" % (batch_count - 1)
    store.check_invariants()


def damaged(image: Path, damage: Callable[[bytearray], None]) -> Path:
    """Apply ``damage`` to the WAL in ``image``, and return ``image``."""
    log = log_of(image)
    content = bytearray(log.read_bytes())
    damage(content)
    log.write_bytes(content)
    return image


def set_synced_size(image: Path, size: int | None) -> None:
    """Record the synced length of the WAL. None deletes the marker, as a power loss might."""
    if size is None:
        (image / SYNCED).unlink()
    else:
        (image / SYNCED).write_bytes(int(log_of(image).stem).to_bytes(8, "big") + size.to_bytes(8, "big"))


def check_loss_is_reported(image: Path, batch_count: int) -> None:
    """The loss is reported at every start until a batch is durable."""
    for _ in range(2):
        store = RocksStore(image, SEED)
        assert store.data_loss_reason is not None
        check_has_batches(store, batch_count)
        store.close()
    store = RocksStore(image, SEED)
    put(store, new=b"id")
    store.close()
    store = RocksStore(image, SEED)
    assert store.data_loss_reason is None
    assert store.get(key("new")) == b"id"
    store.check_invariants()
