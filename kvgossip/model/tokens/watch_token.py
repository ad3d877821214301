"""What a client has been shown of the keys: the word for it that every node understands.

A client that follows changes gets it as a *token*, and sends it to any node to go on there. It names writes
by their dots, so a node can tell from an entry whether the client has seen it.

Most writes are old, and every member has them. So a token names the frontier of the node that gave it out
(``model/gc/horizon.py``), and then only what was seen beyond it. If that takes more than
``CLOCKS_BYTES_MAX``, it names a checkpoint instead (``model/tokens/checkpoints.py``).

    body = msgpack([format, scope, frontier or checkpoint, wall ms, expires ms, after, clock, needed])
    clock = [[replica, first, last, …]…]

While a client is shown many keys in order, each event has a token of its own. It is that of a client that was
shown none, and behind a dot the last key that it was shown, in base64url.
"""

from base64 import b64decode, urlsafe_b64encode
from binascii import Error as Base64Error
from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain

import msgpack

from kvgossip.errors import TokenError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.gc.horizon import INITIAL_HORIZON, NO_HORIZON, GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.tokens.checkpoints import UNKNOWN_CHECKPOINT, Checkpoints
from kvgossip.model.tokens.envelope import seal, unseal

TOKEN_FORMAT = 1
CLOCKS_BYTES_MAX = 2_250
"""For the clocks of a token: 3,000 characters, or some 150 writers. With a key of the greatest length, a
token then fits into the 8 KiB that nodes and most proxies allow for a request target."""
_LABEL = b"seen:"
"""No context begins like that (``model/tokens/causal_context.py``), so neither can stand in for the other."""
_WRITER_BYTES_MIN = 12
"""What a writer with a random id takes in a token at least."""
_ClockDeltas = tuple[list[list[int]], list[list[int]] | None]


@dataclass(frozen=True, slots=True)
class WatchToken:
    """The keys of ``scope`` were shown as they were, or later, when a node held exactly ``clock``."""

    scope: int
    """Names the keys that the client follows."""
    clock: NodeClock
    wall_ms: int
    """Values that had expired by then were shown as expired."""
    expires_ms: int = 0
    """When the last one of the values that were shown expires; 0 if none does."""
    after: Key | None = None
    """If this is not None, only the keys below it were shown."""
    required: NodeClock | None = None
    """Some of these writes were shown as well. A node that lacks one might show something older."""


def encode_token(
    secret: ClusterSecret, token: WatchToken, gc_horizon: GcHorizon, checkpoints: Checkpoints | None = None
) -> str:
    """``frontier``: the one in effect at this node. The token of a client that lacks some of it is longer.

    ``checkpoints``: those of this node. Without them, a token that would be too long restarts its watch.
    """
    base, base_id = NodeClock(), NO_HORIZON
    if gc_horizon != INITIAL_HORIZON and token.clock.includes(gc_horizon.seen):
        base, base_id = gc_horizon.seen, gc_horizon.id
    clocks = _clock_deltas(token, base)
    if clocks is None:
        base_id, clocks = _relative_to_checkpoint(token, checkpoints or Checkpoints())
    times = token.wall_ms, token.expires_ms
    body: bytes = msgpack.packb([TOKEN_FORMAT, token.scope, base_id, *times, token.after, *clocks])
    return seal(secret, _LABEL, body)


def token_at(token: str, key: Key) -> str:
    """The token of a client that was shown all keys up to ``key``. ``token``: that of one that was shown none
    of them, with ``after`` at the beginning."""
    return f"{token}.{urlsafe_b64encode(key).decode()}"


def decode_token(
    secret: ClusterSecret, text: str, find_base: Callable[[int], NodeClock | None]
) -> WatchToken | None:
    """``find`` answers what the frontier or checkpoint with a name had seen, or None if it is unknown.

    Raises ``TokenError`` (the client's fault) unless this cluster gave out the token.
    """
    text, _, last_key = text.partition(".")
    body = unseal(secret, _LABEL, text)
    format_, *fields = msgpack.unpackb(body)
    if format_ != TOKEN_FORMAT:
        raise TokenError("the token has an unknown format version; start again without a token")
    scope, base_id, wall_ms, expires_ms, after, clock, required = fields
    if last_key and after is not None:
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
    )


def _decode_key(text: str) -> bytes:
    """Raises ``TokenError``."""
    try:
        return b64decode(text.encode("ascii"), altchars=b"-_", validate=True)
    except (Base64Error, ValueError):
        raise TokenError("the token was truncated or modified; send it back unchanged") from None


def _relative_to_checkpoint(token: WatchToken, checkpoints: Checkpoints) -> tuple[int, _ClockDeltas]:
    """The name of a checkpoint, a new one if none is recent enough, and the clocks beyond it."""
    for base_id, base in checkpoints:
        if token.clock.includes(base) and (clocks := _clock_deltas(token, base)) is not None:
            checkpoints.mark_used(base_id)
            return base_id, clocks
    clocks = _clock_deltas(token, token.clock)
    if clocks is None:  # hundreds have written while the client was between two marks
        return UNKNOWN_CHECKPOINT, ([], None)
    return checkpoints.add(token.clock), clocks


def _clock_deltas(token: WatchToken, base: NodeClock) -> _ClockDeltas | None:
    """What a token lists of ``seen`` besides ``known``; None if that is too long."""
    if len(token.clock.ranges) - len(base.ranges) > CLOCKS_BYTES_MAX // _WRITER_BYTES_MIN:
        return None
    clocks = _delta(token.clock, base), None if token.required is None else _delta(token.required, base)
    return clocks if len(msgpack.packb(clocks)) <= CLOCKS_BYTES_MAX else None


def _delta(clock: NodeClock, base: NodeClock) -> list[list[int]]:
    """The runs of ``clock`` that ``known`` does not have."""
    return [
        [
            replica,
            *chain.from_iterable(
                interval for interval in intervals if interval not in base.ranges.get(replica, ())
            ),
        ]
        for replica, intervals in sorted(clock.ranges.items())
        if intervals != base.ranges.get(replica)
    ]


def _apply_delta(base: NodeClock, delta: list[list[int]]) -> NodeClock:
    intervals = {
        ReplicaId(replica): tuple(zip(interval[::2], interval[1::2], strict=True))
        for replica, *interval in delta
    }
    return base.join(NodeClock(intervals))
