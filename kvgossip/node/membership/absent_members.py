"""Ages out the members that are down or have left, in two steps of ``forget_after_ms`` each.

First a member is forgotten, and its row stays as a tombstone, so that a peer with an outdated table does not
bring it back. Then it is *dropped*, which deletes that tombstone. An ephemeral member is forgotten sooner.

Invariants:

* Every member that is not present has a departure time, which changes only when its claim does.
* A timer forgets a member only at a node that is part of a running majority. After a restart or a partition,
  that majority must last for some time, because the node's table may list running members as long gone.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import TypeVar

from kvgossip.config import Tuning
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, Member, MemberClaim, MemberRow
from kvgossip.node.interface.effects import Now
from kvgossip.protocol.swim.member_table import MEMBERS_MAX
from kvgossip.protocol.swim.membership import FORGET_AFTER_PROBES, Membership
from kvgossip.wire import messages

_WithRecords = TypeVar("_WithRecords", bound=messages.MemberAck | messages.MemberAck2 | messages.MemberNews)


class AbsentMembers:
    def __init__(self, membership: Membership, rows: Sequence[MemberRow], tuning: Tuning) -> None:
        """``rows`` is the member table as it was stored on disk."""
        self._membership = membership
        self._tuning = tuning
        self._short_wait_ms = min(tuning.forget_after_ms, FORGET_AFTER_PROBES * tuning.probe_interval_ms)
        absent = [
            row for row in rows if not row.claim.is_present and row.member.replica in membership.table.peers
        ]
        self.gone_since_ms = {row.member.replica: row.since_wall_ms for row in absent}
        """The wall time at which each absent member went down, left or was forgotten."""
        self._claims: dict[ReplicaId, MemberClaim] = {row.member.replica: row.claim for row in absent}
        """The claim to which each of those times belongs."""
        self._reported_gone_since_ms: dict[ReplicaId, int] = {}
        """The departure times reported by a peer, for members that this node has only just learned of."""
        self._has_been_away = bool(rows)
        """False only for a new member that has never been in a minority, and so has missed no change."""
        self._majority_since_ms: int | None = None
        """The monotonic time since which most members have been running, or None if they are not."""

    def update_departure(self, replica: ReplicaId, now: Now) -> None:
        """Record when a member departed. Being forgotten is a new claim too, and starts the second period."""
        peer = self._membership.table.peers.get(replica)
        if peer is None or peer.claim.is_present:
            self.gone_since_ms.pop(replica, None)
            self._claims.pop(replica, None)
        elif peer.claim != self._claims.get(replica):
            self._claims[replica] = peer.claim
            self.gone_since_ms[replica] = self._reported_gone_since_ms.get(replica, now.wall_ms)

    def age_out(self, now: Now) -> list[Member]:
        """Forget or drop the members that are due, and return the dropped ones."""
        may_forget = self._has_steady_majority(now.monotonic_ms)
        table = self._membership.table
        dropped = []
        for replica, since_ms in self.gone_since_ms.items():
            peer = table.peers.get(replica)
            absent_ms = now.wall_ms - since_ms
            if peer is None or peer.claim != self._claims[replica]:
                continue  # ``update_departure`` has yet to see the change
            if peer.is_forgotten:
                if absent_ms >= self._tuning.forget_after_ms:
                    table.drop(replica)
                    dropped.append(peer.member)
            elif self._membership.conflicts.is_refused(replica, now.monotonic_ms):
                continue
            elif may_forget and absent_ms >= self.forget_after_ms(peer.member):
                self._membership.forget(replica)
        return dropped

    def forget_after_ms(self, member: Member) -> int:
        if EPHEMERAL_TAG in member.tags:  # such a member is not expected to return
            return self._short_wait_ms
        return self._tuning.forget_after_ms

    def check_invariants(self) -> None:
        assert self._claims.keys() == self.gone_since_ms.keys()
        for replica, peer in self._membership.table.peers.items():
            is_tracked = peer.claim.is_present or replica in self.gone_since_ms
            assert is_tracked, "an absent member has no departure time"

    def _has_steady_majority(self, now_ms: int) -> bool:
        """Return True once most members have been running for long enough to correct this node's table."""
        table = self._membership.table
        self._has_been_away |= not table.has_majority
        # A node that is cut off from all others takes up to a minute to declare most of them down.
        if not table.has_running_majority or self._membership.hears_no_peer(now_ms):
            self._majority_since_ms = None
            return False
        if not self._has_been_away:
            return True  # otherwise a cluster of short-lived nodes would never forget anyone
        if self._majority_since_ms is None:
            self._majority_since_ms = now_ms
        return now_ms >= self._majority_since_ms + self._short_wait_ms

    # -- sharing departure times with peers

    def with_downtimes(self, message: _WithRecords, now: Now) -> _WithRecords:
        """Return ``message`` with the time for which each absent member has been gone.

        Otherwise every new node would count from zero, and a cluster whose nodes are replaced more often than
        ``forget_after_ms`` would never forget a member.
        """
        if all(record.claim.is_present for record in message.records):
            return message

        def with_downtime(record: messages.Record) -> messages.Record:
            since_ms = self.gone_since_ms.get(record.member.replica, now.wall_ms)
            gone_ms = 0 if record.claim.is_present else max(now.wall_ms - since_ms, 0)
            return replace(record, gone_ms=gone_ms)

        return replace(message, records=tuple(map(with_downtime, message.records)))

    def record_downtimes(self, records: Sequence[messages.Record], now: Now) -> None:
        """Accept the downtimes that a peer reports for members that this node does not know yet."""
        table = self._membership.table
        for record in records:
            replica = record.member.replica
            is_new = replica not in table.peers and len(self._reported_gone_since_ms) < MEMBERS_MAX
            if record.gone_ms and is_new:
                self._reported_gone_since_ms[replica] = max(now.wall_ms - record.gone_ms, 0)

    def discard_reported_downtimes(self) -> None:
        """Call this once all pending membership changes have been passed to ``update_departure``."""
        self._reported_gone_since_ms.clear()
