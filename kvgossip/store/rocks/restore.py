"""A new data directory from a backup: rows and records as they were. The first start computes the rest.

Until all rows and records are there, a file says that the directory is not whole. So no node starts on a part
of a backup. After a failure all files of the database are removed.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kvgossip.errors import StoreError
from kvgossip.store.backup_format import BackupRow
from kvgossip.store.rocks.bulk_writer import BulkWriter
from kvgossip.store.rocks.database import Database, open_database
from kvgossip.store.rocks.directory import check_directory
from kvgossip.store.rocks.errors import open_error
from kvgossip.store.rocks.files import RESTORING, database_files
from kvgossip.store.rocks.repair_swap import sync_directory
from kvgossip.store.rocks.schema import (
    FORMAT_KEY,
    Family,
    format_after,
    meta_key,
)


def restore_directory(path: Path, rows: Iterable[Sequence[BackupRow]], records: Mapping[str, bytes]) -> None:
    """Make a database in ``path``, which must be empty or missing. ``records`` are those of the replica.

    Raises ``StoreError``, or whatever ``rows`` raises. Then ``path`` is as it was.
    """
    is_new_directory = not path.exists()
    check_directory(path)
    if database_files(path):
        raise StoreError(
            f"{path} holds a data directory, or an unfinished restore: delete it, or use another directory"
        )
    try:
        (path / RESTORING).touch()
        sync_directory(path)
        database = open_database(path)
        try:
            _fill(database, rows, records)
        finally:
            database.close()
        (path / RESTORING).unlink()
        sync_directory(path)
    except BaseException:
        with suppress(OSError):
            for file in database_files(path):
                file.unlink()
            if is_new_directory:
                path.rmdir()
        raise


def _fill(database: Database, rows: Iterable[Sequence[BackupRow]], records: Mapping[str, bytes]) -> None:
    writer = BulkWriter(database)
    for block in rows:
        for key, data, _ in block:
            writer.put(Family.ENTRIES, key, data)
    writer.write()
    for name, data in records.items():
        writer.put(Family.META, meta_key(name), data)
    writer.put(Family.META, FORMAT_KEY, format_after(None, records))
    writer.write()
    _sync(database)


def _sync(database: Database) -> None:
    try:
        database.sync()
    except Exception as error:  # of the library, without a class of its own
        raise open_error(database.path, str(error)) from None
