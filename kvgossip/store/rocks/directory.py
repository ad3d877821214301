"""Whether a directory can be used for a database, found out without changing anything in it.

A directory with a database is used if that is ours, whatever else lies there. One without is used if it is
empty, but for what file systems, crashes and people leave (``rocks/files.py``). So a wrong ``--data-dir``
does not mix our files with somebody's work.

A look by opening would change another program's database: rocksdict 0.3.29 writes ``rocksdict-config.json``
even if it opens read-only (``Rdict::new`` in its ``src/rdict.rs``), and that program then reads its own keys
wrongly. So the names of the column families decide, and the options that RocksDB has recorded.
"""

import os
from pathlib import Path

from rocksdict import Rdict

from kvgossip.errors import DamagedError, StoreError
from kvgossip.store.rocks.errors import open_error
from kvgossip.store.rocks.files import ROCKSDICT_CONFIG, find_foreign, manifest_files
from kvgossip.store.rocks.record_headers import has_corrupt_headers
from kvgossip.store.rocks.repair_swap import finish_swap, sync_directory
from kvgossip.store.rocks.schema import Family

_OPTIONS = "OPTIONS-"
_OUR_OPTION = "atomic_flush=true"
_PROBE = "PROBE.dbtmp"
_FAMILIES = {"default", *(family.value for family in Family)}


def check_directory(path: Path) -> None:
    """Make ``path`` if it is missing. Raises ``StoreError`` if it is used for anything that is not ours."""
    try:
        if not path.exists():
            path.mkdir(mode=0o700, parents=True)
            sync_directory(path.parent)
        finish_swap(path)
        names = os.listdir(path)
    except OSError as error:
        raise open_error(path, f"{error.strerror}") from None
    if "CURRENT" in names:
        if not _is_ours(path, names):
            raise StoreError(f"{path} holds another program's database: use an empty directory")
        return
    foreign = find_foreign(names)
    if foreign is not None:
        raise StoreError(
            f"{path} is not a kvgossip data directory, because it holds {foreign!r}: use an empty directory"
        )


def has_database(path: Path) -> bool:
    """Raises ``StoreError`` if this process may not look."""
    try:
        os.stat(path / "CURRENT")
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise open_error(path, f"{error.strerror}") from None
    return True


def check_writable(path: Path) -> None:
    """Raise ``StoreError`` if the database in ``path`` is not there, or no file can be made beside it."""
    probe = path / _PROBE
    try:
        os.stat(path / "CURRENT")
        os.close(os.open(probe, os.O_WRONLY | os.O_CREAT, 0o600))
        probe.unlink()
    except OSError as error:
        raise open_error(path, f"{error.strerror}") from None


def _is_ours(path: Path, names: list[str]) -> bool:
    options = [path / name for name in names if name.startswith(_OPTIONS)]
    try:
        if options and not any(_OUR_OPTION in file.read_text(errors="replace") for file in options):
            return False
        if any(map(has_corrupt_headers, manifest_files(path))):  # or RocksDB may never return
            raise DamagedError(str(path), "a record header in the MANIFEST is damaged")
        families = set(Rdict.list_cf(str(path)))
    except StoreError:
        raise
    except Exception as error:
        raise open_error(path, str(error)) from None
    # A first start makes all families before RocksDB records its options. So with neither, this is a start
    # that was cut short, or another program's database.
    return families == _FAMILIES or (families < _FAMILIES and not options and ROCKSDICT_CONFIG in names)
