"""Finds the helpers that can reach members which this node cannot, such as the hub between two branches.

SWIM draws the helpers of an indirect probe at random, which assumes a full mesh. At a branch, most of them
are unreachable, or as cut off from the target as the branch itself. So a probe that is about to fail gets a
second round of helpers. Those that reach the target are *bridges*, and take part in all later probes.

Nothing identifies the hub just after the links were cut, so the second round is a *sweep* of all members.
Sweeps are rate-limited. Between them, it goes to the few members that were heard most recently.
"""

from collections import deque
from collections.abc import Collection

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember

BRIDGES_MAX = 2
SWEPT_MAX = 128
SWEEP_INTERVALS = 30
"""The minimum time between two sweeps, in multiples of ``probe_interval_ms``."""


class Bridges:
    """Chooses helpers by evidence. It draws no random numbers."""

    def __init__(self, table: MemberTable, tuning: Tuning) -> None:
        self._table = table
        self._tuning = tuning
        self._known: deque[Address] = deque(maxlen=BRIDGES_MAX)
        self._next_sweep_ms = 0
        self._sequence: int | None = None
        self._candidates: list[Address] = []
        """The helpers of the latest second round, which belongs to the probe ``_sequence``."""

    def known(self, excluded: Collection[Address]) -> list[Address]:
        """The bridges that are live."""
        live = (peer.member.peer for peer in self._table.live()) if self._known else ()
        return [address for address in live if address in self._known and address not in excluded]

    def search(
        self,
        sequence: int,
        target: TrackedMember,
        excluded: Collection[Address],
        now_ms: int,
        *,
        only_heard: bool,
    ) -> list[Address]:
        """Choose a probe's second round. ``only_heard`` omits members that have never sent a frame here."""
        zone = self._table.local_member.zone
        peers = [p for p in self._table.live() if p.suspicion is None and p.member.peer not in excluded]
        if only_heard:
            peers = [peer for peer in peers if peer.heard_ms is not None]
        # Neighbors usually have the same links to other zones as this node, so they come last.
        peers.sort(key=lambda peer: (peer.member.zone == zone != target.member.zone, -(peer.heard_ms or 0)))
        count = self._tuning.probe_helpers
        if 0 < count < len(peers) and now_ms >= self._next_sweep_ms:
            count, self._next_sweep_ms = SWEPT_MAX, now_ms + SWEEP_INTERVALS * self._tuning.probe_interval_ms
        self._sequence, self._candidates = sequence, [peer.member.peer for peer in peers[:count]]
        return self._candidates

    def handle_ack(self, sender: Address, sequence: int) -> None:
        """An ack counts even if its probe has ended, so that a slow or a second bridge is found too."""
        if sequence == self._sequence and sender in self._candidates and sender not in self._known:
            self._known.append(sender)
