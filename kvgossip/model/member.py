"""Members of the cluster, merged like data.

A member has two parts, and each has its own merge.

* Its *record* is what it says of itself. Only the member writes it, under a generation (raised at every
  start) and a version (raised at every change). The merge is a maximum by (generation, version), as in
  Scuttlebutt (van Renesse, Dumitriu, Gough, Thomas 2008).
* Its *standing* is whether the cluster takes it for alive. The merge is a maximum by (generation,
  incarnation, state). Any node may claim a worse state for the present incarnation. Only the member itself
  raises the incarnation, and so refutes the claim (SWIM: Das, Gupta, Motivala 2002). We leave the paper where
  it lets *down* outrank every incarnation: see ADR 0019.

Both can travel by any path, any number of times, in any order.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from enum import IntEnum

from kvgossip.config import FEATURES
from kvgossip.errors import EncodingError
from kvgossip.model.ids import Address, Generation, ReplicaId

NODE_NAME_CHARS_MAX = 64
ADDRESS_CHARS_MAX = 262
"""A DNS name has at most 255 characters; then a colon and a port."""
ZONE_CHARS_MAX = 32
TAGS_MAX = 16
"""Tags of a member."""
TAG_KEY_CHARS_MAX = 32
TAG_VALUE_CHARS_MAX = 64
HEALTH_PROBLEMS_MAX = 8
"""Troubles that a member tells at a time."""
HEALTH_PROBLEM_CHARS_MAX = 32
STARTING = "starting"
"""The trouble of an empty member that does not know yet whether its cluster holds data."""
DATA_INCOMPLETE = "data-incomplete"
"""The trouble of a member that has not finished copying the cluster's data."""
STOPPING = "stopping"
"""The trouble of a member that has begun to leave."""
TEXT_BYTES_MAX = 3 << 10
"""For all texts of a member together. A record must fit into half a message, or it could never be sent."""
HEALTH_PROBLEMS_BYTES = HEALTH_PROBLEMS_MAX * HEALTH_PROBLEM_CHARS_MAX
"""The part of ``TEXT_BYTES_MAX`` that is kept free for troubles. Without it, a node with many tags would send
a record that all others refuse, just when it is in trouble."""
EPHEMERAL_TAG = ("kvgossip.ephemeral", "true")
"""The tag of a member that never returns once it has stopped, such as a container without a volume."""
VERSION_MAX = (1 << 48) - 1
INCARNATION_MAX = (1 << 24) - 1
"""One a second, for half a year without a restart: whoever claims more is lying."""
METRIC_VALUE_MAX = (1 << 63) - 1


class MemberState(IntEnum):
    """The states of a member. Within one incarnation a later one in this list outranks an earlier one."""

    ALIVE = 0
    SUSPECT = 1
    DOWN = 2
    LEFT = 3
    FORGOTTEN = 4


@dataclass(frozen=True, slots=True)
class MemberClaim:
    """A claim about a member: its state, and the start and incarnation that this is about."""

    generation: Generation
    incarnation: int = 0
    state: MemberState = MemberState.ALIVE

    def merge(self, other: "MemberClaim") -> "MemberClaim":
        """The later claim; ``self`` if ``other`` is no news."""
        return other if other.outranks(self) else self

    def outranks(self, other: "MemberClaim") -> bool:
        return self._rank() > other._rank()

    @property
    def is_present(self) -> bool:
        """True if others still send to the member. A suspect is present until it is down."""
        return self.state <= MemberState.SUSPECT

    def worsened(self, state: MemberState) -> "MemberClaim":
        """The claim that the same incarnation is in ``state``."""
        return replace(self, state=state)

    def refuted(self) -> "MemberClaim":
        """The claim by which the member itself refutes this one: alive, in the next incarnation.

        Raises ``EncodingError`` if there is no next incarnation.
        """
        if self.incarnation >= INCARNATION_MAX:
            raise EncodingError(f"incarnation {self.incarnation} cannot be refuted")
        return MemberClaim(self.generation, self.incarnation + 1)

    def check(self) -> None:
        """Raise ``EncodingError`` unless every field is within its bounds. Used for claims from peers."""
        if not (0 < self.generation < 1 << 32 and 0 <= self.incarnation <= INCARNATION_MAX):
            raise EncodingError("a claim's generation or incarnation is out of range")

    def _rank(self) -> tuple[int, int, int]:
        return (self.generation, self.incarnation, self.state)


