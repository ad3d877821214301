"""State sync: anti-entropy for the member table, by a three-way digest exchange (SYN, ACK, ACK2).

A *digest* here is not a hash. It has a row's claim and the version of its record, which is enough to compare
two rows. Normally the SYN has a digest of every row, and three messages suffice:

    initiator                                       responder
    begin        -- SYN: digests --------------->   handle_syn
    handle_ack   <- ACK: newer rows, requests ---
                 -- ACK2: requested rows ------->   merge

If the SYN is partial, the ACK carries digests too, which may show the initiator that it lacks records. An
ACK2 cannot request any, so the initiator sends an ACK in its place, and the two swap roles:

    handle_ack   -- ACK: rows, requests -------->   handle_ack
    merge        <- ACK2: requested rows --------

Only digests lead to requests. This second ACK has none, so it is never answered with a third.

Scuttlebutt exchanges digests on a timer. Here gossip spreads the changes, so a periodic sync would almost
never find a difference. A sync runs instead on first contact, and when the table fingerprint in a probe's ack
differs from the local one. It also runs with seeds and down members (``membership.py``).

Between a large zone and another, loads are left out of the comparison (``membership/border``). The SYN then
has a hash for each *bucket* of rows instead of digests, and the ACK has the digests of the differing buckets.

Source (Scuttlebutt): van Renesse, Dumitriu, Gough, Thomas, "Efficient Reconciliation and Flow Control for
Anti-Entropy Protocols" (2008).

Invariant: a message is at most ``member_message_bytes_max``. If the digests would take more than half of
that, a subset is sent: half of it the most recently changed rows, and half random ones. A SYN says whether
its digests are complete.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.dissemination import CLAIM_BYTES, record_bytes
from kvgossip.replica.membership.swim.member_rows import NO_REPLICA, TrackedMember, claim_about
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.wire.messages import (
    BUCKET_BYTES,
    MEMBER_ITEMS_MAX,
    Claim,
    MemberAck,
    MemberAck2,
    MemberDigest,
    MemberNews,
    MemberRecord,
    MemberSyn,
)

DIGEST_BYTES = 34
"""The maximum encoded size of one digest."""
REQUESTED_MAX = 64
"""The most records requested at a time. Not many more would fit in one response."""
REQUESTED_ID_BYTES = 9
ROWS_PER_BUCKET = 2


@dataclass(slots=True)
class _TableDifferences:
    """What to send and to request after comparing another node's digests with the local table."""

    records: list[MemberRecord] = field(default_factory=list)
    claims: list[Claim] = field(default_factory=list)
    to_request: list[ReplicaId] = field(default_factory=list)
    """The members whose records are newer on the other node."""


