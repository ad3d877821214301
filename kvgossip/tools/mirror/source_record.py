"""The record by which a mirror recognizes its source cluster after a restart.

The record is a small JSON file without keys, values or credentials. A mirror saves ``sessions``,
``cluster_id`` and ``has_markers``. The other fields are only read, from the files of mirrors that ran at a
node of release 0.5.0, which stored no markers.
"""

import os
from base64 import urlsafe_b64decode
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path

import msgpack
import msgspec

from kvgossip.service.mirror_markers import AcceptedMirror
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.files.atomic_output import atomic_output


class SourceRecord(msgspec.Struct, omit_defaults=True):
    sessions: list[str]
    """Session tokens that together cover the writes that were mirrored. Empty before the first run."""
    cluster_id: str | None = None
    """A file of release 0.5.0 has it only if the account had the ``observe`` permission."""
    writers: list[str] = []
    """The random IDs of the nodes that wrote mirrored values, oldest first."""
    watch_token: str = ""
    """A recent position in the changes of the first key range."""
    prefixes: list[str] | None = None
    """What the source was accepted for, like the next two fields. Release 0.5.0 saved none of the three."""
    destination_id: str | None = None
    destination_addresses: list[str] = []
    has_markers: bool = False
    """The destination has stored markers, so it decides from then on what is accepted."""
    replaced: list[AcceptedMirror] = []
    """The mirrors in the other direction that this one has replaced, if no marker could say so."""

    @property
    def watched_until_ms(self) -> int:
        """The time at the source when it issued ``watch_token`` (``model/tokens/watch_token.py``), or 0."""
        unpacker = msgpack.Unpacker()
        try:
            unpacker.feed(urlsafe_b64decode(self.watch_token.partition(".")[0]))
            _format, _scope, _base, wall_ms, *_ = unpacker.unpack()
            return int(wall_ms)
        except ValueError, TypeError, msgpack.UnpackException:
            return 0

    def names_destination(self, cluster_id: str, addresses: Iterable[str]) -> bool:
        if self.destination_id:
            return cluster_id == self.destination_id
        return not set(self.destination_addresses).isdisjoint(addresses)


class RecordFile:
    """Stores one record. ``load`` and ``save`` raise ``CommandError``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved = b""

    def has_default_name(self, destination_addresses: Iterable[str], prefixes: Sequence[str]) -> bool:
        """Return True if the name shows that the file belongs to this destination and these prefixes."""
        return self._path.name == default_path(destination_addresses, prefixes).name

    def load(self) -> SourceRecord:
        try:
            return msgspec.json.decode(self._saved or self._path.read_bytes(), type=SourceRecord)
        except FileNotFoundError:
            return SourceRecord(sessions=[])
        except OSError as error:
            raise CommandError(f"{self._path}: {error.strerror}; choose another --state-file") from None
        except msgspec.DecodeError, UnicodeError:
            raise CommandError(
                f"{self._path} is not the state file of a mirror; remove it, or choose another --state-file"
            ) from None

    def save(self, record: SourceRecord) -> None:
        """Replace the file atomically, if the record has changed."""
        encoded = msgspec.json.encode(record)
        if encoded == self._saved:
            return
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with atomic_output(str(self._path.absolute())) as file:
                file.write(encoded)
        except (OSError, CommandError) as error:
            raise CommandError(f"cannot save the state ({error}); choose another --state-file") from None
        self._saved = encoded


def default_path(destination_addresses: Iterable[str], prefixes: Sequence[str]) -> Path:
    """Name the file after the data that it protects, so that a mistaken ``--from`` still finds it."""
    digest = sha256(msgspec.json.encode([sorted(destination_addresses), prefixes])).hexdigest()
    directory = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(directory, "kvgossip", f"mirror-{digest[:16]}.json")
