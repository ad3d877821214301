"""The files in a data directory, and which of them belong to the database.

The store ignores files that it does not know. A core dump, a README or ``lost+found`` does not prevent a node
from starting, and is neither read nor removed.
"""

import os
import re
from collections.abc import Collection
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import count
from pathlib import Path

from kvgossip.durable_sync import sync_durably

DEFAULT_PARENT = "kvgossip-data"
"""Holds the data directories of the nodes that ``serve`` starts without ``--data-dir``."""
DATABASE = "rows.sqlite"
CURRENT = "CURRENT"
"""Exists for as long as the directory is old."""
LOST_LOG = "LOST-LOG"
"""Marks possible data loss, and contains the reason."""
RESTORING = "RESTORING"
"""Marks a restore in progress, which would otherwise look like a new node's directory if it is killed."""
REPAIRED = "REPAIRED"
DAMAGED = "DAMAGED"
"""``REPAIRED`` holds the copy during a repair, and ``DAMAGED`` the old files afterward."""
EARLIER_DAMAGED = f"{DAMAGED}.[0-9]*"
"""Matches the directories that hold the old files of earlier repairs."""
INCOMING = "INCOMING"
"""Holds the database that a joining node is receiving. A start removes it."""
CONVERTING = "converting"
"""Holds the new database while an old directory is converted."""
SUBDIRECTORIES = (REPAIRED, DAMAGED, INCOMING, CONVERTING)
SECRET = "secret"
JOINED = "joined.toml"
INVITATIONS = "invitations"
APPLICANT = "applicant"
"""Holds the ID with which this node redeems an invitation, until it has finished joining."""
SETTINGS = "settings.toml"
"""Unlike ``JOINED``, it has the settings that survive a change of the cluster's name."""
FLAGS = "flags.toml"
"""The flags of earlier starts that place the node (``cli/flags/remembered.py``)."""
SECURITY = "security"
"""``runtime/security_directory.py`` describes the files in it, whose paths follow."""
CA_CERT, CA_KEY = f"{SECURITY}/ca.pem", f"{SECURITY}/ca.key"
NODE_CERT, NODE_KEY = f"{SECURITY}/node.pem", f"{SECURITY}/node.key"
ACCOUNTS = f"{SECURITY}/accounts"
ADMIN_CREDENTIALS = f"{SECURITY}/admin.toml"
PEER_ADDRESS = f"{SECURITY}/peer.json"
_NODE_FILES = (SECRET, JOINED, INVITATIONS, APPLICANT, SETTINGS, FLAGS, SECURITY)
"""The node's other files, which ``kvgossip init``, invitations and ``serve`` write."""

_ENGINE_FILE = re.compile(rf"{re.escape(DATABASE)}(-wal|-shm|-journal|-sums|-new)?|journal\.(\d+|synced)")
OLD_FILE = re.compile(
    r"(?P<number>\d{6}|[1-9]\d{6,})\.(?P<suffix>log|sst|dbtmp)"
    r"|LOCK|LOG(\.old\.\d+)?|IDENTITY|CURRENT|MANIFEST-\d+|OPTIONS-\d+(\.dbtmp)?|(0|PROBE)\.dbtmp"
    r"|rocksdict-config\.json|CLOSED\.txt|\.synced|\.logs|\.wal-tail|\.manifest-tail"
)
"""The names in an old directory. One with a number may also be a user's log, such as ``20270103.log``."""
_STRAY = (
    *("lost+found", "aquota.*", "quota.*", "#snapshot", "~snapshot", "@eaDir", ".*"),
    *("core", "core.*", "*.core", "README*", "*.txt", "*.md"),
)
"""Files that file systems, crashes and users commonly leave in an otherwise empty directory."""


def is_engine_file(name: str) -> bool:
    """Return True for SQLite's files and those of the journal."""
    return _ENGINE_FILE.fullmatch(name) is not None


def is_old_file(name: str) -> bool:
    """Return True for a file that only an old directory has."""
    return OLD_FILE.fullmatch(name) is not None


def is_database_file(name: str) -> bool:
    return is_engine_file(name) or is_old_file(name) or name in (LOST_LOG, RESTORING)


def is_own_name(name: str) -> bool:
    """Return True for the files and subdirectories that a node of this release keeps."""
    return (
        is_engine_file(name) or name in (*SUBDIRECTORIES, *_NODE_FILES) or fnmatchcase(name, EARLIER_DAMAGED)
    )


def database_files(path: Path) -> list[Path]:
    return [file for file in path.iterdir() if is_database_file(file.name) and not file.is_dir()]


def used_bytes(path: Path) -> int:
    """Return the total size of SQLite's files and the journal."""
    total = 0
    for name in filter(is_engine_file, os.listdir(path)):
        with suppress(FileNotFoundError):
            total += (path / name).stat().st_size
    return total


def find_foreign(names: Collection[str]) -> str | None:
    """Return the first name that suggests that the directory has another use, or None."""
    # Alone, a name such as ``20270103.log`` is more likely to be another program's.
    is_old = any(name == CONVERTING or name.startswith(("MANIFEST-", "rocksdict-")) for name in names)
    for name in sorted(names):
        is_ours = is_database_file(name) or name in (*SUBDIRECTORIES, *_NODE_FILES)
        is_ours = is_ours and (is_old or not name.endswith(".log"))
        if not is_ours and not any(fnmatchcase(name, pattern) for pattern in (EARLIER_DAMAGED, *_STRAY)):
            return name
    return None


def unused_path(path: Path, suffix: str = "") -> Path:
    """Append ``suffix`` to ``path``, preceded by ``.1``, ``.2`` and so on if that name is taken."""
    names = (f"{path}.{number}{suffix}" if number else f"{path}{suffix}" for number in count())
    return Path(next(name for name in names if not os.path.lexists(name)))


def sync_directory(path: Path) -> None:
    """Fsync the directory ``path``, so that new or renamed files survive a power loss."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_durably(descriptor)
    finally:
        os.close(descriptor)
