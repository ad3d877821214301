"""The files of a data directory: which of them are the database, and what others may leave beside it.

RocksDB ignores a file whose name it does not know, and so does everything here: a core dump, a note or a
folder of the file system keeps no node from starting, is not read, and stays where it is.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

LOST_LOG = "LOST-LOG"
REPAIRED = "REPAIRED"
DAMAGED = "DAMAGED"
RESTORING = "RESTORING"
"""Lies in a directory that a restore is filling. One that was killed at once would otherwise leave what looks
like the directory of a new node."""
SYNCED = ".synced"
"""How much of the log was synced (``rocks/log_end.py``). Release 0.2.0 ignores a file with such a name."""
ROCKSDICT_CONFIG = "rocksdict-config.json"
SECRET = "secret"
JOINED = "joined.toml"
INVITATIONS = "invitations"
APPLICANT = "applicant"
_NODE_FILES = (SECRET, JOINED, INVITATIONS, APPLICANT)
"""What a node keeps beside its database: the secret of its cluster, how it joined, and whom it invites."""

_LOG = re.compile(r"\d+\.log")
_DATABASE_FILE = re.compile(
    r"LOCK|LOG(\.old\.\d+)?|IDENTITY|CURRENT|MANIFEST-\d+|OPTIONS-\d+(\.dbtmp)?|\d+\.(log|sst|dbtmp)"
    rf"|{re.escape(ROCKSDICT_CONFIG)}|{LOST_LOG}|{RESTORING}|{re.escape(SYNCED)}"
)
_STRAY = (
    *("lost+found", "aquota.*", "quota.*", "#snapshot", "~snapshot", "@eaDir", ".*"),
    *("core", "core.*", "*.core", "README*", "*.txt", "*.md"),
)
"""What file systems, crashes and people leave in a directory that is meant to be empty."""


def is_database_file(name: str) -> bool:
    """True if ``name`` is that of a file of the database."""
    return _DATABASE_FILE.fullmatch(name) is not None


def database_files(path: Path) -> list[Path]:
    """The files of the database in ``path``, without folders."""
    return [file for file in path.iterdir() if is_database_file(file.name) and not file.is_dir()]


def used_bytes(path: Path) -> int:
    """The size of all files of the database in ``path``, without space that the log has only reserved."""
    total = 0
    for file in database_files(path):
        with suppress(FileNotFoundError):  # RocksDB removes files at any time
            total += file.stat().st_size
    return total


def log_files(path: Path) -> list[Path]:
    """The write-ahead logs in ``path``, in order."""
    logs = [file for file in path.iterdir() if _LOG.fullmatch(file.name)]
    return sorted(logs, key=lambda file: int(file.stem))


def manifest_files(path: Path) -> list[Path]:
    """The files that name the tables. ``CURRENT`` names the one in force."""
    return sorted(path.glob("MANIFEST-*"))


def find_foreign(names: Iterable[str]) -> str | None:
    """The first of ``names`` that shows that a directory is used for something else; None if it is not."""
    for name in sorted(names):
        is_ours = is_database_file(name) or name in (REPAIRED, DAMAGED, *_NODE_FILES)
        if not is_ours and not any(fnmatchcase(name, pattern) for pattern in _STRAY):
            return name
    return None
