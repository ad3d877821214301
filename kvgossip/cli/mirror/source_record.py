"""What a mirror remembers of its source cluster, so that it recognizes the cluster after a restart.

The record is a small JSON file without keys, values or credentials. ``source_identity.py`` uses it.
"""

import os
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path

import msgspec

from kvgossip.cli.files.atomic_output import atomic_output
from kvgossip.cli.terminal.exit_code import CommandError


class SourceRecord(msgspec.Struct):
    sessions: list[str]
    """Session tokens that together cover the writes that were mirrored. Empty before the first run."""
    cluster_id: str | None = None
    """Known only to an account with the ``observe`` permission."""
    writers: list[str] = []
    """The random IDs of the nodes that wrote mirrored values, oldest first."""
    watch_token: str = ""
    """A recent position in the changes of the first key range."""


class RecordFile:
    """Stores one record. Both methods raise ``CommandError``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved = b""

    def load(self) -> SourceRecord:
        try:
            return msgspec.json.decode(self._saved or self._path.read_bytes(), type=SourceRecord)
        except FileNotFoundError:
            return SourceRecord(sessions=[])
        except OSError as error:
            raise CommandError(f"{self._path}: {error.strerror}; choose another --state-file") from None
        except (msgspec.DecodeError, UnicodeError):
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
