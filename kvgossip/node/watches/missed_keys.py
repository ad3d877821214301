"""Lists the keys that a client may have missed while its watch (a change feed) was disconnected.

The client's ``ResumePoint`` says which writes it has seen, and at what time. Suppose that it left at 12:00
and returns at 12:10. It has missed:

* The keys written since. They are looked up in the in-memory log of recent changes.
* The keys that expired between 12:00 and 12:10. An expiry writes nothing, so they are looked up in the
  store's index of expiry times.

Clock skew can reverse the second case. If the client's previous node had a fast clock that showed 12:30, the
values that expire between 12:10 and 12:30 are gone for the client but live here. They are listed too.

If the list could lack a change, or would be too long, the watch must scan all its keys instead.
"""

from collections.abc import Sequence

from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.node.watches.expiry_index import ExpirySearch
from kvgossip.node.watches.notifications import ChangeReason
from kvgossip.node.watches.resume_point import ResumePoint
from kvgossip.node.watches.source import WatchSource
from kvgossip.node.watches.target import WatchTarget


def find_missed_keys(
    source: WatchSource, target: WatchTarget, resume_point: ResumePoint, keys_max: int
) -> dict[Key, ChangeReason] | None:
    """Return the keys that may have been written or expired since, or None if only a scan can tell."""
    written = source.recent.since(resume_point.seen_writes)
    expired, expiry_reason = _find_expired_keys(source, target, resume_point)
    if written is None:
        return None  # the log does not reach back far enough
    if resume_point.may_hold_live_ttl_value and not source.expiry_index.is_complete:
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
    # expired it too early. The disputed period lies between the client's time and this node's.
    local_ms = source.expiries_notified_until_ms
    after_ms, until_ms = resume_point.disputed_expiry_period(local_ms)
    has_multi_value_keys = any(kind_of(prefix) is Kind.MV for prefix in target.prefixes)
    if not has_multi_value_keys:
        expired = source.expiry_index.find_expired(after_ms, until_ms, ExpirySearch.EXACT)
        return expired, ChangeReason.EXPIRED
    # The index lists a key only under the expiry of its first sibling, which may precede the period.
    # Searching earlier times too finds such keys, but also some that have not changed.
    candidates = source.expiry_index.find_expired(after_ms, until_ms, ExpirySearch.INCLUDE_EARLIER)
    return candidates, ChangeReason.MAYBE_CHANGED
