"""Decides what a *partial round* may collect: one that a majority holds without the members that are down.

Without such rounds, overlapping failures would block GC forever. They collect only *overdue* garbage, which
is older than the *hold time* of every absent member: its forget time plus two round intervals.

Age alone does not make that safe. A horizon of the present would leave a briefly absent member behind, and
its peers would take a value that it has renewed, and that has expired elsewhere, for a deleted one. A partial
round therefore agrees on a horizon of the past, which a full round could have reached:

* Its writes are a *checkpoint*: the leader's node clock from before the absent members left. They have those
  writes, so they adopt the horizon as soon as they return.
* Its timestamp precedes every write that the checkpoint lacks. If E is away from 1:00 to 3:00, and D since
  2:00, the checkpoint is from 2:00 and the timestamp from 1:00. D might otherwise empty a set that E renewed.

Neither rule protects a member that has been down for its whole forget time. Checkpoints are kept in memory,
so only a node that was running when the others left can lead.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.replica.gc.cluster_time import ClusterTime
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.membership.peer_registry import PeerRegistry
from kvgossip.replica.membership.swim.member_rows import TrackedMember

SYNC_POLLS, SYNC_MS_MIN = 6, 5_000
"""Without an exchange, nodes in contact for this long are assumed to have each other's earlier writes."""
SPARE_POLLS = 6
"""Checkpoints are kept this much longer, because the contact with an unwatched member is reported late."""
HOLD_INTERVALS = 2
"""The age, in round intervals, that garbage reaches even while all members are up."""


class PartialRound(NamedTuple):
    participants: list[Address]
    seen: NodeClock
    before_ms: int
    """The horizon's timestamp must precede this wall time."""


class _GcCheckpoint(NamedTuple):
    at_ms: int
    """Monotonic, like the times below."""
    clock: NodeClock
    complete_until_ms: Mapping[ReplicaId, int | None]
    """For each member, the time up to which ``clock`` has its writes, if known."""


@dataclass(slots=True)
class _Contact:
    shared: _GcCheckpoint | None
    """The latest checkpoint up to which the member and this node have exchanged their writes."""
    since_ms: int | None = None
    """When the current contact began, or None if there is none."""

    def share(self, checkpoint: _GcCheckpoint) -> None:
        if self.shared is None or checkpoint.at_ms > self.shared.at_ms:
            self.shared = checkpoint


