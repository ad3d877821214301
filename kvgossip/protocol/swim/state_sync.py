"""Anti-entropy for the member table: a three-way digest exchange (SYN, ACK, ACK2).

Each row of the table (``member_table.py``) has a *record*, the member's metadata, ordered by (generation,
version), and a *claim*, its state: alive, suspect, down, left or forgotten (removed from the cluster). A
*digest* is not a hash here: it contains the member's ID, the version of its record, and the whole claim.

Source: van Renesse, Dumitriu, Gough, Thomas, "Efficient Reconciliation and Flow Control for Anti-Entropy
Protocols" (2008). SYN carries the initiator's digests. ACK returns the rows for which the initiator is out of
date, and requests those for which it is ahead. ACK2 carries the requested rows. If the digests in an ACK
reveal unknown members, the initiator has to request their records, which an ACK2 cannot do. It sends an ACK
of its own instead, without digests, and then starts over with a new SYN.

A sync runs on first contact, and when the table fingerprint in a probe's ack differs from the local one. It
also runs with seeds and down members, so that the sides of a healed partition find each other.

Invariant: a message is at most ``member_message_bytes_max``. If the digests would take more than half of
that, a subset is sent: half of it the most recently changed rows, and half random ones. A SYN says whether
its digests are complete.
"""

from collections.abc import Iterable, Sequence
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.dissemination import CLAIM_BYTES, record_bytes
from kvgossip.protocol.swim.member_table import NO_REPLICA, MemberTable, TrackedMember, claim_about
from kvgossip.wire.messages import Claim, MemberAck, MemberAck2, MemberDigest, MemberNews, MemberSyn, Record

DIGEST_BYTES = 34
"""The maximum encoded size of one digest."""
REQUESTED_MAX = 64
"""The most records requested at a time. Not many more would fit in one response."""
REQUESTED_ID_BYTES = 9


