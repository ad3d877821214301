"""Sets the TTL of a counter, set or map, and timestamps local writes so that they expire with that TTL.

An ``Expiry`` hides all writes with a timestamp before its expiry time, once that time has passed. It keeps
a short history of *periods*: series of TTL writes, each made before the previous TTL ran out. Data has
expired wherever there is a gap between two periods. Take a set that was created at 11:00, until 12:00:

    set the TTL to 13:00 at 11:30:   [11:00 ................ 13:00)         one period, extended
    or do the same at 12:05:         [11:00 ... 12:00)  [12:05 ... 13:00)   the old members stay gone

A ``TtlPeriod`` stores the timestamps of its ``first`` and ``last`` TTL write, and the expiry time ``at_ms``:
11:00, 11:30 and 13:00 in the upper line. Its ``previously_emptied_at`` is when the data last expired or was
deleted: 12:00 for the period that starts at 12:05.

A local write never closes a gap, but a merge can. If two nodes each made one of the writes above, the one of
11:30 is a *late renewal* when it reaches the other node, and brings the old members back there. The merged
expiry has two overlapping periods, from 11:00 and from 12:05, which the next TTL write combines into one.
Only the writes below ``Expiry.permanent_cutoff`` are gone for good, because no merge lowers that timestamp.

A ``Stamp`` is a timestamp of the hybrid logical clock (HLC), which can run ahead of the wall clock.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at, stamp_ms
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.ttl_history import (
    TtlPeriod,
    split_at_last_gap,
)


def next_expiry(
    old: Expiry | None, dot: Dot, stamp: Stamp, at_ms: int, *, wall_ms: int, use_ttl_history: bool = True
) -> Expiry:
    """Return the expiry after a write sets it to ``at_ms`` or ``NO_TTL``. This revives no expired data.

    ``use_ttl_history`` is False while some node may run release 0.4.0 or older, which cannot read periods.
    Writes then store none, and ``ttl_periods()`` later derives the missing one from the expiry's fields.
    """
    if at_ms != NO_TTL:
        # Only writes before ``at_ms`` expire. Make sure that this one does, even if the HLC runs ahead.
        at_ms = max(at_ms, stamp_ms(stamp) + 1)
    if old is None:
        periods = (TtlPeriod(first=stamp, last=stamp, dot=dot, at_ms=at_ms),) if use_ttl_history else ()
        return Expiry(dot, stamp, at_ms, permanent_cutoff=STAMP_ZERO, ttl_history=periods)
    cutoff = old.read_cutoff(wall_ms)  # the writes below this timestamp are already expired or deleted
    # Without periods, the only way to remember a past expiry is to make it permanent.
    if not use_ttl_history and not old.ttl_history:
        return old.merge(Expiry(dot, stamp, at_ms, permanent_cutoff=cutoff))

    # If the TTL has run out, or the last write deleted the whole set or map, start a new period. Otherwise
    # write one that spans all periods since the last gap (``current``), and replaces them in the merge.
    if old.has_passed(wall_ms) or old.is_delete:
        ended, first = old.ttl_periods(), stamp
    else:
        ended, current = split_at_last_gap(old.ttl_periods())
        first = current[0].first
    written = TtlPeriod(first=first, last=stamp, dot=dot, at_ms=at_ms, previously_emptied_at=cutoff)
    update = Expiry(dot, stamp, at_ms, permanent_cutoff=STAMP_ZERO, ttl_history=(written,))
    if ended:
        # Keep the period before the gap, which a late renewal may still extend. ``history_start`` makes
        # every merge drop the older ones.
        previous = ended[-1]
        update = update._replace(ttl_history=(previous, written), history_start=previous.last)
    return old.merge(update)


def stamp_before_expiry(expiry: Expiry | None, stamp: Stamp, *, replaced: Stamp, wall_ms: int) -> Stamp:
    """Return the timestamp to store with an increment or element, so that a pending expiry removes it.

    Another node's fast clock can pull the HLC past the expiry time before the wall clock gets there. The
    write is then dated just before the expiry. This is safe because counter shards (per-writer totals) and
    the elements of sets and maps merge by dot, so the lower timestamp cannot make the write lose.

    ``replaced`` is the timestamp of the data that the write replaces or adds to. If that data outlives the
    expiry, so does the write.
    """
    # No expiry is pending. This includes ``NO_TTL``, which is zero.
    if expiry is None or expiry.at_ms <= wall_ms:
        return stamp
    last_expiring = Stamp(stamp_at(expiry.at_ms) - 1)
    expires_anyway = stamp <= last_expiring
    # If the data last expired or was deleted after ``last_expiring``, a backdated write would vanish at once.
    cannot_backdate = replaced > last_expiring or expiry.previously_emptied_at > last_expiring
    if expires_anyway or cannot_backdate:
        return stamp
    return last_expiring