class MemberStateSync:
    """Implements both sides of the sync. Its only state is the time used for rate limiting."""

    def __init__(self, table: MemberTable, *, tuning: Tuning, rng: Random, outbox: Outbox) -> None:
        self._table = table
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._last_started_ms: int | None = None

    def begin(self, address: Address) -> None:
        table = self._table
        if table.is_compared_without_loads(address):
            buckets = self._hash_buckets(min(len(table.peers) // ROWS_PER_BUCKET + 1, MEMBER_ITEMS_MAX))
            syn = MemberSyn(self._digests([])[0], is_complete=False, buckets=b"".join(buckets))
        else:
            syn = MemberSyn(*self._digests(list(table.known())))
        self._outbox.send(address, syn)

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
        differences = self._compare(syn.digests, now_ms)
        records, claims = differences.records, differences.claims
        requested = tuple(differences.to_request[:REQUESTED_MAX])
        digests: tuple[MemberDigest, ...] = ()
        if syn.is_complete:
            mentioned = {digest.replica for digest in syn.digests}
            records += self._unmentioned(mentioned)
        else:
            digests, _ = self._digests(self._rows_to_compare(syn.buckets))
        budget = (
            self._tuning.member_message_bytes_max
            - len(digests) * DIGEST_BYTES
            - REQUESTED_MAX * REQUESTED_ID_BYTES
        )
        sent_records, sent_claims = _truncate_to_fit(records, claims, budget)
        has_more = len(sent_records) + len(sent_claims) < len(records) + len(claims)
        self._outbox.send(sender, MemberAck(digests, sent_records, sent_claims, requested, has_more))

    def handle_ack(self, sender: Address, ack: MemberAck, now_ms: int) -> None:
        """Merge an ACK and send the rows that its sender lacks. This runs on either side (see above)."""
        old_fingerprint = self._table.fingerprint
        self.merge(ack, now_ms)
        differences = self._compare(ack.digests, now_ms)
        records, claims = differences.records, differences.claims
        requested = tuple(differences.to_request[:REQUESTED_MAX])
        included = {record.member.replica for record in records}
        for replica in ack.requested:
            record = self._table.record_of(replica)
            if record is not None and replica not in included:
                records.append(record)
        budget = self._tuning.member_message_bytes_max - REQUESTED_MAX * REQUESTED_ID_BYTES
        sent_records, sent_claims = _truncate_to_fit(records, claims, budget)
        if requested:
            request = MemberAck(
                digests=(), records=sent_records, claims=sent_claims, requested=requested, has_more=False
            )
            self._outbox.send(sender, request)
        elif records or claims:
            self._outbox.send(sender, MemberAck2(sent_records, sent_claims))
        # More rows may differ than these messages could hold. Sync again if this node lacked records, or
        # if the ACK was truncated. A truncated ACK counts only if it changed the table, to avoid a loop.
        has_table_changed = self._table.fingerprint != old_fingerprint
        if requested or (ack.has_more and has_table_changed):
            self.begin(sender)

    def merge(self, message: MemberAck | MemberAck2 | MemberNews, now_ms: int) -> None:
        for record in message.records:
            self._table.merge_record(record, now_ms)
        for claim in message.claims:
            self._table.merge_claim(claim, now_ms)

    # -- digests

    def _hash_buckets(self, count: int) -> list[bytes]:
        sums = [0] * count
        for replica, row_hash in self._table.stable_hashes():
            sums[replica % count] ^= row_hash
        return [total.to_bytes(8)[:BUCKET_BYTES] for total in sums]

    def _rows_to_compare(self, buckets: bytes) -> list[TrackedMember]:
        """Return the rows in the buckets that differ from those of a SYN, or all rows if it has none."""
        count = len(buckets) // BUCKET_BYTES
        if not count:
            return list(self._table.known())
        own = self._hash_buckets(count)
        differs = [not buckets.startswith(own[index], index * BUCKET_BYTES) for index in range(count)]
        return [peer for peer in self._table.known() if differs[peer.member.replica % count]]

    def _digests(self, peers: list[TrackedMember]) -> tuple[tuple[MemberDigest, ...], bool]:
        """Return this node's digest and those of ``peers`` that fit in a message, and whether all do."""
        table = self._table
        # The number of digests that fit in half a message, less one for this node's own.
        budget = self._tuning.member_message_bytes_max // 2 // DIGEST_BYTES - 1
        is_complete = len(peers) <= budget
        if not is_complete:
            peers.sort(key=lambda peer: -peer.change_sequence)
            recent_count = budget // 2
            peers = peers[:recent_count] + self._rng.sample(peers[recent_count:], budget - recent_count)
        local_digest = MemberDigest(table.local_member.replica, table.local_member.version, table.claim)
        return (local_digest, *map(_digest, peers)), is_complete

    def _compare(self, digests: Sequence[MemberDigest], now_ms: int) -> _TableDifferences:
        """Compare another node's digests with the table, and merge the newer claims among them."""
        table = self._table
        differences = _TableDifferences()
        for digest in digests:
            if digest.replica == table.local_member.replica:
                self._compare_own_row(digest, differences)
            elif digest.replica in table.peers:
                self._compare_row(table.peers[digest.replica], digest, differences, now_ms)
            elif digest.claim.state is not MemberState.FORGOTTEN and table.has_capacity_for(digest.claim):
                differences.to_request.append(digest.replica)
        return differences

    def _compare_own_row(self, digest: MemberDigest, differences: _TableDifferences) -> None:
        """Correct the other node's view of this node."""
        table = self._table
        # If the digest says that this node is suspect or down, this refutes it with a newer claim.
        table.handle_report_about_self(digest.claim, version=digest.version)
        local_version = (table.local_member.generation, table.local_member.version)
        remote_version = (digest.claim.generation, digest.version)
        if remote_version < local_version:
            differences.records.append(MemberRecord(table.local_member, table.claim))
        elif table.claim.outranks(digest.claim):
            differences.claims.append(Claim(digest.replica, table.claim, suspected_by=NO_REPLICA))

    def _compare_row(
        self, row: TrackedMember, digest: MemberDigest, differences: _TableDifferences, now_ms: int
    ) -> None:
        local_version = (row.member.generation, row.member.version)
        remote_version = (digest.claim.generation, digest.version)
        sends_record = remote_version < local_version and not row.is_forgotten
        if remote_version > local_version:
            differences.to_request.append(digest.replica)
        elif sends_record:
            differences.records.append(MemberRecord(row.member, row.shared_claim))
        # A record includes its claim, so a newer claim is sent alone only if no record is.
        if row.shared_claim.outranks(digest.claim) and not sends_record:
            differences.claims.append(_newer_claim(row, digest))
        elif digest.claim.generation == row.member.generation:
            self._table.merge_claim(Claim(digest.replica, digest.claim, suspected_by=NO_REPLICA), now_ms)
            self._table.confirm(digest.replica)

    def _unmentioned(self, mentioned: set[ReplicaId]) -> list[MemberRecord]:
        """Return the records that are missing from a complete SYN, most recently changed first."""
        table = self._table
        peers = [peer for peer in table.known() if peer.member.replica not in mentioned]
        peers.sort(key=lambda peer: -peer.change_sequence)
        records = [MemberRecord(peer.member, peer.shared_claim) for peer in peers]
        if table.local_member.replica not in mentioned:
            records.insert(0, MemberRecord(table.local_member, table.claim))
        return records


def _digest(peer: TrackedMember) -> MemberDigest:
    return MemberDigest(peer.member.replica, peer.member.version, peer.shared_claim)


def _newer_claim(row: TrackedMember, digest: MemberDigest) -> Claim:
    """Return the row's claim in a form that the sender of ``digest`` can merge.

    A claim about another generation would be ignored. The record of a forgotten member is never sent, so
    the sender is told to forget the generation that it knows.
    """
    if row.is_forgotten and digest.claim.generation < row.member.generation:
        return Claim(digest.replica, digest.claim.with_state(MemberState.FORGOTTEN), suspected_by=NO_REPLICA)
    return claim_about(row)


def _truncate_to_fit(
    records: Iterable[MemberRecord], claims: Iterable[Claim], budget: int
) -> tuple[tuple[MemberRecord, ...], tuple[Claim, ...]]:
    """Return as many records and claims as fit in ``budget`` bytes, giving priority to claims."""
    kept_claims = tuple(claims)[: budget // CLAIM_BYTES]
    budget -= len(kept_claims) * CLAIM_BYTES
    kept: list[MemberRecord] = []
    for record in records:
        size = record_bytes(record.member)
        if size <= budget:
            budget -= size
            kept.append(record)
    return tuple(kept), kept_claims