class MemberStateSync:
    """Implements both sides of the sync. Its only state is the time used for rate limiting."""

    def __init__(self, table: MemberTable, *, tuning: Tuning, rng: Random, outbox: Outbox) -> None:
        self._table = table
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._last_started_ms: int | None = None

    def begin(self, address: Address) -> None:
        """Compare tables with the node at ``address``."""
        digests, is_complete = self._digests()
        self._outbox.send(address, MemberSyn(digests, is_complete))

    def begin_if_due(self, address: Address, now_ms: int) -> None:
        """Compare tables, but at most once per ``digest_interval_ms``.

        Gossip that is already in flight may resolve the difference in the meantime.
        """
        if self._last_started_ms is None or now_ms >= self._last_started_ms + self._tuning.digest_interval_ms:
            self._last_started_ms = now_ms
            self.begin(address)

    def handle_syn(self, sender: Address, syn: MemberSyn, now_ms: int) -> None:
        """Respond with an ACK.

        A complete SYN shows which members the initiator lacks, so their records are sent. A partial SYN does
        not, so the ACK carries this node's digests for the initiator to compare.
        """
        records, claims, requested = self._compare(syn.digests, now_ms)
        digests: tuple[MemberDigest, ...] = ()
        if syn.is_complete:
            mentioned = {digest.replica for digest in syn.digests}
            records += self._unmentioned(mentioned)
        else:
            digests, _ = self._digests()
        budget = (
            self._tuning.member_message_bytes_max
            - len(digests) * DIGEST_BYTES
            - REQUESTED_MAX * REQUESTED_ID_BYTES
        )
        sent_records, sent_claims = _truncate_to_fit(records, claims, budget)
        has_more = len(sent_records) + len(sent_claims) < len(records) + len(claims)
        self._outbox.send(
            sender, MemberAck(digests, sent_records, sent_claims, tuple(requested[:REQUESTED_MAX]), has_more)
        )

    def handle_ack(self, sender: Address, ack: MemberAck, now_ms: int) -> None:
        """Merge an ACK and send the rows that its sender lacks: in an ACK2, or an ACK to request more."""
        old_fingerprint = self._table.fingerprint
        self.merge(ack, now_ms)
        records, claims, requested = self._compare(ack.digests, now_ms)
        included = {record.member.replica for record in records}
        for replica in ack.requested:
            record = self._table.record_of(replica)
            if record is not None and replica not in included:
                records.append(record)
        budget = self._tuning.member_message_bytes_max - REQUESTED_MAX * REQUESTED_ID_BYTES
        payload = _truncate_to_fit(records, claims, budget)
        if requested:
            self._outbox.send(sender, MemberAck((), *payload, tuple(requested[:REQUESTED_MAX]), False))
        elif records or claims:
            self._outbox.send(sender, MemberAck2(*payload))
        # After a truncated ACK, sync again only if this round changed the table, so that the loop ends.
        if requested or (ack.has_more and self._table.fingerprint != old_fingerprint):
            self.begin(sender)

    def merge(self, message: MemberAck | MemberAck2 | MemberNews, now_ms: int) -> None:
        """Merge the records and claims of a message into the table."""
        for record in message.records:
            self._table.merge_record(record, now_ms)
        for claim in message.claims:
            self._table.merge_claim(claim, now_ms)

    # -- digests

    def _digests(self) -> tuple[tuple[MemberDigest, ...], bool]:
        """Return the digests that fit in a message, and whether they cover all members."""
        table = self._table
        # The number of digests that fit in half a message, less one for this node's own.
        budget = self._tuning.member_message_bytes_max // 2 // DIGEST_BYTES - 1
        peers = list(table.known())
        is_complete = len(peers) <= budget
        if not is_complete:
            peers.sort(key=lambda peer: -peer.change_sequence)
            recent_count = budget // 2
            peers = peers[:recent_count] + self._rng.sample(peers[recent_count:], budget - recent_count)
        local_digest = MemberDigest(table.local_member.replica, table.local_member.version, table.claim)
        return (local_digest, *map(_digest, peers)), is_complete

    def _compare(
        self, digests: Sequence[MemberDigest], now_ms: int
    ) -> tuple[list[Record], list[Claim], list[ReplicaId]]:
        """Return the locally newer records, the locally newer claims, and the records to request.

        Newer claims in the digests are merged as a side effect. A digest also confirms a row that was only
        loaded from disk, so that its member can count as live. Below, ``peer`` is the local row of the member
        that a digest describes, and "remote" refers to the sender of the digests.
        """
        table = self._table
        records: list[Record] = []
        claims: list[Claim] = []
        newer_on_peer: list[ReplicaId] = []
        for digest in digests:
            replica, remote_claim = digest.replica, digest.claim
            if replica == table.local_member.replica:
                table.handle_report_about_self(digest.version, remote_claim)
                remote_version = (remote_claim.generation, digest.version)
                if remote_version < (table.local_member.generation, table.local_member.version):
                    records.append(Record(table.local_member, table.claim))
                elif table.claim.outranks(remote_claim):
                    claims.append(Claim(replica, table.claim, NO_REPLICA))
                continue
            peer = table.peers.get(replica)
            if peer is None:
                if remote_claim.state is not MemberState.FORGOTTEN and table.has_capacity_for(remote_claim):
                    newer_on_peer.append(replica)
                continue
            local_version = (peer.member.generation, peer.member.version)
            remote_version = (remote_claim.generation, digest.version)
            if remote_version > local_version:
                newer_on_peer.append(replica)
            elif remote_version < local_version and not peer.is_forgotten:
                records.append(Record(peer.member, peer.claim))
            # A record includes its claim, so a newer claim is sent alone only if the peer's record is
            # current.
            if peer.claim.outranks(remote_claim) and remote_version >= local_version:
                claims.append(claim_about(peer))
            elif remote_claim.generation == peer.member.generation:
                table.merge_claim(Claim(replica, remote_claim, NO_REPLICA), now_ms)
                table.confirm(replica)
        return records, claims, newer_on_peer

    def _unmentioned(self, mentioned: set[ReplicaId]) -> list[Record]:
        """Return the records that are missing from a complete SYN, most recently changed first."""
        table = self._table
        peers = [peer for peer in table.known() if peer.member.replica not in mentioned]
        peers.sort(key=lambda peer: -peer.change_sequence)
        records = [Record(peer.member, peer.claim) for peer in peers]
        return (
            records
            if table.local_member.replica in mentioned
            else [Record(table.local_member, table.claim), *records]
        )


def _digest(peer: TrackedMember) -> MemberDigest:
    return MemberDigest(peer.member.replica, peer.member.version, peer.claim)


def _truncate_to_fit(
    records: Iterable[Record], claims: Iterable[Claim], budget: int
) -> tuple[tuple[Record, ...], tuple[Claim, ...]]:
    """Return as many records and claims as fit in ``budget`` bytes, giving priority to claims."""
    kept_claims = tuple(claims)[: budget // CLAIM_BYTES]
    budget -= len(kept_claims) * CLAIM_BYTES
    kept: list[Record] = []
    for record in records:
        size = record_bytes(record.member)
        if size <= budget:
            budget -= size
            kept.append(record)
    return tuple(kept), kept_claims
