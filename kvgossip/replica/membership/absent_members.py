"""Ages out the members that are down or have left, in two steps of ``forget_after_ms`` each.

First a member is forgotten, and its row stays as a tombstone, so that a peer with an outdated table does not
bring it back. Then it is *dropped*, which deletes that tombstone. An ephemeral member is forgotten sooner.

Invariants:

* Every member that is not present has a departure time, which changes when its claim does.
* That a member is down is *unwitnessed* until a majority has been heard from since, because this node may be
  the one that is cut off. If it does lose its majority first, the departure time starts over afterwards.
* A timer forgets a member only at a node that is part of a running majority. After a restart or a partition,
  that majority must last for some time, because the node's table may list running members as long gone.
* Members that look live may be beyond a partition that is yet to be detected. So the majority must have been
  heard from since the member became due or, for the short wait of an ephemeral member, since it departed.
"""

import struct
from collections.abc import Sequence

from msgspec import structs

from kvgossip.config import MEMBERS_MAX, Tuning
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, Member, MemberClaim, MemberRow, MemberState
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.membership.swim.membership import FORGET_AFTER_PROBES, Membership
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.wire import messages

META_UNWITNESSED = "unwitnessed"
"""The replica IDs of the members whose departure is unwitnessed."""
_ID = struct.Struct(">Q")


