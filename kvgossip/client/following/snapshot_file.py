"""A copy of some keys in a file, so that a process can start while no node answers."""

import json
import os
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from kvgossip.client.entry import Entry

FORMAT = 1


class SavedCopy(NamedTuple):
    token: str
    """Where a node goes on."""
    age_s: float
    """How long ago a node last said that this is all."""
    entries: Mapping[str, Entry]
    """By the names of the keys without the prefix."""


def write_copy(file: str, prefix: str, copy: SavedCopy) -> None:
    """Write it in place of an older one, and for the owner alone. Raises ``OSError``."""
    document = {
        "format": FORMAT,
        "prefix": prefix,
        "token": copy.token,
        "heard_ms": int((time.time() - copy.age_s) * 1_000),
        "items": {
            name: {
                "value_base64": b64encode(entry.body).decode(),
                "type": entry.type,
                "etag": entry.etag,
                "expires_ms": entry.expires_ms,
            }
            for name, entry in copy.entries.items()
        },
    }
    temporary = f"{file}.{os.getpid()}"  # several processes may keep the same copy
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as opened:
            json.dump(document, opened)
        os.replace(temporary, file)
    except OSError:
        with suppress(OSError):
            os.unlink(temporary)
        raise


def read_copy(file: str, prefix: str) -> SavedCopy | None:
    """None if there is none, or one of other keys. Raises ``OSError``, or ``ValueError`` for another file."""
    try:
        with open(file, encoding="utf-8") as opened:
            document = json.load(opened)
    except FileNotFoundError:
        return None
    try:
        if document["format"] != FORMAT or document["prefix"] != prefix:
            return None
        entries = {name: Entry.of_json(prefix + name, item) for name, item in document["items"].items()}
        age_s = max(time.time() - document["heard_ms"] / 1_000, 0.0)
        return SavedCopy(str(document["token"]), age_s, entries)
    except (KeyError, TypeError, AttributeError):
        raise ValueError("the file was not written by follow()") from None
