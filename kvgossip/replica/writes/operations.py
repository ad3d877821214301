"""The write operations that a client can submit to a replica, and their preconditions."""

from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key


@dataclass(frozen=True, slots=True)
class Condition:
    """An HTTP-style precondition on the local version of an entry (RFC 9110, section 13.1).

    Versions are ETags without quotes. ``("*",)`` matches any live value, and None disables the check.
    """

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None

    @property
    def is_compare_and_set(self) -> bool:
        """True if the write may replace only specific versions.

        If several such writes expect the same version, at most one succeeds on a node. A plain write to a
        multi-value (``mv``) key that repeats an existing sibling is treated as a retry and changes nothing. A
        compare-and-set is exempt from that rule and always creates a new version, so a second attempt fails
        its precondition.
        """
        return self.if_match not in (None, ("*",))

    def holds(self, etag: str | None, *, is_live: bool) -> bool:
        """Evaluate the precondition for the entry with version ``etag``. A tombstone matches nothing."""
        required, excluded = self.if_match, self.if_none_match
        if not is_live:
            return required is None
        if required is not None and required != ("*",) and etag not in required:
            return False
        return excluded is None or (excluded != ("*",) and etag not in excluded)


NO_CONDITION = Condition()


class Write(NamedTuple):
    """A PUT, or a DELETE if ``value`` is None.

    On an ``mv`` key without a causal context, a DELETE removes the siblings that this node has, and a PUT is
    concurrent with all of them. A write to a collection element replaces the local state of that element.
    """

    key: Key
    value: Value | None
    context: VersionVector | None = None
    condition: Condition = NO_CONDITION
    account: str = ""
    """The account that made the request, for the history. Empty on a node without accounts."""


class Increment(NamedTuple):
    """Add ``amount`` to the counter at a ``kv`` key or map field."""

    key: Key
    amount: int
    expires_ms: int = 0
    """The expiry time to set if this increment creates the counter. 0 means never."""
    condition: Condition = NO_CONDITION
    idempotency_key: Key | None = None
    """The row in which to store the result, so that a retry returns it without incrementing again."""


class Touch(NamedTuple):
    """Set the expiry time of a ``kv`` key, a set or a map without rewriting its value. 0 removes the TTL."""

    key: Key
    expires_ms: int
    condition: Condition = NO_CONDITION


class DropCollection(NamedTuple):
    """Immediately expire a set or map that has a TTL, including elements that this node has not seen.

    This is only the first step of deleting a collection. It expires the elements with earlier timestamps, or
    none if the collection never had a TTL. The caller must then delete the remaining elements one by one.
    """

    key: Key


class SetPolicy(NamedTuple):
    """Keep the history of the keys that start with ``key``. A ``keep_ms`` of 0 switches that off.

    A replaced version is kept for ``keep_ms``, and each key keeps at most ``versions_max`` versions.
    """

    key: Key
    keep_ms: int
    versions_max: int


class Purge(NamedTuple):
    """Blank the values of all versions that a key has had so far, in its history."""

    key: Key


Change = Write | Increment | Touch | DropCollection | SetPolicy | Purge
