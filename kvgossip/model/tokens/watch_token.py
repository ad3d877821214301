"""Watch tokens, with which a client can resume a watch, even on another node.

Most writes are old and known to every member. A token therefore refers to the issuing node's GC horizon as
its *base*, and lists only the later writes. The horizon cannot advance while a member is down, so that list
grows with every node that joins and leaves. If it exceeds ``CLOCKS_BYTES_MAX``, the base is instead a
*checkpoint*: a more recent node clock that the issuing node keeps in memory. A node that does not know a
token's base cannot resume from that token, and the watch starts over.

    body = msgpack([format, scope, horizon or checkpoint ID, wall ms, expires ms, after, clock, required])
    clock = [[writer, first, last, …]…]

If the watched set or map has a cutoff, the body ends with that. During the initial scan of many keys, each
event has its own token, of the form ``<token for the start of the scan>.<last delivered key in base64url>``.
An exact token (``WatchToken.is_exact``) ends with a dot and no key.
"""

from base64 import b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

import msgpack
from xxhash import xxh3_64_intdigest

from kvgossip.errors import TokenError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.gc.horizon import INITIAL_HORIZON, NO_HORIZON, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.envelope import seal, unseal

TOKEN_FORMAT = 1
EXACT_SUFFIX = "."
CLOCKS_BYTES_MAX = 2_250
"""The size limit for a token's clocks. It allows about 150 writers, and makes 3,000 characters in base64.

Even with the longest key, a token then fits in the 8 KiB that nodes and most proxies allow for a request
target.
"""

CHECKPOINTS_MAX = 32
UNKNOWN_CHECKPOINT = -1
"""An ID that matches no checkpoint."""
_LABEL = b"seen:"
"""Prefixed to the MAC input, so that a watch token cannot pass as a session token or causal context."""
_WRITER_BYTES_MIN = 12
"""The minimum encoded size of one writer with a random ID."""


@dataclass(frozen=True, slots=True)
class WatchToken:
    """The position of a watch: the client has received the keys in ``scope`` as of ``clock`` or later."""

    scope: int
    """A hash of the watched key or prefixes, which detects a token from a different watch."""
    clock: NodeClock
    """The dots of the writes whose effects the client is certain to have received."""
    wall_ms: int
    """Expirations up to this time have been delivered."""
    expires_ms: int = 0
    """The latest expiry time among the delivered values, or 0 if none expires.

    It tells the resuming node whether any value may have expired while the client was away.
    """
    after: Key | None = None
    """Where an unfinished scan resumes, inclusive: just after the last delivered key. None after the scan."""
    required: NodeClock | None = None
    """The writes that a node must have before it resumes the watch, or None if ``clock`` suffices.

    Events carry current values, which can be newer than ``clock``. A node that lacks any of these writes
    might send older data than the client already has.
    """
    cutoff: Timestamp = TIMESTAMP_ZERO
    """In a watch of a set or map, the timestamp below which the client considers elements expired."""
    is_exact: bool = False
    """True if the client holds no value that expires by ``wall_ms``, so that no expiry need be repeated.

    Only the end of a complete long poll guarantees that. A stream can break just after a node with a slower
    clock has sent such a value, and before its own token. ``encode_token`` therefore drops this field.
    """

    def writers(self) -> set[ReplicaId]:
        """Return the writers of all writes that the client may have received."""
        clock = self.clock if self.required is None else self.required
        return set(clock.ranges)


class Checkpoints:
    """One node's checkpoints, in an LRU cache.

    An ID is the hash of its clock, so any node with exactly that clock can resolve it too. IDs are negative,
    so they differ from GC horizon IDs.
    """

    def __init__(self) -> None:
        self._clocks: dict[int, NodeClock] = {}

    def __iter__(self) -> Iterator[tuple[int, NodeClock]]:
        """Yield IDs and clocks, most recently used first."""
        return iter(list(reversed(self._clocks.items())))

    def add(self, clock: NodeClock) -> int:
        """Store ``clock`` and return its ID."""
        checkpoint_id = _id_of(clock)
        self._clocks[checkpoint_id] = clock
        self.mark_used(checkpoint_id)
        if len(self._clocks) > CHECKPOINTS_MAX:
            del self._clocks[next(iter(self._clocks))]
        return checkpoint_id

    def mark_used(self, checkpoint_id: int) -> None:
        """Make a checkpoint the last to be evicted, when a new token refers to it. A lookup is not a use."""
        self._clocks[checkpoint_id] = self._clocks.pop(checkpoint_id)

    def find(self, checkpoint_id: int, current: NodeClock) -> NodeClock | None:
        """Look up a clock by ID. If the ID is that of the node's ``current`` clock, cache that first."""
        if checkpoint_id not in self._clocks and checkpoint_id == _id_of(current):
            self.add(current)
        return self._clocks.get(checkpoint_id)


def encode_token(
    secret: ClusterSecret, token: WatchToken, gc_horizon: GcHorizon, checkpoints: Checkpoints | None = None
) -> str:
    """Encode ``token`` relative to this node's GC horizon, or in full if it does not cover the horizon.

    A token that would be too long uses the node's ``checkpoints``. If none are passed, the checkpoint is not
    retained, and a client that resumes from the token may have to restart its watch.
    """
    # ``NO_HORIZON`` stands for an empty base. ``INITIAL_HORIZON``, which applies until the cluster first
    # agrees on a horizon, covers no writes and so would save nothing.
    base, base_id = NodeClock(), NO_HORIZON
    # Decoding adds the whole base to the clock, so the client must have every write in the base.
    if gc_horizon != INITIAL_HORIZON and token.clock.includes(gc_horizon.seen):
        base, base_id = gc_horizon.seen, gc_horizon.id
    clocks = _clock_deltas(token, base)
    if clocks is None:
        base_id, clocks = _relative_to_checkpoint(token, checkpoints or Checkpoints())
    times = token.wall_ms, token.expires_ms
    fields = [TOKEN_FORMAT, token.scope, base_id, *times, token.after, *clocks]
    if token.cutoff:
        fields.append(token.cutoff)
    body: bytes = msgpack.packb(fields)
    return seal(secret, _LABEL, body)


