"""Decides whether a watch can resume from a token, and what its client has missed.

* If this node lacks writes that the client has seen, it could deliver an older state, so the watch waits.
* If GC may have removed a delete or expiry that the client has not seen, no row is left to report, so the
  client is reset.
* Otherwise the client receives what it may have missed. A duplicate is harmless.

Suppose that the token is from 12:00 and covers node A's writes 1 to 7. The client may have missed:

* A write, such as A's write 8. It is looked up in ``RecentChanges``.
* An expiry, such as that of a value at 12:05. It is looked up by ``ExpiryPoller``.
* A TTL change that revives a value. The client was told that the value expired at 11:59, but another node had
  extended its TTL at 11:58, and the extension arrived after 12:00.
"""

from collections.abc import Sequence
from enum import Enum, auto

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import COLLECTIONS, Key, Kind, kind_of
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.reads.view import read_collection_expiry
from kvgossip.replica.watches.changes import ChangeReason
from kvgossip.replica.watches.expiry import expiries
from kvgossip.replica.watches.source import WatchSource
from kvgossip.replica.watches.target import WatchTarget

RESET_NODE_BEHIND = "this node lacks writes that you have seen"
RESET_TOMBSTONES_COLLECTED = "tombstones of deleted keys have been garbage-collected since"
RESET_EXPIRED_COLLECTED = "expired values have been garbage-collected since"
RESET_TOKEN_UNKNOWN = "this node no longer has the history to resume from your token"
RESET_EXPIRY_UNDONE = "another node had renewed the set or map, so expired elements are back"
RESET_OTHER_TARGET = "the token belongs to a watch of other keys"
RESET_MORE_READABLE = "your account may now read more of these keys"


def find_reason_to_wait(source: WatchSource, token: WatchToken) -> str | None:
    """Return None if this node has caught up with the client, or else the reset to send if it never does."""
    # Until the node has dropped all its stale rows, it could deliver a deleted value or omit a delete.
    if source.horizon_state.is_dropping_stale_rows:
        return RESET_TOMBSTONES_COLLECTED
    seen_by_client = token.required or token.clock
    if not source.group_commit.committed_clock.includes(seen_by_client):
        return RESET_NODE_BEHIND
    return None


def find_reason_to_reset(source: WatchSource, target: WatchTarget, token: WatchToken, now: Now) -> str | None:
    """Return the reset to send if GC may have removed a change that the client has missed, or else None."""
    collectable_writes = _find_collectable_writes(source, target)
    if not token.clock.includes(collectable_writes):
        return RESET_TOMBSTONES_COLLECTED
    if _may_have_missed_collected_expiry(source, token, now):
        return RESET_EXPIRED_COLLECTED
    return None


def _find_collectable_writes(source: WatchSource, target: WatchTarget) -> NodeClock:
    """Return the writes that the client must have seen, because no row may be left to report them."""
    kinds = {kind_of(prefix) for prefix in target.prefixes}
    # GC removes the elements of a deleted or expired set or map before the expiry row that says so. Their
    # dots are those of the writes that added them, and so do not tell what removed them.
    if target.collection:
        may_have_expiry_row = read_collection_expiry(source.rows, target.collection) is not None
    else:
        may_have_expiry_row = not kinds.isdisjoint(COLLECTIONS)
    state = source.horizon_state
    return state.effective.seen if may_have_expiry_row else state.collected_writes(kinds)


def _may_have_missed_collected_expiry(source: WatchSource, token: WatchToken, now: Now) -> bool:
    """Return True if one of the client's values may have expired unreported, and its row may be gone.

    For example, the client left at 12:00 with values that expire up to 12:30, and GC has since removed what
    expired up to 12:10. A value that expired at 12:05 would stay in the client's state forever.
    """
    known_until_ms = token.wall_ms - source.drift_ms_max  # the issuing node's clock may have been ahead
    last_client_expiry_ms = token.expires_ms
    last_collected_expiry_ms = source.swept_until_ms(source.clock.wall_ms(now))
    return known_until_ms < last_client_expiry_ms and known_until_ms < last_collected_expiry_ms


# -- what the client has missed


