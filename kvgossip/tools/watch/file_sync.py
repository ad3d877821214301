"""Implements ``kvgossip watch --files``: mirrors keys into a directory, one file per key.

A file is named after its key, without the prefix. Every character except letters, digits and ``_.-~`` is
percent-encoded, including slashes and a leading dot, so all files lie directly in the directory. The key that
equals the prefix is named ``%``. A name of more than 200 characters is truncated, and gets ``~`` and a hash
appended.

Files are replaced by an atomic rename, so a reader sees either the old value or the new one. Only one watch
can use a directory at a time, and it must start out empty. The manifest ``.kvgossip-watch`` logs the files
that the watch has written, and no other file is ever changed or removed:

    {"source": "kv keys that begin with 'nginx/'"}
    {"origin": 1, "cluster_id": "01a2…", "token": "lwHP…"}
    {"file": "site.conf", "origin": 1, "etag": "…"}
    {"access": "site.conf", "mode": 416, "user": 0, "group": 33}
    {"gone": "site.conf"}

A directory that the watch creates is private. If a user changes a file's mode, owner or group, the manifest
records that *access*, so that the file has it again when its key returns after a delete or an expiry.

A file's *origin* is the cluster that last sent its key. No other cluster can remove it (``file_origin.py``).
"""

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from xxhash import xxh3_64_hexdigest

from kvgossip.durable_sync import sync_durably
from kvgossip.store.directory.files import sync_directory
from kvgossip.terminal.exit_code import CommandError

MANIFEST = ".kvgossip-watch"
_TEMPORARY = f"{MANIFEST}.new"
NAME_CHARS_MAX = 200
MANIFEST_SLACK_LINES = 1_000
"""The manifest is compacted once it exceeds twice the number of its records by this many lines."""
REMEMBERED_MODES_MAX = 10_000
"""The access of this many files is recorded. It outlives their keys, so the oldest record has to give way."""
UNRECORDED = 0
"""The origin number of the files that a release up to 0.5.0 wrote."""


class Origin(NamedTuple):
    """What is known of a cluster that files came from. Either field may be empty."""

    cluster_id: str = ""
    token: str = ""
    """A watch token that covers at least one write of the cluster."""


class FileRecord(NamedTuple):
    origin: int
    """The number of the origin, which only has a meaning within the manifest."""
    etag: str


class Access(NamedTuple):
    mode: int
    user: int
    group: int

    @classmethod
    def of(cls, path: Path) -> Access:
        status = path.stat()
        return cls(status.st_mode & 0o777, status.st_uid, status.st_gid)


def file_name(key_suffix: str) -> str:
    """Return the file name for a key, given the part that follows the watched prefix."""
    name = quote(key_suffix, safe="") or "%"
    if name.startswith("."):
        name = f"%2E{name[1:]}"
    if len(name) > NAME_CHARS_MAX:
        name = f"{name[:NAME_CHARS_MAX]}~{xxh3_64_hexdigest(key_suffix.encode())}"
    return name


