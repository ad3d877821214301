"""Tracks the running processes that this node refuses, because another process advertises the same address.

The transport gives an address to the process that connected last (the *holder*), and refuses the one that it
displaced. To SWIM, that looks like a replacement. The difference is that a displaced process that still runs
keeps dialing, about once a second, and the transport reports each refusal.

While the refusals go on, the refused member is not forgotten by timer. Any node can forget a member for the
whole cluster, and the holder never hears from the refused process, so all live peers are notified too.

The *notice* is a claim that the member is alive in its first incarnation, with the member itself in place of
an accuser. It outranks no other claim, so it changes no table.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.member_rows import addresses
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.wire.messages import Claim, MemberNews, ReplicaInfo

OVERLAP_MS_MAX = 10_000
"""Refusals are reported once they span this long. Until then, a replaced process may just be stopping."""
EXPIRY_MS = 10_000
"""How long a refusal, or a peer's notice of one, remains in effect."""
NOTICE_INTERVAL_MS = 3_000


class AddressConflict(NamedTuple):
    """Two processes that advertise ``address``. A process that is not in the member table is None."""

    address: Address
    holder: Member | None
    refused: Member | None
    refused_ip: str
    """The source IP address of the refused connections."""


@dataclass(slots=True)
class _Refusals:
    """An unbroken series of refusals at one address."""

    first_ms: int
    last_ms: int
    next_notice_ms: int
    holder: ReplicaId | None = None
    refused: ReplicaId | None = None
    source_ip: str = ""


class AddressConflicts:
    def __init__(self, table: MemberTable, outbox: Outbox) -> None:
        self._table = table
        self._outbox = outbox
        self._latest: dict[Address, ReplicaInfo] = {}
        """The last process that was admitted at each address."""
        self._displaced: dict[Address, ReplicaId] = {}
        """The replica ID of the process before that one."""
        self._refusals: dict[Address, _Refusals] = {}
        self._running_until_ms: dict[ReplicaId, int] = {}

    def is_refused(self, replica: ReplicaId, now_ms: int) -> bool:
        """Return True if this node or a peer has just refused ``replica``, which is therefore running."""
        return replica in self._running_until_ms and now_ms < self._running_until_ms[replica]

    def lasting(self, now_ms: int) -> list[AddressConflict]:
        """Return the current conflicts that have outlasted the overlap of an ordinary replacement."""
        return [
            AddressConflict(address, self._member(each.holder), self._member(each.refused), each.source_ip)
            for address, each in sorted(self._refusals.items())
            if each.last_ms - each.first_ms >= OVERLAP_MS_MAX and now_ms < each.last_ms + EXPIRY_MS
        ]

    def handle_admitted(self, address: Address, process: ReplicaInfo) -> None:
        """Record the process at ``address``. A change of the holder ends a conflict there."""
        previous, self._latest[address] = self._latest.get(address), process
        if previous is not None and previous.start_number != process.start_number:
            self._displaced[address] = previous.replica
            self._refusals.pop(address, None)

    def release(self, address: Address) -> None:
        self._latest.pop(address, None)
        self._displaced.pop(address, None)

    def handle_refusal(self, address: Address, source_ip: str, now_ms: int, *, is_admitted: bool) -> None:
        """Record a refused connection. ``is_admitted`` is False if the holder is not part of this cluster."""
        self._refusals = {
            at: each for at, each in self._refusals.items() if now_ms < each.last_ms + EXPIRY_MS
        }
        refusals = self._refusals.setdefault(address, _Refusals(now_ms, now_ms, next_notice_ms=now_ms))
        refusals.last_ms, refusals.source_ip = now_ms, source_ip
        latest = self._latest[address].replica if address in self._latest else None
        if address == self._table.local_member.peer:
            refusals.holder, refusals.refused = self._table.local_member.replica, None
        elif is_admitted:
            refusals.holder, refusals.refused = latest, self._displaced.get(address)
        else:
            refusals.holder, refusals.refused = None, latest
        refused = self._member(refusals.refused)
        if refused is None:
            return
        self._mark_running(refused.replica, now_ms)
        if now_ms >= refusals.next_notice_ms:
            refusals.next_notice_ms = now_ms + NOTICE_INTERVAL_MS
            notice = Claim(refused.replica, MemberClaim(refused.generation), suspected_by=refused.replica)
            for peer in addresses(self._table.live()):
                self._outbox.send(peer, MemberNews(records=(), claims=(notice,)))

    def handle_notices(self, claims: Iterable[Claim], now_ms: int) -> None:
        """Take note of the notices among ``claims``."""
        for each in claims:
            is_notice = each.suspected_by == each.replica and each.claim.state is MemberState.ALIVE
            if is_notice and each.replica in self._table.peers:
                self._mark_running(each.replica, now_ms)

    def _mark_running(self, replica: ReplicaId, now_ms: int) -> None:
        current = {other: ms for other, ms in self._running_until_ms.items() if now_ms < ms}
        self._running_until_ms = current | {replica: now_ms + EXPIRY_MS}

    def _member(self, replica: ReplicaId | None) -> Member | None:
        """Return the record of ``replica``, even if an operator has forgotten it."""
        if replica == self._table.local_member.replica:
            return self._table.local_member
        peer = None if replica is None else self._table.peers.get(replica)
        return None if peer is None else peer.member