@dataclass(frozen=True, slots=True)
class Load:
    """What a node reports about its load from time to time. Aggregates are over the same numbers."""

    keys: int = 0
    writes_per_s: int = 0
    cpu_permille: int = 0
    """Of one core."""
    memory_bytes: int = 0
    disk_free_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Member:
    """The record of a member: what it says of itself. ``peer`` and ``api`` are ``host:port``."""

    replica: ReplicaId
    generation: Generation
    version: int
    name: str
    peer: Address
    api: str
    software: str
    zone: str = ""
    features: int = FEATURES
    """The ``FEATURES`` of its release: what it understands."""
    tags: tuple[tuple[str, str], ...] = ()
    """Sorted by key."""
    troubles: tuple[str, ...] = ()
    """Why it should not be chosen to serve, by stable names such as ``disk-full``; sorted."""
    load: Load = field(default_factory=Load)
    root: int = 0
    """The fingerprint of all its entries, some seconds old."""
    entries: int = 0
    """How many it held then, deleted ones included."""
    staleness_ms: int = 0
    """How old its data may be, in steps from a minute on; 0 below that."""

    @property
    def is_fit(self) -> bool:
        """True if it can serve. One that is alive and cannot is a zombie."""
        return not self.troubles

    def merge(self, other: "Member") -> "Member":
        """The later record; ``self`` if ``other`` is no news."""
        return other if other._rank() > self._rank() else self

    def is_restart_of(self, old: "Member") -> bool:
        """True if this is a later start of the same replica."""
        return self.generation > old.generation

    def differs_durably(self, old: "Member") -> bool:
        """True if a field that is kept on disk differs: then the row on disk must be written."""
        return self._persisted_fields() != old._persisted_fields()

    def check(self) -> None:
        """Raise ``EncodingError`` unless every field is within its bounds. Used for records from peers."""
        required = (
            (self.name, NODE_NAME_CHARS_MAX),
            (self.peer, ADDRESS_CHARS_MAX),
            (self.api, ADDRESS_CHARS_MAX),
            (self.software, NODE_NAME_CHARS_MAX),
            *((problem, HEALTH_PROBLEM_CHARS_MAX) for problem in self.troubles),
        )
        if not all(text for text, _ in required):
            raise EncodingError("a node's name, address or health problem is empty")
        if not all(_is_valid_text(text, limit) for text, limit in (*required, (self.zone, ZONE_CHARS_MAX))):
            raise EncodingError("a node's name, address or other metadata is too long or not printable")
        if len(self.troubles) > HEALTH_PROBLEMS_MAX:
            raise EncodingError(f"a member has more than {HEALTH_PROBLEMS_MAX} troubles")
        check_tags(self.tags)
        names = (self.name, self.peer, self.api, self.software, self.zone)
        bytes_count = _utf8_size(names) + sum(map(_utf8_size, self.tags))
        bytes_max = TEXT_BYTES_MAX - HEALTH_PROBLEMS_BYTES
        if bytes_count > bytes_max or bytes_count + _utf8_size(self.troubles) > TEXT_BYTES_MAX:
            raise EncodingError(
                f"a node's name, addresses, tags and other metadata total more than {bytes_max:,} bytes"
            )
        if not (0 < self.replica < 1 << 64 and 0 < self.generation < 1 << 32):
            raise EncodingError("a member's replica id or generation is out of range")
        if not (0 <= self.version <= VERSION_MAX and 0 <= self.features < 1 << 16):
            raise EncodingError("a member's version is out of range")

    def _persisted_fields(self) -> tuple[object, ...]:
        texts = (self.name, self.peer, self.api, self.software, self.zone)
        return (self.generation, texts, self.features, self.tags)

    def _rank(self) -> tuple[object, ...]:
        load = self.load
        metrics = (load.keys, load.writes_per_s, load.cpu_permille, load.memory_bytes, load.disk_free_bytes)
        data_summary = (self.root, self.entries, self.staleness_ms)
        return (
            self.generation,
            self.version,
            self._persisted_fields()[1:],
            self.troubles,
            metrics,
            data_summary,
        )


def check_tags(tags: tuple[tuple[str, str], ...]) -> None:
    """Raise ``EncodingError`` unless each is within its bounds."""
    if len(tags) > TAGS_MAX:
        raise EncodingError(f"there are {len(tags)} tags, but the limit is {TAGS_MAX}")
    for key, value in tags:
        if not (
            key and _is_valid_text(key, TAG_KEY_CHARS_MAX) and _is_valid_text(value, TAG_VALUE_CHARS_MAX)
        ):
            raise EncodingError(
                f"a tag's key must be 1 to {TAG_KEY_CHARS_MAX} printable characters, and its value at most"
                f" {TAG_VALUE_CHARS_MAX}"
            )


def _utf8_size(texts: Iterable[str]) -> int:
    return sum(len(text.encode()) for text in texts)


def _is_valid_text(text: str, chars_max: int) -> bool:
    return len(text) <= chars_max and text.isprintable()


@dataclass(frozen=True, slots=True)
class MemberRow:
    """What a node keeps of a member on its disk. ``since_wall_ms``: since when it is gone, or 0."""

    member: Member
    claim: MemberClaim
    since_wall_ms: int