class ResumePoint:
    """What the client already had when its watch resumed from ``token``."""

    def __init__(self, source: WatchSource, token: WatchToken, *, spans_collections: bool) -> None:
        self._spans_collections = spans_collections
        self._applied_writes = source.group_commit.committed_clock
        self._token_ms = token.wall_ms
        self._source = source
        self._is_exact = token.is_exact
        self._known_until_ms = token.wall_ms - (0 if token.is_exact else source.drift_ms_max)
        """The client knows of all expiries up to here."""
        self.seen_writes = token.clock
        self.interrupted_at = token.after
        """Where the client's initial scan of the existing keys stopped, or None if that scan finished."""
        last_expiry_ms = token.expires_ms
        self.has_received_ttl_value = last_expiry_ms != NO_TTL
        self.may_hold_live_ttl_value = self._known_until_ms < last_expiry_ms
        """True if the client may still consider a value with a TTL live."""

    def was_delivered(self, key: Key) -> bool:
        """Return True if the client's initial scan had already passed ``key``."""
        return self.interrupted_at is None or key < self.interrupted_at

    def may_have_missed(self, entry: Entry, wall_ms: int) -> bool:
        if self._spans_collections and self._may_have_missed_cutoff(entry):
            return True
        has_seen_all_writes = self.seen_writes.covers_all(self._relevant_writes(entry))
        return not has_seen_all_writes or self._may_have_unseen_expiry(entry, wall_ms)

    def disputed_expiry_period(self, local_ms: int) -> tuple[int, int]:
        """Return the period in which the client and this node may disagree about what has expired.

        At 12:10, for a token from 12:00, it runs from just before 12:00 to 12:10. If a node with a fast clock
        dated the token 12:30, it runs from 12:10 to 12:30: those values have expired only for the client.
        """
        after_ms = min(self._known_until_ms, local_ms)
        until_ms = max(self._token_ms, local_ms)
        return after_ms, until_ms

    def _may_have_missed_cutoff(self, entry: Entry) -> bool:
        """Return True for the expiry row of a set or map if an unseen write may have changed it."""
        if not isinstance(entry, CollectionExpiry):
            return False
        expiry = entry.expiry
        if not self.seen_writes.covers(expiry.dot):
            return True
        # A delete or a renewal that arrives after a later TTL moves the cutoff, but leaves the row's dot.
        has_earlier_writes = expiry.permanent_cutoff != TIMESTAMP_ZERO or len(expiry.ttl_history) > 1
        if _has_dot_of_delete(expiry) or not has_earlier_writes:
            return False
        return not self.seen_writes.includes(self._applied_writes)

    def _may_have_unseen_expiry(self, entry: Entry, wall_ms: int) -> bool:
        if self._is_exact:
            # The next token cannot cover a later expiry, so leave that to the poller, as a stream does.
            wall_ms = min(wall_ms, self._source.expiries_notified_until_ms)
        after_ms, until_ms = self.disputed_expiry_period(wall_ms)
        return any(after_ms < expires_ms <= until_ms for expires_ms in expiries(entry))

    def _relevant_writes(self, entry: Entry) -> tuple[Dot, ...]:
        """Return the writes that the client must have seen to know the entry's state."""
        if isinstance(entry, LwwRegister):
            # The value and its last TTL change. Any unseen TTL change may have revived the value.
            return entry.dots()
        if isinstance(entry, CounterEntry):
            # A late extension of an earlier TTL revives the increments that had expired under it.
            return (*entry.dots(), *self._ttl_history_writes(entry))
        # Only the values. ``compare_cutoff`` handles the TTL changes of sets and maps.
        return entry.value_dots()

    def _ttl_history_writes(self, counter: CounterEntry) -> list[Dot]:
        """Return the writes in a counter's TTL history, as far as a token from this node can cover them.

        Suppose that A's writes 8 and 9 both set a TTL, and only the result of 9 is replicated here. The
        history names write 8, but this node's clock may lack it, and so would the client's next token. If
        write 8 counted, every resume would send the counter again.
        """
        history = () if counter.expiry is None else counter.expiry.ttl_history
        return [period.dot for period in history if self._applied_writes.covers(period.dot)]


