"""The keys that a watch follows: one key, some prefixes, or the elements of a set or map."""

from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from kvgossip.model.database_names import prefixed_name
from kvgossip.model.ids import Key


class WatchTarget(NamedTuple):
    """All keys that start with one of ``prefixes``, which must be sorted."""

    prefixes: tuple[Key, ...]
    is_key: bool = False
    """True for a single key, which is the only prefix."""
    collection: Key = Key(b"")
    """The key of the set or map whose elements are watched, or empty.

    The watch also reports this key when the whole set or map expires or is deleted.
    """
    includes_renewals: bool = False
    """True if the client also wants touches."""
    includes_redundant_deletes: bool = True
    """False if the client does not want deletes of keys that had no value on this node."""
    spans_collections: bool = False
    """True if the client follows all sets or maps under the prefixes.

    A token cannot hold a cutoff for each of them, so a resumed watch reports their changed expiry rows.
    """
    scan_wait_ms: int | None = None
    """How long the first scan may wait for a catch-up (``expiry_hold``). None means until it is over."""

    @property
    def scope(self) -> int:
        """A hash that identifies this target on every node.

        A resume token carries it, so that a token from a watch of other keys is detected and causes a reset.

        A client that is permitted to read ``user:`` automatically watches ``@kvgossip-db/0/user:`` too, where
        the keys that are not valid UTF-8 are stored. The hash leaves that second prefix out, because it must
        match the tokens that peers issue and that clients have saved.
        """
        implied = {_prefix_of_non_utf8_keys(prefix) for prefix in self.prefixes}
        explicit = [prefix for prefix in self.prefixes if prefix not in implied]
        return xxh3_64_intdigest(b"\xff".join([*explicit, bytes([self.is_key])]))

    def matches(self, key: Key) -> bool:
        if self.is_key:
            return key in self.prefixes
        return key.startswith(self.prefixes) or key == self.collection

    def upper_bound(self, prefix: Key) -> Key:
        """Return the exclusive end of the key range of ``prefix``. UTF-8 never contains the byte 0xff."""
        # Appending a zero byte gives the next possible key, so that range holds only the key itself.
        return Key(prefix + (b"\0" if self.is_key else b"\xff"))


def _prefix_of_non_utf8_keys(prefix: Key) -> bytes:
    data_type, name = prefix[:1], prefix[1:]
    return data_type + prefixed_name(database=0, name=name)
