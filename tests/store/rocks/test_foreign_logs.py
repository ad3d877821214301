"""A foreign file that is named like a WAL is kept, and a real WAL is left to recovery."""

from contextlib import closing
from pathlib import Path

import pytest

from kvgossip.store.rocks.database import open_database
from kvgossip.store.rocks.repair import BulkWriter, repair_directory
from kvgossip.store.rocks.schema import Family
from kvgossip.store.rocks.store import RocksStore
from tests.store.images import take_image
from tests.store.logs import log_of
from tests.store.rows import SEED, key, put, value

TEXT = b"a line of a log\n" * 20
FOREIGN = {
    "20270103.log": TEXT,
    "20270104.log": b"",
    "270105.log": bytes(range(256)),
    "1.log": TEXT,
    "000001.log": TEXT,
}


@pytest.fixture
def image(tmp_path: Path) -> Path:
    with closing(RocksStore(tmp_path / "live", SEED)) as store:
        put(store, a=value(b"1"))
        return take_image(tmp_path / "live", tmp_path / "image")


def write_foreign(path: Path) -> None:
    for name, content in FOREIGN.items():
        (path / name).write_bytes(content)


def kept(path: Path) -> dict[str, bytes]:
    return {file.stem: file.read_bytes() for file in path.glob("*.log.txt")}


@pytest.mark.parametrize("repairs", [False, True])
def test_foreign_logs_survive_recovery(image: Path, repairs: bool) -> None:
    write_foreign(image)
    if repairs:
        repair_directory(image)
    with closing(RocksStore(image, SEED)) as store:
        assert store.get(key("a")) == value(b"1")
        assert not (image / "LOST-LOG").exists()
    assert kept(image) == FOREIGN


def test_logs_that_appear_under_an_open_database_are_kept(image: Path) -> None:
    with closing(open_database(image)) as database:
        write_foreign(image)
        writer = BulkWriter(database)
        for _ in range(3):
            writer.put(Family.META, b"a", b"1")
            writer.write()
            database.sync()
            assert database.files is not None
            database.files.handle_synced(has_written=False)
            database.flush()
        assert int.from_bytes((image / ".synced").read_bytes()[:8]) < 1_000
    open_database(image).close()
    assert kept(image) == FOREIGN


@pytest.mark.parametrize("content", [b"", b"a", bytes(500), TEXT], ids=["empty", "torn", "zeroed", "text"])
def test_a_damaged_wal_is_not_foreign(image: Path, content: bytes) -> None:
    log_of(image).write_bytes(content)
    with closing(open_database(image)) as database:
        assert "had been synced" in str(database.data_loss_reason) or "is damaged" in str(
            database.data_loss_reason
        )
    assert kept(image) == {}
