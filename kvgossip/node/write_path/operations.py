"""What a client asks of its node: to write a key, to add to a number, to move an end, or to end a whole."""

from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key


@dataclass(frozen=True, slots=True)
class Condition:
    """What a client demands of the entry that it replaces, as this node holds it (RFC 9110, section 13.1).

    Versions without quotes; ``("*",)`` means any live value, and None no demand.
    """

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None

    @property
    def is_compare_and_set(self) -> bool:
        """True if the write may take the place of certain versions only.

        Of several such writes one at most succeeds, so each makes a new version. None of them is a repeat:
        after the first one its version is gone.
        """
        return self.if_match not in (None, ("*",))

    def holds(self, etag: str | None, *, is_live: bool) -> bool:
        """``etag``: the version of the entry; a tombstone's is matched by nothing, as there is no value."""
        if self.if_match is not None and not _matches(self.if_match, etag, is_live):
            return False
        return self.if_none_match is None or not _matches(self.if_none_match, etag, is_live)


def _matches(etags: tuple[str, ...], etag: str | None, is_live: bool) -> bool:
    return is_live and (etags == ("*",) or etag in etags)


NO_CONDITION = Condition()


class Write(NamedTuple):
    """A PUT, or with ``value`` None a DELETE.

    A DELETE of an ``mv`` key without a context deletes what this node holds now; a PUT without one is
    concurrent with everything. A write of an element replaces what this node holds.
    """

    key: Key
    value: Value | None
    context: VersionVector | None = None
    condition: Condition = NO_CONDITION
    account: str = ""
    """Who asked for it, for the history. Empty on a node without accounts."""


class Increment(NamedTuple):
    """Add to the number of a ``kv`` key or of a field of a map."""

    key: Key
    amount: int
    expires_ms: int = 0
    """When the number ends, if it begins with this; 0 for never."""
    condition: Condition = NO_CONDITION
    idempotency_key: Key | None = None
    """Where to note that this was done, so that a repeat is answered and not done again."""


class Touch(NamedTuple):
    """Let a ``kv`` key, or a set or map as a whole, end at another time; 0 for never."""

    key: Key
    expires_ms: int
    condition: Condition = NO_CONDITION


class DropCollection(NamedTuple):
    """End a set or map that has an end, as a whole: also what this node has not seen of it.

    What is left of it afterwards, or if it has no end, is to be deleted element by element.
    """

    key: Key


class SetPolicy(NamedTuple):
    """Keep the history of the keys that start with ``key``. A ``keep_ms`` of 0 switches that off."""

    key: Key
    keep_ms: int
    versions_max: int


class Purge(NamedTuple):
    """Blank the values of all versions that a key has had so far, in its history."""

    key: Key


Change = Write | Increment | Touch | DropCollection | SetPolicy | Purge