class AbsentMembers:
    def __init__(
        self,
        membership: Membership,
        rows: Sequence[MemberRow],
        group_commit: GroupCommit,
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        """``rows`` is the member table as it was stored on disk."""
        self._membership = membership
        self._group_commit = group_commit
        self._tuning = tuning
        self._short_wait_ms = min(tuning.forget_after_ms, FORGET_AFTER_PROBES * tuning.probe_interval_ms)
        peers = membership.table.peers
        absent = [
            row for row in rows if (peer := peers.get(row.member.replica)) and not peer.claim.is_present
        ]
        self.gone_since_ms = {row.member.replica: row.since_wall_ms for row in absent}
        """The wall time at which each absent member went down, left or was forgotten."""
        self._claims: dict[ReplicaId, MemberClaim] = {
            replica: peers[replica].claim for replica in self.gone_since_ms
        }
        """The claim to which each of those times belongs."""
        self._reported_gone_since_ms: dict[ReplicaId, int] = {}
        """The departure times reported by a peer, for members that this node has only just learned of."""
        self._has_been_away = bool(rows)
        """False only for a new member that has never been in a minority, and so has missed no change."""
        self._majority_since_ms: int | None = None
        """The monotonic time since which most members have been running, or None if they are not."""
        self._minority_ms = now_ms
        """The last monotonic time at which they were not."""
        self._noticed_ms = dict.fromkeys(self._claims, now_ms)
        """The monotonic time at which this process learned of each departure."""
        self._due_ms: dict[ReplicaId, int] = {}
        """The monotonic time at which this process found each member's wait to be over."""
        stored = group_commit.find_meta(META_UNWITNESSED) or b""
        ids = () if len(stored) % _ID.size else _ID.iter_unpack(stored)
        self._unwitnessed = {ReplicaId(replica) for (replica,) in ids} & self._claims.keys()

    def update_departure(self, replica: ReplicaId, now: Now) -> None:
        """Record when a member departed. Being forgotten is a new claim too, and starts the second period."""
        peer = self._membership.table.peers.get(replica)
        if peer is None or peer.claim.is_present:
            self.gone_since_ms.pop(replica, None)
            self._claims.pop(replica, None)
            self._noticed_ms.pop(replica, None)
            self._due_ms.pop(replica, None)
            self._set_unwitnessed(replica, is_unwitnessed=False)
        elif peer.claim != self._claims.get(replica):
            self._claims[replica] = peer.claim
            self.gone_since_ms[replica] = self._reported_gone_since_ms.get(replica, now.wall_ms)
            self._noticed_ms[replica] = now.monotonic_ms
            self._due_ms.pop(replica, None)
            is_down, is_reported = (
                peer.claim.state is MemberState.DOWN,
                replica in self._reported_gone_since_ms,
            )
            self._set_unwitnessed(replica, is_unwitnessed=is_down and not is_reported)

    def witness_departures(self, now: Now) -> list[ReplicaId]:
        """Note which departures a majority has outlasted. Return the members whose time has started over."""
        table = self._membership.table
        restarted = []
        for replica in sorted(self._unwitnessed) if table.has_live_majority else ():
            noticed_ms = self._noticed_ms[replica]
            if table.has_running_majority(noticed_ms):
                self._set_unwitnessed(replica, is_unwitnessed=False)
                if self._minority_ms >= noticed_ms:  # the member may have run all the while
                    self.gone_since_ms[replica] = now.wall_ms
                    restarted.append(replica)
        return restarted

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
            elif absent_ms < self.forget_after_ms(peer.member) or not may_forget:
                self._due_ms.pop(replica, None)
            elif self._has_heard_majority(peer.member, now.monotonic_ms):
                self._membership.forget(replica)
        return dropped

    def forget_after_ms(self, member: Member) -> int:
        if EPHEMERAL_TAG in member.tags:  # such a member is not expected to return
            return self._short_wait_ms
        return self._tuning.forget_after_ms

    def check_invariants(self) -> None:
        assert self._claims.keys() == self.gone_since_ms.keys() == self._noticed_ms.keys()
        assert self._unwitnessed | self._due_ms.keys() <= self._claims.keys()
        for replica, peer in self._membership.table.peers.items():
            is_tracked = peer.claim.is_present or replica in self.gone_since_ms
            assert is_tracked, "an absent member has no departure time"

    def stage(self) -> None:
        record = b"".join(map(_ID.pack, sorted(self._unwitnessed)))
        self._group_commit.stage_meta(META_UNWITNESSED, record or None)

    def _set_unwitnessed(self, replica: ReplicaId, *, is_unwitnessed: bool) -> None:
        if is_unwitnessed != (replica in self._unwitnessed):
            self._unwitnessed ^= {replica}
            self.stage()

    def _has_heard_majority(self, due: Member, now_ms: int) -> bool:
        """Return True if a majority has been heard from recently enough to forget a member that is due."""
        if EPHEMERAL_TAG in due.tags:  # hearing from a large cluster can take as long as the wait itself
            since_ms = self._noticed_ms[due.replica]
        else:
            since_ms = self._due_ms.setdefault(due.replica, now_ms)
        return self._membership.table.has_running_majority(since_ms)

    def _has_steady_majority(self, now_ms: int) -> bool:
        """Return True once most members have been running for long enough to correct this node's table."""
        table = self._membership.table
        self._has_been_away |= not table.has_majority
        # A node that is cut off from all others takes up to a minute to declare most of them down.
        if not table.has_running_majority() or self._membership.hears_no_peer(now_ms):
            self._majority_since_ms, self._minority_ms = None, now_ms
            return False
        if not self._has_been_away:
            return True  # otherwise a cluster of short-lived nodes would never forget anyone
        if self._majority_since_ms is None:
            self._majority_since_ms = now_ms
        return now_ms >= self._majority_since_ms + self._short_wait_ms

    # -- sharing departure times with peers

    def with_downtimes[WithRecords: messages.MemberAck | messages.MemberAck2 | messages.MemberNews](
        self, message: WithRecords, now: Now
    ) -> WithRecords:
        """Return ``message`` with the time for which each absent member has been gone.

        Otherwise every new node would count from zero, and a cluster whose nodes are replaced more often than
        ``forget_after_ms`` would never forget a member.
        """
        if all(record.claim.is_present for record in message.records):
            return message

        def with_downtime(record: messages.MemberRecord) -> messages.MemberRecord:
            since_ms = self.gone_since_ms.get(record.member.replica, now.wall_ms)
            is_timed = not record.claim.is_present and record.member.replica not in self._unwitnessed
            gone_ms = max(now.wall_ms - since_ms, 0) if is_timed else 0
            return structs.replace(record, gone_ms=gone_ms)

        return structs.replace(message, records=tuple(map(with_downtime, message.records)))

    def record_downtimes(self, records: Sequence[messages.MemberRecord], now: Now) -> None:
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
