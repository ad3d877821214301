"""Lists the keys that a reconnecting watch client may have missed, to avoid a scan of all watched keys.

A key changes by a write or by an expiry. Writes are looked up in the in-memory log of recent changes, and
expiries in the store's index of expiry times. If either is incomplete, there is no list, and the watch must
scan.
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
    if resume_point.awaits_expiry and not source.expiry_index.is_complete:
        return None  # the index is still being built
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
    if not resume_point.has_ttls:
        return (), ChangeReason.EXPIRED
    after_ms, until_ms = resume_point.uncertain_period(source.expiries_notified_until_ms)
    has_multi_value_keys = any(kind_of(prefix) is Kind.MV for prefix in target.prefixes)
    if not has_multi_value_keys:
        expired = source.expiry_index.find_expired(after_ms, until_ms, ExpirySearch.EXACT)
        return expired, ChangeReason.EXPIRED
    # The index lists a key only under the expiry of its first sibling, which may precede the period.
    # Searching earlier times too finds such keys, but also some that have not changed.
    candidates = source.expiry_index.find_expired(after_ms, until_ms, ExpirySearch.INCLUDE_EARLIER)
    return candidates, ChangeReason.MAYBE_CHANGED
