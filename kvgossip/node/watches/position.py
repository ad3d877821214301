"""Tracks what a watch's client has received, and expresses it as a resume token.

Writes keep arriving while keys are delivered, so the position moves in two stages. For example:

1. The node has committed writes 1 to 7. ``set_goal`` notes that, and the watch delivers the changed keys.
2. Meanwhile, write 8 changes a key that was just delivered.
3. ``reach_goal`` moves the position to write 7, so a client that resumes from it still gets write 8.
"""

from dataclasses import replace

from kvgossip.model.causality.hlc import STAMP_ZERO
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.ids import Key
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.watches.expiry_times import expiries
from kvgossip.node.watches.source import WatchSource
from kvgossip.node.watches.target import WatchTarget


class ClientPosition:
    """The position that the client has reached, and the one that it will reach next."""

    def __init__(self, source: WatchSource, target: WatchTarget) -> None:
        self._source = source
        self._scope = target.scope
        self._goal_clock = NodeClock()
        self._goal_wall_ms = 0
        self.last_token: WatchToken | None = None
        """The position reached, or None until the client has something to resume from."""
        self._last_value_expiry_ms = NO_TTL
        """When the last of the client's values with a TTL expires, which is usually in the future.

        It tells the resuming node whether any value can have expired while the client was away.
        """
        self.cutoff = STAMP_ZERO
        """In a watch of a set or map, the client considers elements with lower timestamps expired."""

    def restart(self) -> None:
        """Assume from now on that the client has no values."""
        self.last_token = None
        self._last_value_expiry_ms = NO_TTL

    def resume_from(self, token: WatchToken) -> None:
        self.last_token = token
        self._last_value_expiry_ms = token.expires_ms
        self.cutoff = token.cutoff

    def note_ttls(self, entry: Entry | None) -> None:
        """Note the expiry times of an entry that the client holds."""
        for expires_ms in expiries(entry):
            self._last_value_expiry_ms = max(self._last_value_expiry_ms, expires_ms)

    def set_goal(self) -> None:
        """Aim for all writes and expiries of which the watch has been notified by now."""
        self._goal_clock = self._source.group_commit.committed_clock
        self._goal_wall_ms = self._source.expiries_notified_until_ms

    def reach_goal(self, *, for_keys_below: Key | None) -> None:
        """Record that the client has reached the goal for the keys scanned so far, or with None for all."""
        self.last_token = WatchToken(
            scope=self._scope,
            clock=self._goal_clock,
            wall_ms=self._goal_wall_ms,
            expires_ms=self._last_value_expiry_ms,
            after=for_keys_below,
            cutoff=self.cutoff,
        )

    def token(self) -> WatchToken | None:
        """Return the position reached, with the requirement that a resuming node has this node's writes.

        Rows are read at delivery, so the client may have received values that are newer than its position.
        A node without those writes would send it older values.
        """
        clock = self._source.group_commit.committed_clock
        if self.last_token is None or self.last_token.clock is clock:
            return self.last_token  # there is no position, or no write since
        return replace(self.last_token, required=clock)
