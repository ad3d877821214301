"""Fetches the rows of one request from peers, so that it need not wait for an unrelated backlog.

A *row poll* asks peers for their committed versions of a few rows. A peer counts once its versions are merged
and committed here. They pass the stale filter as gossip does, and the peer does not count if one is skipped.

A missing row says nothing about a delete whose tombstone the peer has collected. This node has all such
deletes only if the latest GC horizon that the peer knows is the one in effect here. Otherwise, and while this
node's own copy is incomplete, the result is *inconclusive*, and only a clock poll can decide.

Source: DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store" (2007), section 4.5.
"""

from collections.abc import Callable, Sized
from dataclasses import dataclass, field

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError
from kvgossip.model.ids import Address, Key, ReplicaId, collection_of, is_collection_key, is_element
from kvgossip.model.member import Member
from kvgossip.replica.chunks.server import ChunkServer
from kvgossip.replica.component import Component
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.merging.merger import Merger
from kvgossip.replica.writes.operations import NO_CONDITION, Change, Increment, Touch, Write
from kvgossip.replica.writes.pending_batch import MergeJob, RowOrigin
from kvgossip.wire.messages import POLLED_ROWS_MAX, InlineEntry, Offer, RowAsk, RowTold, RowVersion

_NO_ROW = 0
_OPEN_POLLS_MAX = 100_000


def rows_read_by(change: Change) -> tuple[Key, ...]:
    """Return the rows that decide the outcome of a change to one key or element, or else nothing."""
    if not isinstance(change, Write | Increment | Touch) or is_collection_key(change.key):
        return ()
    keys = (change.key, collection_of(change.key)) if is_element(change.key) else (change.key,)
    if isinstance(change, Increment) and change.idempotency_key is not None:
        return (*keys, change.idempotency_key)
    return keys


def fits_one_poll(keys: Sized) -> bool:
    return len(keys) <= POLLED_ROWS_MAX


def must_catch_up(change: Change) -> bool:
    """Return True if the effect of a write with ``copies`` depends on what other nodes have stored.

    A delete without a causal context removes only what its node has seen. An increment sets a TTL only if it
    creates the counter, and one of a map field is hidden by a delete of the map that has a later timestamp.
    """
    if isinstance(change, Write):
        return change.condition is not NO_CONDITION or (change.value is None and change.context is None)
    if isinstance(change, Increment):
        return (
            change.condition is not NO_CONDITION
            or change.idempotency_key is not None
            or change.expires_ms != 0
            or is_element(change.key)
        )
    return True


@dataclass(slots=True)
class RowPoll:
    number: int
    keys: tuple[Key, ...]
    asked: set[ReplicaId] = field(default_factory=set)
    merging: set[ReplicaId] = field(default_factory=set)
    """The peers whose versions are being fetched or committed."""
    merged: set[ReplicaId] = field(default_factory=set)
    """The peers that count."""
    rejected: set[ReplicaId] = field(default_factory=set)
    """The peers with a version that was skipped, or could not be stored."""
    inconclusive: set[ReplicaId] = field(default_factory=set)
    """The peers whose last attempt was inconclusive."""
    has_changed: bool = False
    """Set when an attempt ends. The user of the poll clears it."""


class RowPolls(Component):
    """Both sides of the protocol. Every poll that is opened must be closed."""

    def __init__(
        self,
        rows: ChunkServer,
        merger: Merger,
        horizon_state: GcHorizonState,
        tuning: Tuning,
        *,
        replica_at: Callable[[Address], ReplicaId | None],
        is_incomplete: Callable[[], bool],
        outbox: Outbox,
        first_number: int,
    ) -> None:
        """``first_number`` is random, so that a response to an earlier run of the process matches no poll."""
        self._rows = rows
        self._merger = merger
        self._horizon_state = horizon_state
        self._inline_bytes_max = tuning.inline_bytes_max
        self._replica_at = replica_at
        self._is_incomplete = is_incomplete
        self._outbox = outbox
        self._last_number = first_number >> 1  # leaves room to count up
        self._polls: dict[int, RowPoll] = {}

    def open(self, keys: tuple[Key, ...]) -> RowPoll:
        self._last_number += 1
        poll = self._polls[self._last_number] = RowPoll(self._last_number, keys)
        return poll

    def close(self, poll: RowPoll) -> None:
        del self._polls[poll.number]

    def ask(self, poll: RowPoll, member: Member) -> None:
        """Send the request, unless an earlier response will do."""
        poll.asked.add(member.replica)
        if member.replica in poll.merged or member.replica in poll.merging:
            return
        if self._may_lack_deletes:
            poll.inconclusive.add(member.replica)
            return
        try:
            versions = tuple(RowVersion(key, self._rows.digest(key) or _NO_ROW) for key in poll.keys)
        except CorruptRowError:
            poll.rejected.add(member.replica)
            return
        self._outbox.send(member.peer, RowAsk(poll.number, versions))

    def handle_request(self, sender: Address, request: RowAsk) -> None:
        """Send the committed rows that differ from the sender's. Raises ``CorruptRowError``."""
        keys = [row.key for row in request.rows if self._rows.digest(row.key) not in (None, row.digest)]
        items = [self._rows.load(key, self._inline_bytes_max // len(keys)) for key in keys]
        entries = tuple(item for item in items if isinstance(item, InlineEntry))
        offers = tuple(item for item in items if isinstance(item, Offer))
        self._outbox.send(sender, RowTold(request.number, self._horizon_state.latest.id, entries, offers))

    def handle_response(self, sender: Address, response: RowTold, now: Now, *, can_merge: bool) -> None:
        poll, replica = self._polls.get(response.number), self._replica_at(sender)
        if poll is None or replica is None or replica not in poll.asked - poll.merging - poll.merged:
            return
        if self._may_lack_deletes or response.gc_horizon_id != self._horizon_state.effective_id:
            poll.inconclusive.add(replica)
            return
        poll.inconclusive.discard(replica)
        if not response.entries and not response.offers:
            poll.merged.add(replica)
            poll.has_changed = True
        elif can_merge:
            poll.merging.add(replica)
            self._merger.begin(
                sender, RowOrigin(poll.number, replica), response.entries, response.offers, now
            )

    def finish_job(self, job: MergeJob, origin: RowOrigin, *, is_committed: bool) -> None:
        poll = self._polls.get(origin.number)
        if poll is not None:
            is_merged = is_committed and not job.rejected_count and not job.has_skipped_entry
            poll.merging.discard(origin.replica)
            (poll.merged if is_merged else poll.rejected).add(origin.replica)
            poll.has_changed = True

    def check_invariants(self) -> None:
        assert len(self._polls) <= _OPEN_POLLS_MAX, "polls are not being closed"

    @property
    def _may_lack_deletes(self) -> bool:
        return self._horizon_state.is_behind or self._is_incomplete()