def find_missed_keys(
    source: WatchSource, target: WatchTarget, resume_point: ResumePoint, keys_max: int
) -> dict[Key, ChangeReason] | None:
    """Return the keys that may have been written or expired since, or None if only a scan can tell."""
    written = source.recent.since(resume_point.seen_writes)
    expired, expiry_reason = _find_expired_keys(source, target, resume_point)
    if written is None:
        return None  # the log does not reach back far enough
    if resume_point.may_hold_live_ttl_value and not source.expiry_poller.is_index_complete:
        return None  # a value of the client may have expired, and the unfinished index may not list it
    if len(written) + len(expired) > keys_max:
        return None
    changed = dict.fromkeys(written, ChangeReason.MAYBE_CHANGED) | dict.fromkeys(expired, expiry_reason)
    # A key that the client has never received is left to its initial scan, which continues afterwards.
    return {
        key: reason
        for key, reason in changed.items()
        if target.matches(key) and resume_point.was_delivered(key)
    }


def _find_expired_keys(
    source: WatchSource, target: WatchTarget, resume_point: ResumePoint
) -> tuple[Sequence[Key], ChangeReason]:
    """Return the keys that may have expired, and the reason with which to queue them."""
    if not resume_point.has_received_ttl_value:
        return (), ChangeReason.EXPIRED
    # Any value with a TTL matters here, not only one that the client considers live: a fast clock may have
    # expired it too early.
    local_ms = source.expiries_notified_until_ms
    after_ms, until_ms = resume_point.disputed_expiry_period(local_ms)
    has_multi_value_keys = any(kind_of(prefix) is Kind.MV for prefix in target.prefixes)
    keys = source.expiry_poller.find_expired(after_ms, until_ms, include_earlier=has_multi_value_keys)
    return keys, ChangeReason.MAYBE_CHANGED if has_multi_value_keys else ChangeReason.EXPIRED


# -- late TTLs of sets and maps


class CutoffChange(Enum):
    NOTHING_TO_REPORT = auto()
    EXPIRY_UNDONE = auto()
    """The cutoff has moved back, so elements that the client considers expired are live again.

    The client was told that a set expired at 12:00. Then a renewal arrives that another node made at 11:30.
    """
    EXPIRY_REVEALED = auto()
    """Elements have expired under an earlier TTL of which the client never heard.

    1. At 12:00, a set's TTL runs out on another node. This node has not received that TTL.
    2. At 12:30, the set gets a TTL until 14:00 here. The client's cutoff is zero.
    3. The first TTL arrives, and the cutoff becomes 12:00. The members from before then are gone.
    """


def compare_cutoff(
    source: WatchSource, collection: Key, client_cutoff: Timestamp, wall_ms: int
) -> tuple[CutoffChange, Timestamp]:
    """Compare the stored cutoff of a set or map (``model/crdt/expiry.py``) with the client's.

    A TTL that arrives late can move the cutoff without changing any element's row, so no watch is notified.
    Returns the change, and the cutoff to put into the client's token.
    """
    expiry = source.shared_reads.collection_expiry(collection)
    if expiry is None:
        return CutoffChange.NOTHING_TO_REPORT, TIMESTAMP_ZERO
    cutoff = expiry.read_cutoff(wall_ms)
    if cutoff < client_cutoff and not _is_garbage_collected(source, client_cutoff):
        return CutoffChange.EXPIRY_UNDONE, cutoff
    if not expiry.ttl_history:
        # For the old format, releases up to 0.13.0 issue tokens without a cutoff. The comparison below would
        # take an expiry that such a client has already seen for a new one.
        return CutoffChange.NOTHING_TO_REPORT, cutoff
    if _has_dot_of_delete(expiry):  # the delete is reported like any other write
        return CutoffChange.NOTHING_TO_REPORT, cutoff
    # Comparing ``cutoff`` would also match when the current TTL runs out (at 14:00 in the example), which the
    # expiry timer already reports. ``previously_emptied_at`` is the cutoff without the current TTL.
    if expiry.previously_emptied_at > client_cutoff:
        return CutoffChange.EXPIRY_REVEALED, cutoff
    return CutoffChange.NOTHING_TO_REPORT, cutoff


def _has_dot_of_delete(expiry: Expiry) -> bool:
    """Return False also for a delete that lost a tie against a TTL, whose dot the client may have seen."""
    return expiry.is_delete and expiry.at_ms == NO_TTL


def _is_garbage_collected(source: WatchSource, cutoff: Timestamp) -> bool:
    """Return True if every node has removed the elements below ``cutoff``, so that none can return."""
    return cutoff <= timestamp_at(source.horizon_state.effective.cleared_ms)
