"""Signs a watch token once for all clients that have reached the same position."""

from collections.abc import Hashable

from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.tokens.watch_token import Checkpoints, WatchToken, encode_token

TOKENS_MAX = 64


class WatchTokens:
    """The most recently encoded tokens."""

    def __init__(self) -> None:
        self._basis: tuple[ClusterSecret, GcHorizon, Checkpoints | None] | None = None
        self._encoded: dict[Hashable, tuple[str, WatchToken]] = {}

    def encode(
        self, secret: ClusterSecret, token: WatchToken, gc_horizon: GcHorizon, checkpoints: Checkpoints | None
    ) -> str:
        """Like ``encode_token``."""
        basis = secret, gc_horizon, checkpoints
        if basis != self._basis or len(self._encoded) > TOKENS_MAX:
            self._basis = basis
            self._encoded.clear()
        # Watches hold the node's own clock objects, which are costly to hash. The stored token keeps them
        # alive, so that their IDs are not reused.
        clocks = id(token.clock), id(token.required)
        position = token.scope, clocks, token.wall_ms, token.expires_ms, token.after, token.cutoff
        found = self._encoded.get(position)
        if found is None:
            found = self._encoded[position] = encode_token(secret, token, gc_horizon, checkpoints), token
        return found[0]
