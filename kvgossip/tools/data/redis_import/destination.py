"""Decides where the node stores each imported key, and finds the keys that Redis clients could not read.

The node can store a string, a hash and a set under one name, and Redis clients see only the first of these.
A hash that is imported under the name of an existing string would therefore be *hidden*.
"""

from collections.abc import Collection
from dataclasses import dataclass

from kvgossip.client import listings
from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.database_names import RESERVED_PREFIX, encode_name, string_key_of
from kvgossip.model.ids import Key, Kind, kind_of, make_key, name_of
from kvgossip.tools.data.redis_import.report import Skipped
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import read_current_values
from kvgossip.tools.remote.nodes import Nodes

_NO_DATABASES = (
    "the node supports only text keys in database 0; rename the keys that an older release"
    f" has stored under {RESERVED_PREFIX.decode()}"
)


@dataclass(frozen=True, slots=True)
class Destination:
    database: int
    prefix: bytes
    has_databases: bool
    """False if the node would treat the stored form of a key as an ordinary name in database 0."""

    def key_of(self, kind: Kind, name: bytes) -> Key | Skipped:
        """Return the storage key for a Redis key, or say why it has none."""
        full_name = self.prefix + name
        stored = encode_name(kind, self.database, full_name)
        if not full_name:
            return Skipped("the name is empty", name)
        if stored != full_name and not self.has_databases:
            return Skipped(_NO_DATABASES, name)
        if len(stored) > KEY_BYTES_MAX:
            subject = "the name" if stored == name else "with the prefix, the name"
            return Skipped(f"{subject} is longer than {KEY_BYTES_MAX:,} bytes", name)
        return make_key(kind, stored)


def find_hidden(nodes: Nodes, collections: Collection[Key]) -> dict[Key, str]:
    """Return the hashes and sets that would be hidden, each with the name of the type that hides it."""
    strings = read_current_values(nodes, [string_key_of(key) for key in collections])
    hidden = {key: "string" for key, string in zip(collections, strings, strict=True) if string.values}
    client = Client(nodes)
    for key in collections:
        if kind_of(key) is Kind.SET and key not in hidden and _has_hash(client, name_of(key)):
            hidden[key] = "hash"
    return hidden


def _has_hash(client: Client, name: bytes) -> bool:
    return bool(list(client.iterate(listings.elements("map", raw(name), limit=1))))