class DirectoryMirror:
    """The mirror directory of one watch, which stays locked until ``close``.

    When a watch starts, or cannot resume after a disconnect, the node sends all current keys but not the
    deletes that were missed. This is a *resync*: the files whose keys were not sent are removed at its end.
    """

    def __init__(self, directory: Path, source: str) -> None:
        """``source`` identifies the watch. Raises ``CommandError`` if another one owns the directory."""
        self._directory = directory
        self._source = source
        self._origins: dict[int, Origin] = {}
        self._current = UNRECORDED
        """The origin number of the cluster that serves the watch."""
        self._accesses: dict[str, Access] = {}
        """The access of each present or deleted file that a user has changed, oldest first."""
        with self._writing():
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock = os.open(directory, os.O_RDONLY)
            self._take_lock()
            self._records = self._read_manifest()
            self._default_access = self._probe_access()
            self._write_manifest()
        self._stale: set[str] = set(self._records)
        """Existing files whose keys the watch has not sent since it last started over."""
        self.protected: set[str] = set()
        """Files of an earlier run that a resync keeps, because the node may never have had their keys."""

    def close(self) -> None:
        """Release the directory lock."""
        os.close(self._lock)

    # -- origins

    @property
    def origin(self) -> Origin:
        return self._origins.get(self._current, Origin())

    def other_origins(self) -> dict[int, Origin]:
        """Return the origins of the files that are not known to have come from the current one, by number."""
        numbers = {record.origin for record in self._records.values()} - {self._current}
        return {number: self._origins.get(number, Origin()) for number in sorted(numbers)}

    def start_origin(self) -> None:
        """Treat the cluster that serves the watch from now on as one that no file has come from."""
        self._current = max([self._current, *self._origins, *self.other_origins()]) + 1

    def update_origin(self, *, cluster_id: str = "", token: str = "") -> None:
        """Record what is given about the current origin. Raises ``CommandError``."""
        origin = Origin(cluster_id or self.origin.cluster_id, token or self.origin.token)
        if origin != self.origin:
            self._origins[self._current] = origin
            with self._writing():
                self._append_to_manifest({"origin": self._current, **origin._asdict()})

    def merge_origin(self, number: int) -> None:
        """Attribute the files of an origin to the current one. Raises ``CommandError``."""
        if number == self._current:
            return
        for name, record in self._records.items():
            if record.origin == number:
                self._records[name] = record._replace(origin=self._current)
        with self._writing():
            self._write_manifest()

    def foreign_files(self) -> dict[str, FileRecord]:
        """Return the files that a resync keeps because they have another origin."""
        return {name: record for name, record in self._records.items() if record.origin != self._current}

    def record_of(self, key_suffix: str) -> FileRecord | None:
        return self._records.get(file_name(key_suffix))

    def read(self, key_suffix: str) -> tuple[bytes | None, float]:
        """Return the content of a key's file and its modification time in ms, or None and 0."""
        path = self._directory / file_name(key_suffix)
        try:
            return path.read_bytes(), path.stat().st_mtime * 1_000
        except OSError:
            return None, 0

    def last_modified_ms(self, origin: int) -> float:
        """Return when the newest file of an origin was written, or 0 if it has none."""
        latest_s = 0.0
        for name, record in self._records.items():
            if record.origin == origin:
                with suppress(OSError):
                    latest_s = max(latest_s, (self._directory / name).stat().st_mtime)
        return latest_s * 1_000

    # -- files

    def protect_existing(self) -> None:
        """Exempt each existing file from ``finish_resync`` until the watch reports its key.

        This is for a node that has not reached its seeds. It may be empty only because it has not joined its
        cluster yet, which must not wipe the directory.
        """
        self.protected = set(self._records)

    def start_resync(self) -> None:
        """Mark all files as stale. ``finish_resync`` removes those whose keys the watch has not resent."""
        self._stale = set(self._records)

    def put(self, key_suffix: str, value: bytes, etag: str = "") -> bool:
        """Store a value, and return whether the file changed. Raises ``CommandError``."""
        name = file_name(key_suffix)
        self._stale.discard(name)
        self.protected.discard(name)
        path = self._directory / name
        record = FileRecord(self._current, etag)
        with self._writing():
            if name not in self._records and os.path.lexists(path):
                raise CommandError(f"{path} exists but was not written by this watch; move it elsewhere")
            if self._records.get(name) != record:  # first, so that a crash leaves no unlisted file
                is_new = name not in self._records
                self._records[name] = record
                self._append_to_manifest({"file": name, **record._asdict()}, syncs=is_new)
            self._record_access(name)
            if path.exists() and path.read_bytes() == value:
                return False
            self._write(name, value)
        return True

    def delete(self, key_suffix: str) -> bool:
        """Delete a key's file unless it has another origin, and return whether that happened."""
        return self._remove([file_name(key_suffix)])

    def finish_resync(self) -> bool:
        """Remove stale files once the watch has caught up. Return whether there were any."""
        return self._remove(sorted(self._stale - self.protected))

    def _remove(self, names: Iterable[str]) -> bool:
        records = self._records
        removed = [name for name in names if name in records and records[name].origin == self._current]
        with self._writing():
            for name in removed:
                self._record_access(name)
                (self._directory / name).unlink(missing_ok=True)
                del records[name]
                self._append_to_manifest({"gone": name})
                self._stale.discard(name)
                self.protected.discard(name)
        return bool(removed)

    def _probe_access(self) -> Access:
        """Return what a new file gets, which depends on the umask, the directory and the file system."""
        probe = self._directory / _TEMPORARY
        probe.unlink(missing_ok=True)
        probe.touch(exist_ok=False)
        access = Access.of(probe)
        probe.unlink()
        return access

    def _record_access(self, name: str) -> None:
        with suppress(FileNotFoundError):
            access = Access.of(self._directory / name)
            if access != self._accesses.get(name, self._default_access):
                self._remember_access(name, access)
                self._append_to_manifest({"access": name, **access._asdict()})

    def _remember_access(self, name: str, access: Access) -> None:
        self._accesses.pop(name, None)
        self._accesses[name] = access
        if len(self._accesses) > REMEMBERED_MODES_MAX:
            del self._accesses[next(iter(self._accesses))]

    def _take_lock(self) -> None:
        try:
            flock(self._lock, LOCK_EX | LOCK_NB)
        except BlockingIOError:
            self.close()
            raise CommandError(
                f"another watch is using {self._directory}; choose another directory"
            ) from None
        except OSError as error:
            self.close()
            raise CommandError(
                f"{self._directory} cannot be locked: {error.strerror}; use a file system that offers locks"
            ) from None

    def _read_manifest(self) -> dict[str, FileRecord]:
        try:
            # drop a last line torn by a crash
            *lines, _ = (self._directory / MANIFEST).read_text().split("\n")
            first, *entries = [json.loads(line) for line in lines]
            source = first["source"]
            records: dict[str, FileRecord] = {}
            for line in entries:
                records.pop(line.get("gone", ""), None)
                number = int(line.get("origin", UNRECORDED))
                if "file" in line:
                    records[str(line["file"])] = FileRecord(number, str(line.get("etag", "")))
                elif "access" in line:
                    access = Access(int(line["mode"]) & 0o777, int(line["user"]), int(line["group"]))
                    self._remember_access(str(line["access"]), access)
                elif "origin" in line:
                    self._origins[number] = Origin(str(line["cluster_id"]), str(line["token"]))
        except FileNotFoundError:
            if any(self._directory.iterdir()):
                raise CommandError(
                    f"{self._directory} is not empty; choose a new or empty directory"
                ) from None
            return {}
        except ValueError, KeyError, TypeError, AttributeError, OverflowError:
            raise CommandError(f"{self._directory / MANIFEST} is corrupt; empty the directory") from None
        if source != self._source:
            raise CommandError(
                f"{self._directory} already mirrors {source}; empty it, or choose another directory"
            )
        # Listed files may be deleted, so an edited manifest must not name itself or another directory.
        return {
            name: records[name] for name in records if "/" not in name and name not in (MANIFEST, ".", "..")
        }

    def _write_manifest(self) -> None:
        in_use = {self._current, *self.other_origins()}
        self._origins = {number: origin for number, origin in self._origins.items() if number in in_use}
        lines = [
            {"source": self._source},
            *({"origin": number, **origin._asdict()} for number, origin in self._origins.items()),
            *({"file": name, **record._asdict()} for name, record in sorted(self._records.items())),
            *({"access": name, **access._asdict()} for name, access in self._accesses.items()),
        ]
        self._line_count = len(lines)
        self._write(MANIFEST, "".join(f"{json.dumps(line)}\n" for line in lines).encode())

    def _append_to_manifest(self, line: dict[str, object], *, syncs: bool = False) -> None:
        """Log a change that has already been made in memory."""
        with (self._directory / MANIFEST).open("a") as file:
            file.write(f"{json.dumps(line)}\n")
            if syncs:
                file.flush()
                sync_durably(file.fileno())
        self._line_count += 1
        if self._line_count > 2 * (len(self._records) + len(self._accesses)) + MANIFEST_SLACK_LINES:
            self._write_manifest()

    def _write(self, name: str, data: bytes) -> None:
        """Replace a file atomically, keeping its mode and, where permitted, its owner and group."""
        temporary = self._directory / _TEMPORARY
        temporary.unlink(missing_ok=True)  # a crash may have left it, with another file's mode
        try:
            old: Access | None = Access.of(self._directory / name)
        except FileNotFoundError:
            old = self._accesses.get(name)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if old is None else 0o600)
        with open(descriptor, "wb") as file:
            if old is not None:
                with suppress(OSError):
                    os.fchown(descriptor, -1, old.group)
                with suppress(OSError):  # some file systems have no modes, and only root can change the owner
                    os.fchmod(descriptor, old.mode)
                    os.fchown(descriptor, old.user, -1)
            file.write(data)
            if name == MANIFEST:  # the next start rewrites any other file that a power cut has emptied
                file.flush()
                sync_durably(descriptor)
        os.replace(temporary, self._directory / name)
        if name == MANIFEST:
            sync_directory(self._directory)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise CommandError(f"{self._directory} cannot be written: {error.strerror or error}") from None
