"""The format of a follower's snapshot file (``cache_file``), and which files it may replace.

The path may name a file of the user's by mistake, so every write first checks what is there. A file is *ours*
if it starts as the snapshots of all releases do, or has all their fields. So is what a crash can leave of
one: a part of that start, an empty file, or only zero bytes. A file that we may not read is probably
ours if it has a snapshot's mode, as after a run as root, and is renamed to make room. Anything else is
*foreign*, and is never changed. A symbolic link stays, and the same rules apply to its target.

A snapshot names the node that supplied it, and is loaded only by a client that has this node's URL. The
earliest releases did not record it, so their files count as coming from the client's first node.
"""

import json
import os
import re
import stat
import time
from base64 import b64encode
from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from kvgossip.client.entry import Entry
from kvgossip.client.errors import SettingError
from kvgossip.client.following.subscription import StreamSource
from kvgossip.client.log import log

FORMAT_VERSION = 1
_MODE = 0o600
_FIELDS = {"format", "prefix", "token", "heard_ms", "items"}
_START = re.compile(rb'\{"format": \d+, "prefix": "(?:[^"\\]|\\.)*", "token": "')
_START_BYTES_MAX = 16 << 10
_UP_TO_PREFIX = re.compile(rb'\{"format": \d+, "prefix": "(?:[^"\\]|\\.)*(?:\\?\Z|")')


class ForeignFileError(OSError):
    """The path names something that no follower has written. It is unchanged."""

    def __init__(self) -> None:
        super().__init__("it was not written by follow(); give cache_file another path, or remove the file")


class FollowerSnapshot(NamedTuple):
    token: str
    """The token with which a node resumes the watch."""
    age_s: float
    """Seconds since a node last confirmed that the entries were up to date."""
    entries: Mapping[str, Entry]
    """The entries by key, without the prefix."""
    source: StreamSource
    """The node that the entries came from."""
    renewed: Container[str]
    """The keys of the entries that were being kept alive."""


def check_not_foreign(path: str | os.PathLike[str]) -> None:
    """Raise ``SettingError`` if a snapshot could never be saved at ``path``, because the file is foreign."""
    try:
        _check_is_ours(os.fspath(path))
    except ForeignFileError as error:
        raise SettingError(f"cache_file {path}: {error}") from None
    except OSError:
        pass  # it is missing, or loading it will report the error


def write_snapshot(path: str, prefix: str, snapshot: FollowerSnapshot) -> None:
    """Atomically replace the snapshot file, which only its owner may read. Raises ``OSError``."""
    document = {
        "format": FORMAT_VERSION,
        "prefix": prefix,
        "token": snapshot.token,
        **snapshot.source._asdict(),
        "heard_ms": int((time.time() - snapshot.age_s) * 1_000),
        "items": {
            name: {
                "value_base64": b64encode(entry.body).decode(),
                "type": entry.type,
                "etag": entry.etag,
                "expires_ms": entry.expires_ms,
                **({"renewed": True} if name in snapshot.renewed else {}),
            }
            for name, entry in snapshot.entries.items()
        },
    }
    with suppress(FileNotFoundError):
        _check_is_ours(path)  # before anything is created next to a foreign file
    target = os.path.realpath(path)
    temporary_path = f"{target}.{os.urandom(8).hex()}"  # followers may share the snapshot file
    descriptor = os.open(temporary_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _MODE)
    try:
        with open(descriptor, "w", encoding="utf-8") as stream:
            stream.write(json.dumps(document))
        try:
            os.link(temporary_path, target)  # unlike a rename, this spares a file that has just appeared
        except OSError:  # the target exists, or the file system has no hard links
            with suppress(FileNotFoundError):
                if not _check_is_ours(target):
                    os.rename(target, kept := f"{target}.{os.urandom(8).hex()}.unreadable")
                    log.warning("the cache file %s belongs to another user, and is now %s", target, kept)
            os.replace(temporary_path, target)
    finally:
        with suppress(OSError):
            os.unlink(temporary_path)


def read_snapshot(path: str, prefix: str) -> FollowerSnapshot | None:
    """Load a snapshot. Return None if the file is missing, or has another prefix or format version.

    Raises ``OSError``, or ``ValueError`` if it is damaged.
    """
    try:
        _check_is_ours(path)
        with open(path, encoding="utf-8") as stream:
            document = json.load(stream)
    except FileNotFoundError:
        return None
    try:
        if document["format"] != FORMAT_VERSION or document["prefix"] != prefix:
            return None
        entries = {name: Entry.of_json(prefix + name, item) for name, item in document["items"].items()}
        age_s = max(time.time() - document["heard_ms"] / 1_000, 0.0)
        source = StreamSource(str(document.get("url", "")), str(document.get("cluster_id", "")))
        renewed = {name for name, item in document["items"].items() if item.get("renewed")}
        return FollowerSnapshot(str(document["token"]), age_s, entries, source, renewed)
    except KeyError, TypeError, AttributeError:
        raise ValueError("the file is damaged") from None


def find_node(saved: StreamSource, nodes: Sequence[StreamSource]) -> StreamSource | None:
    """Return the one of ``nodes`` that has the URL of a snapshot's source, in any spelling."""
    if not saved.url:
        return nodes[0] if nodes else saved
    return next((node for node in nodes if _address_of(node.url) == _address_of(saved.url)), None)


def _address_of(url: str) -> tuple[str | None, int | None, str]:
    """Leave out the scheme, the credentials and a trailing slash, which do not change the node."""
    parts = urlsplit(url)
    return parts.hostname, parts.port, parts.path.rstrip("/")


def _check_is_ours(path: str) -> bool:
    """Return True if the file is ours, or False if it is unreadable but has a snapshot's mode.

    Raises ``ForeignFileError`` for a foreign file, and ``OSError`` if any other file cannot be read.
    """
    mode = os.stat(path).st_mode
    if not stat.S_ISREG(mode):  # opening a pipe could block forever
        raise ForeignFileError
    try:
        with open(path, "rb") as stream:
            content = stream.read(_START_BYTES_MAX)
            if _START.match(content):
                return True
            content += stream.read()
    except PermissionError:
        if stat.S_IMODE(mode) == _MODE:
            return False
        raise
    if not (_is_cut_short(content.rstrip(b"\0")) or _has_all_fields(content)):
        raise ForeignFileError
    return True


def _is_cut_short(content: bytes) -> bool:
    """Whether ``content`` is a snapshot that ends before ``_START`` does."""
    if match := _UP_TO_PREFIX.match(content):
        return b', "token": "'.startswith(content[match.end() :])
    return (b'{"format": %d, "prefix": "' % FORMAT_VERSION).startswith(content)


def _has_all_fields(content: bytes) -> bool:
    """Whether ``content`` is a snapshot in another layout, as after a JSON formatter."""
    try:
        document = json.loads(content)
    except ValueError, RecursionError:
        return False
    return isinstance(document, dict) and document.keys() >= _FIELDS
