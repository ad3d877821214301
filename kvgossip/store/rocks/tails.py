"""Reports the bytes that recovery cuts from the WAL or the MANIFEST, and keeps a copy of them.

The copy is for diagnosis, and the store never reads it. Each replaces the previous one of its kind. It is
made only if the node can still accept values afterward, and a failure to make it does not stop the recovery.
"""

import errno
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from shutil import copyfileobj
from typing import NamedTuple

from kvgossip.durable_sync import sync_durably
from kvgossip.store.directory.limits import VALUES_BYTES_MIN, free_bytes, size_divisor
from kvgossip.store.rocks.files import sync_directory


class Tail(NamedTuple):
    file: Path
    offset: int
    size: int
    copy_path: Path
    copy_error: str | None
    """Why the tail was not copied, or None if it was."""


class ForeignLog(NamedTuple):
    """A file that recovery would have cut entirely, and has kept instead (``foreign_logs.py``)."""

    file: Path
    kept_path: Path


ReportTail = Callable[[Tail | ForeignLog], None]


def ignore_tail(_tail: Tail | ForeignLog) -> None:
    """The default, for a new database. A caller that opens existing data must report its tails."""


def keep_tails(offsets: Mapping[Path, int], copy_path: Path, report: ReportTail) -> None:
    """Report the tails that are about to be cut at ``offsets``, and concatenate them in ``copy_path``."""
    sizes = {file: file.stat().st_size - offset for file, offset in offsets.items()}
    copy_error = None
    try:
        _copy(offsets, copy_path, sum(sizes.values()))
    except OSError as error:
        copy_error = error.strerror or str(error)
        with suppress(OSError):  # a partial or earlier copy would be mistaken for this tail
            copy_path.unlink()
    for file, size in sizes.items():
        if size:
            report(Tail(file, offsets[file], size, copy_path, copy_error))


def _copy(offsets: Mapping[Path, int], copy_path: Path, size: int) -> None:
    directory = copy_path.parent
    copy_path.unlink(missing_ok=True)
    if free_bytes(directory) - size < VALUES_BYTES_MIN // size_divisor(directory):
        raise OSError(errno.ENOSPC, "the disk is too full")
    with copy_path.open("xb") as copy:
        for file, offset in offsets.items():
            with file.open("rb") as source:
                source.seek(offset)
                copyfileobj(source, copy)
        copy.flush()
        sync_durably(copy.fileno())
    sync_directory(directory)