class PartialRounds:
    def __init__(self, peers: PeerRegistry, cluster_time: ClusterTime, *, poll_interval_ms: int) -> None:
        self._table = peers.membership.table
        self._address_book = peers.address_book
        self._absent_members = peers.absent_members
        self._cluster_time = cluster_time
        self._poll_interval_ms = poll_interval_ms
        self._sync_ms = max(SYNC_POLLS * poll_interval_ms, SYNC_MS_MIN)
        self._recent: deque[_GcCheckpoint] = deque(
            maxlen=self._sync_ms // max(poll_interval_ms, 1) + SPARE_POLLS
        )
        self._contacts: dict[ReplicaId, _Contact] = {}
        self._no_garbage_ms: int | None = None
        """When this node last had no garbage. An expired value's tombstone is younger than its timestamp."""

    @property
    def has_majority(self) -> bool:
        """True if most members are up. Unlike in a quorum, those that have stopped do not count."""
        members = self._table.expected_members()
        return 2 * (1 + sum(map(_is_up, members))) > 1 + len(members)

    def hold_ms(self, round_interval_ms: int) -> dict[ReplicaId, int]:
        """Return the hold time of each member that is down."""
        down = [peer for peer in self._table.expected_members() if not peer.claim.is_present]
        return {peer.member.replica: self._hold_ms(peer, round_interval_ms) for peer in down}

    def poll(self, clock: NodeClock, now_ms: int, *, has_garbage: bool) -> None:
        """Record the committed node clock as a checkpoint, and note which members share an earlier one."""
        if not has_garbage:
            self._no_garbage_ms = now_ms
        self._contacts = {
            peer.member.replica: self._update_contact(peer, clock, now_ms)
            for peer in self._table.expected_members()
        }
        complete_until_ms = {
            replica: None if contact.shared is None else contact.shared.at_ms
            for replica, contact in self._contacts.items()
        }
        self._recent.append(_GcCheckpoint(now_ms, clock, complete_until_ms))

    def record_synced(self, peer: Address, at_ms: int) -> None:
        """Record a complete exchange as of ``at_ms``. A member in a crash loop gives no other proof."""
        replica = self._address_book.replica_at(peer)
        if replica in self._contacts and (checkpoint := self._checkpoint_at(at_ms - SYNC_MS_MIN)):
            self._contacts[replica].share(checkpoint)

    def plan(self, clock: NodeClock, now: Now, round_interval_ms: int) -> PartialRound | None:
        """Return the partial round that is safe now, if any. Call this right after ``poll``.

        It leaves out suspects too, because under fast churn some failure is always still unconfirmed.
        """
        members = self._table.expected_members()
        if all(peer.claim.is_present for peer in members):
            return None
        cluster_ms = self._cluster_time.median_ms(now)
        if cluster_ms is None or not self.has_majority:
            return None
        hold_ms = max(self._hold_ms(peer, round_interval_ms) for peer in members if not _is_up(peer))
        overdue_ms = now.monotonic_ms - hold_ms
        if self._no_garbage_ms is not None and overdue_ms < self._no_garbage_ms:
            return None
        protected = [peer for peer in members if not self._is_past_forget_time(peer, cluster_ms)]
        checkpoint = self._shared_checkpoint([peer for peer in protected if not _is_up(peer)])
        if checkpoint is None or not clock.includes(checkpoint.clock):
            return None
        complete_ms = _complete_until_ms(checkpoint, {peer.member.replica for peer in protected}, clock)
        if complete_ms is None:
            return None
        age_ms = now.monotonic_ms - min(overdue_ms, complete_ms)
        if age_ms >= cluster_ms:
            return None
        participants = sorted(peer.address for peer in members if _is_up(peer))
        return PartialRound(participants, checkpoint.clock, cluster_ms - age_ms)

    def _update_contact(self, peer: TrackedMember, clock: NodeClock, now_ms: int) -> _Contact:
        # A new member copies the writes from before it joined.
        contact = self._contacts.get(peer.member.replica) or _Contact(self._synced_by(peer.joined_ms))
        was_paused = (
            bool(self._recent) and now_ms > self._recent[-1].at_ms + self._poll_interval_ms + SYNC_MS_MIN
        )
        announced = self._address_book.announced_write(peer.address)
        lacks_writes = announced is not None and not clock.covers(announced)
        contact_ms = peer.heard_ms if self._table.watches(peer) else peer.last_run_ms
        if not _is_up(peer) or lacks_writes:
            contact.since_ms = None
        elif contact.since_ms is None or was_paused:
            contact.since_ms = now_ms
        elif (synced := self._synced_by(contact_ms)) and synced.at_ms >= contact.since_ms:
            contact.share(synced)
        return contact

    def _synced_by(self, contact_ms: int | None) -> _GcCheckpoint | None:
        """Return the latest checkpoint that has had time to replicate by ``contact_ms``."""
        return None if contact_ms is None else self._checkpoint_at(contact_ms - self._sync_ms)

    def _checkpoint_at(self, at_ms: int) -> _GcCheckpoint | None:
        return next((each for each in reversed(self._recent) if each.at_ms <= at_ms), None)

    def _shared_checkpoint(self, absent: list[TrackedMember]) -> _GcCheckpoint | None:
        """Return the latest checkpoint that all of ``absent`` have."""
        checkpoint = self._recent[-1]
        for peer in absent:
            shared = self._contacts[peer.member.replica].shared
            if shared is None:
                return None
            if shared.at_ms < checkpoint.at_ms:
                checkpoint = shared
        return checkpoint

    def _hold_ms(self, peer: TrackedMember, round_interval_ms: int) -> int:
        return self._absent_members.forget_after_ms(peer.member) + HOLD_INTERVALS * round_interval_ms

    def _is_past_forget_time(self, peer: TrackedMember, cluster_ms: int) -> bool:
        """Such a member is still listed if stopped members deny the majority that forgetting needs."""
        absent_ms = cluster_ms - self._absent_members.gone_since_ms.get(peer.member.replica, cluster_ms)
        return not peer.claim.is_present and absent_ms >= self._absent_members.forget_after_ms(peer.member)


def _is_up(peer: TrackedMember) -> bool:
    return peer.is_live and peer.claim.state is MemberState.ALIVE


def _complete_until_ms(checkpoint: _GcCheckpoint, protected: set[ReplicaId], clock: NodeClock) -> int | None:
    """Return up to when ``checkpoint`` has the writes of ``protected``, and those that are in ``clock``."""
    complete_ms = checkpoint.at_ms
    for replica, until_ms in checkpoint.complete_until_ms.items():
        if replica in protected or clock.ranges.get(replica) != checkpoint.clock.ranges.get(replica):
            if until_ms is None:
                return None
            complete_ms = min(complete_ms, until_ms)
    return complete_ms
