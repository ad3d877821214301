"""Cancels the snapshot transfers of the joining members that a read or write cannot do without.

A joining member counts toward a quorum, but stores no write while it receives a snapshot. Only the node that
coordinates a request knows its goal, so that node decides. It counts members instead of timing the request,
because a request that is merely slow is no reason to give up a snapshot.

The failure detector takes longer than a request's default wait. So once a request is *overdue*, it no longer
relies on the members that have been silent for most of that time.
"""

from collections.abc import Iterable

from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.wire.messages import SnapshotCancel

OVERDUE_MS_MIN = 500
OVERDUE_MS_MAX = 5_000
"""A request is overdue after half of its wait, within these limits."""
SILENT_SHARE = 0.8
REPEAT_MS = 100
"""A member gets one message in this interval, however many requests need it."""


class SnapshotCanceler:
    def __init__(self, table: MemberTable, outbox: Outbox) -> None:
        self._table = table
        self._outbox = outbox
        self._notified: set[Address] = set()
        self._repeat_at_ms = 0

    def cancel_if_needed(
        self,
        awaited: Iterable[ReplicaId],
        *,
        missing_count: int,
        started_ms: int,
        deadline_ms: int,
        now_ms: int,
    ) -> None:
        """Cancel as few transfers as let ``missing_count`` of the ``awaited`` members respond.

        None is canceled for a goal that is out of reach anyway.
        """
        peers = [peer for peer in map(self._table.peers.get, awaited) if peer is not None]
        if not any(map(_is_joining, peers)):
            return
        overdue_ms = min(max((deadline_ms - started_ms) // 2, OVERDUE_MS_MIN), OVERDUE_MS_MAX)

        def has_failed(peer: TrackedMember) -> bool:
            is_in_doubt = now_ms >= started_ms + overdue_ms or peer.claim.state is not MemberState.ALIVE
            is_silent = peer.heard_ms is None or now_ms - peer.heard_ms >= SILENT_SHARE * overdue_ms
            return is_in_doubt and is_silent

        able = [
            peer
            for peer in peers
            if peer.is_live and not causes(peer.member.health_problems, Reaction.CANNOT_STORE)
        ]
        needed_count = missing_count - sum(not _is_joining(peer) and not has_failed(peer) for peer in able)
        joining = list(filter(_is_joining, able))
        if not 0 < needed_count <= len(joining):
            return
        # Every coordinator chooses the same members.
        joining.sort(key=lambda peer: (peer.claim.state is not MemberState.ALIVE, peer.member.replica))
        for peer in joining[:needed_count]:
            self._notify(peer.address, now_ms)

    def _notify(self, address: Address, now_ms: int) -> None:
        if now_ms >= self._repeat_at_ms:
            self._notified.clear()
            self._repeat_at_ms = now_ms + REPEAT_MS
        if address not in self._notified:
            self._notified.add(address)
            self._outbox.send(address, SnapshotCancel(is_link_slow=False))


def _is_joining(peer: TrackedMember) -> bool:
    return causes(peer.member.health_problems, Reaction.LACKS_COPY)
