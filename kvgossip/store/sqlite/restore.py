"""Creates a data directory from the rows and metadata of a backup."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kvgossip.errors import StoreError
from kvgossip.store.backup_format import BackupRow
from kvgossip.store.directory.checks import check_directory, has_database, open_error
from kvgossip.store.directory.files import RESTORING, database_files, sync_directory
from kvgossip.store.directory.ownership import keeping_owner, making_private
from kvgossip.store.sqlite.bulk_load import DigestSeed, loading


def restore_directory(
    path: Path, rows: Iterable[Sequence[BackupRow]], records: Mapping[str, bytes], digest_seed: DigestSeed = 0
) -> None:
    """Create a database from ``rows`` and metadata ``records``. ``path`` must be empty or absent.

    A marker file flags the directory until everything is written, so that no node starts from a partial
    restore. Raises ``StoreError``, or any error from ``rows``, and then leaves ``path`` as it was.
    """
    with keeping_owner(path), making_private(path):
        is_new_directory = not path.exists()
        check_directory(path)  # creates it if necessary
        if has_database(path) or database_files(path):
            raise StoreError(
                f"{path} holds a data directory, or an unfinished restore: delete it, or use another"
                " directory"
            )
        try:
            (path / RESTORING).touch(exist_ok=False)  # of two restores, one fails here and removes nothing
        except OSError as error:
            raise open_error(path, error) from None
        try:
            sync_directory(path)
            with loading(path, records, digest_seed) as loader:
                for block in rows:
                    for key, data, _ in block:
                        loader.add(key, data)
            (path / RESTORING).unlink()
            sync_directory(path)
        except BaseException:
            with suppress(OSError):
                for file in sorted(database_files(path), key=lambda file: file.name == RESTORING):
                    file.unlink()
                if is_new_directory:
                    path.rmdir()
            raise
