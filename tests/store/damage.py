"""Fills a data directory with known rows, and damages its files."""

from contextlib import closing
from pathlib import Path

from kvgossip.model.digest import key_hash
from kvgossip.model.ids import Key
from kvgossip.store.interface import CommitBatch
from kvgossip.store.sqlite.opening import open_directory
from tests.store.rows import SEED, commit, value

KEYS = [Key(b"\1k%04d" % number) for number in range(1_000)]


def data_of(key: Key) -> bytes:
    return value(key_hash(SEED, key).to_bytes(8, "big") * 12)


ROWS = {key: data_of(key) for key in KEYS}


def fill(path: Path) -> None:
    with closing(open_directory(path, SEED)) as store:
        commit(store, CommitBatch(meta={"clock": b"the clock"}))
        store.insert([*ROWS.items()])


def flip_bit_in(file: Path, content: bytes) -> None:
    """Flip a bit in each copy of ``content``. Page splits leave unused ones."""
    data = file.read_bytes()
    assert content in data
    file.write_bytes(data.replace(content, content[:-1] + bytes([content[-1] ^ 1])))
