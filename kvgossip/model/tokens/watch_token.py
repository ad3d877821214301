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
from kvgossip.model.gc.horizon import FIRST, NO_FRONTIER, GcHorizon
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
_Clocks = tuple[list[list[int]], list[list[int]] | None]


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
    needed: NodeClock | None = None
    """Some of these writes were shown as well. A node that lacks one might show something older."""


def encode_token(
    secret: ClusterSecret, seen: WatchToken, frontier: GcHorizon, checkpoints: Checkpoints | None = None
) -> str:
    """``frontier``: the one in effect at this node. The token of a client that lacks some of it is longer.

    ``checkpoints``: those of this node. Without them, a token that would be too long restarts its watch.
    """
    known, name = NodeClock(), NO_FRONTIER
    if frontier != FIRST and seen.clock.includes(frontier.seen):
        known, name = frontier.seen, frontier.name
    clocks = _clocks_beyond(seen, known)
    if clocks is None:
        name, clocks = _by_checkpoint(seen, checkpoints or Checkpoints())
    times = seen.wall_ms, seen.expires_ms
    body: bytes = msgpack.packb([TOKEN_FORMAT, seen.scope, name, *times, seen.after, *clocks])
    return seal(secret, _LABEL, body)


def token_at(token: str, key: Key) -> str:
    """The token of a client that was shown all keys up to ``key``. ``token``: that of one that was shown none
    of them, with ``after`` at the beginning."""
    return f"{token}.{urlsafe_b64encode(key).decode()}"


def decode_token(
    secret: ClusterSecret, text: str, find: Callable[[int], NodeClock | None]
) -> WatchToken | None:
    """``find`` answers what the frontier or checkpoint with a name had seen, or None if it is unknown.

    Raises ``TokenError`` (the client's fault) unless this cluster gave out the token.
    """
    text, _, last = text.partition(".")
    body = unseal(secret, _LABEL, text)
    format_, *fields = msgpack.unpackb(body)
    if format_ != TOKEN_FORMAT:
        raise TokenError("the token has an unknown format version; start again without a token")
    scope, name, wall_ms, expires_ms, after, clock, needed = fields
    if last and after is not None:
        after = _key_of(last) + b"\0"
    known = NodeClock() if name == NO_FRONTIER else find(name)
    if known is None:
        return None
    return WatchToken(
        scope,
        _joined(known, clock),
        wall_ms,
        expires_ms,
        None if after is None else Key(after),
        None if needed is None else _joined(known, needed),
    )


def _key_of(text: str) -> bytes:
    """Raises ``TokenError``."""
    try:
        return b64decode(text.encode("ascii"), altchars=b"-_", validate=True)
    except (Base64Error, ValueError):
        raise TokenError("the token was truncated or modified; send it back unchanged") from None


def _by_checkpoint(seen: WatchToken, checkpoints: Checkpoints) -> tuple[int, _Clocks]:
    """The name of a checkpoint, a new one if none is recent enough, and the clocks beyond it."""
    for name, known in checkpoints:
        if seen.clock.includes(known) and (clocks := _clocks_beyond(seen, known)) is not None:
            checkpoints.note_used(name)
            return name, clocks
    clocks = _clocks_beyond(seen, seen.clock)
    if clocks is None:  # hundreds have written while the client was between two marks
        return UNKNOWN_CHECKPOINT, ([], None)
    return checkpoints.take(seen.clock), clocks


def _clocks_beyond(seen: WatchToken, known: NodeClock) -> _Clocks | None:
    """What a token lists of ``seen`` besides ``known``; None if that is too long."""
    if len(seen.clock.ranges) - len(known.ranges) > CLOCKS_BYTES_MAX // _WRITER_BYTES_MIN:
        return None
    clocks = _beyond(seen.clock, known), None if seen.needed is None else _beyond(seen.needed, known)
    return clocks if len(msgpack.packb(clocks)) <= CLOCKS_BYTES_MAX else None


def _beyond(clock: NodeClock, known: NodeClock) -> list[list[int]]:
    """The runs of ``clock`` that ``known`` does not have."""
    return [
        [replica, *chain.from_iterable(run for run in runs if run not in known.ranges.get(replica, ()))]
        for replica, runs in sorted(clock.ranges.items())
        if runs != known.ranges.get(replica)
    ]


def _joined(known: NodeClock, beyond: list[list[int]]) -> NodeClock:
    runs = {ReplicaId(replica): tuple(zip(run[::2], run[1::2], strict=True)) for replica, *run in beyond}
    return known.join(NodeClock(runs))