def token_at(token: str, key: Key) -> str:
    """Return the token for a scan that has reached ``key``, given the ``token`` for the start of the scan.

    ``token`` must have been encoded with the empty key as its ``after``. If ``after`` is None, the scan
    counts as finished, and decoding ignores ``key``.

    The key is outside the MAC, so one signed token serves many events. A client that alters the key only
    moves its own scan position.
    """
    return f"{token}.{urlsafe_b64encode(key).decode()}"


def decode_token(
    secret: ClusterSecret, text: str, find_base: Callable[[int], NodeClock | None]
) -> WatchToken | None:
    """Verify and decode a token. Return None if its base is unknown on this node.

    ``find_base`` maps the ID of a GC horizon or checkpoint to its clock. Raises ``TokenError`` (the client's
    fault) unless this cluster issued the token.
    """
    is_exact = text.endswith(EXACT_SUFFIX)
    text, _, last_key = text.partition(".")
    body = unseal(secret, _LABEL, text)
    format_, *fields = msgpack.unpackb(body)
    if format_ != TOKEN_FORMAT:
        raise TokenError("the token has an unknown format version; start again without a token")
    scope, base_id, wall_ms, expires_ms, after, clock, required, *optional = fields
    if last_key and after is not None:
        # Appending a zero byte gives the smallest key above the last delivered one.
        after = _decode_key(last_key) + b"\0"
    base = NodeClock() if base_id == NO_HORIZON else find_base(base_id)
    if base is None:
        return None
    return WatchToken(
        scope,
        _apply_delta(base, clock),
        wall_ms,
        expires_ms,
        None if after is None else Key(after),
        None if required is None else _apply_delta(base, required),
        cutoff=optional[0] if optional else TIMESTAMP_ZERO,
        is_exact=is_exact and after is None,
    )


def read_base_id(secret: ClusterSecret, text: str) -> int:
    """Return the ID of the base of a token that ``decode_token`` has accepted."""
    sealed, _, _ = text.partition(".")
    _format, _scope, base_id, *_ = msgpack.unpackb(unseal(secret, _LABEL, sealed))
    return int(base_id)


class _ClockDeltas(NamedTuple):
    """A token's two clocks without the intervals of the base, as one list of numbers per writer."""

    clock: list[list[int]]
    required: list[list[int]] | None


def _id_of(clock: NodeClock) -> int:
    """Hash ``clock`` to an ID below ``UNKNOWN_CHECKPOINT``. The shift keeps it within a signed 64 bits."""
    return UNKNOWN_CHECKPOINT - 1 - (xxh3_64_intdigest(encode_clock(clock)) >> 2)


def _decode_key(text: str) -> bytes:
    """Raises ``TokenError``."""
    try:
        return b64decode(text.encode("ascii"), altchars=b"-_", validate=True)
    except ValueError:
        raise TokenError("the token was truncated or modified; send it back unchanged") from None


def _relative_to_checkpoint(token: WatchToken, checkpoints: Checkpoints) -> tuple[int, _ClockDeltas]:
    """Return a checkpoint ID and the deltas from it. Create a checkpoint if none is recent enough.

    Even with ``token.clock`` itself as the checkpoint, the token must list what ``required`` adds to that
    clock. If that is too much, return ``UNKNOWN_CHECKPOINT``. No node can resolve this ID, so a client that
    resumes from the token starts over.
    """
    for base_id, base in checkpoints:
        if not token.clock.includes(base):
            continue
        clocks = _clock_deltas(token, base)
        if clocks is not None:
            checkpoints.mark_used(base_id)
            return base_id, clocks
    clocks = _clock_deltas(token, token.clock)
    if clocks is None:  # hundreds of writers have appeared since the token last advanced
        return UNKNOWN_CHECKPOINT, _ClockDeltas(clock=[], required=None)
    return checkpoints.add(token.clock), clocks


def _clock_deltas(token: WatchToken, base: NodeClock) -> _ClockDeltas | None:
    """Return the token's clocks relative to ``base``, or None if they are too large."""
    # Skip the encoding if the writers that ``base`` lacks would exceed the limit on their own.
    if len(token.clock.ranges) - len(base.ranges) > CLOCKS_BYTES_MAX // _WRITER_BYTES_MIN:
        return None
    required = None if token.required is None else _delta(token.required, base)
    clocks = _ClockDeltas(_delta(token.clock, base), required)
    return clocks if len(msgpack.packb(clocks)) <= CLOCKS_BYTES_MAX else None


def _delta(clock: NodeClock, base: NodeClock) -> list[list[int]]:
    """Return the intervals of ``clock`` that ``base`` does not have."""
    delta: list[list[int]] = []
    for writer, intervals in sorted(clock.ranges.items()):
        base_intervals = base.ranges.get(writer, ())
        if intervals != base_intervals:
            added = [interval for interval in intervals if interval not in base_intervals]
            delta.append([writer, *chain.from_iterable(added)])
    return delta


def _apply_delta(base: NodeClock, delta: list[list[int]]) -> NodeClock:
    intervals = {}
    for writer, *bounds in delta:
        firsts, lasts = bounds[::2], bounds[1::2]
        intervals[ReplicaId(writer)] = tuple(zip(firsts, lasts, strict=True))
    return base.join(NodeClock(intervals))
