"""The output of a watch: a batch of changed keys, and the tokens with which its client can resume.

A token is the client's position: the writes that it has seen and, during the initial scan of the watched
keys, how far that scan has got (``model/tokens/watch_token.py``). ``delivery.py`` produces steps.
"""

from dataclasses import replace
from typing import NamedTuple

from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key
from kvgossip.model.tokens.checkpoints import Checkpoints
from kvgossip.model.tokens.watch_token import WatchToken, encode_token, token_at


class KeyUpdate(NamedTuple):
    """The current state of a changed key. ``entry`` is None if its row has been removed."""

    key: Key
    entry: Entry | None
    version: str
    """The entry's ETag."""
    is_caused_by_expiry: bool
    is_ttl_only: bool = False
    """True if the TTL changed but the value did not."""


class WatchStep(NamedTuple):
    """The next batch of events for a client, in order."""

    reset_reason: str
    """Why the client must discard its state before this step, or empty if it need not."""
    changes: list[KeyUpdate]
    token: WatchToken | None
    """The client's position after this step, or None if it has no resumable position yet."""
    is_caught_up: bool
    """True if the client has the node's current state after this step."""
    previous_token: WatchToken | None = None
    """The position before this step, for all changes but the last. None if unknown or not needed."""
    can_resume_mid_step: bool = False
    """True if the changes are in key order, so that ``token`` is valid up to each change's key."""

    def tokens(
        self,
        secret: ClusterSecret,
        gc_horizon: GcHorizon,
        client_token: str,
        checkpoints: Checkpoints | None = None,
    ) -> tuple[list[str], str]:
        """Return the encoded token for each change, and the token after the whole step.

        A client may disconnect after any change, so each change needs a token that is safe to resume from.

        ``client_token`` is the one that the client already has. ``gc_horizon`` and ``checkpoints`` only
        shorten the encoding: they supply node clocks that a token can refer to by ID.
        """
        initial = client_token
        if self.previous_token is not None:
            initial = encode_token(secret, self.previous_token, gc_horizon, checkpoints)
        if self.token is None:  # there is no new position
            return [initial] * len(self.changes), client_token

        final = encode_token(secret, self.token, gc_horizon, checkpoints)
        if self.can_resume_mid_step:
            # Each token says "scanned up to this key". Sign one for the empty key, and append each key to it.
            # The key needs no signature: a client that alters it only moves its own scan position.
            base = encode_token(secret, replace(self.token, after=Key(b"")), gc_horizon, checkpoints)
            per_change = [token_at(base, change.key) for change in self.changes]
            return per_change, final

        # Only the last change carries the new position, so an interrupted step is repeated.
        per_change = [initial] * len(self.changes)
        if per_change:
            per_change[-1] = final
        return per_change, final
