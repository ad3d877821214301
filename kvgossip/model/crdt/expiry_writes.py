"""Sets the TTL of a counter, set or map, without bringing expired data back.

Expired data is only hidden at first, so overwriting the expiry time would make it visible again. An
``Expiry`` therefore keeps a history of the *periods* that its TTLs have covered, and a gap between two
periods hides everything written before it. Take a set that got a TTL at 11:00, until 12:00:

    set the TTL to 13:00 at 11:30:   [11:00 ................ 13:00)         the period is extended
    or do the same at 12:05:         [11:00 ... 12:00)  [12:05 ... 13:00)   the old members stay hidden

A renewal that arrives late can still close such a gap. In contrast, ``permanent_cutoff`` hides earlier writes
for good. A delete of the whole set raises it, and ``is_delete`` says that this was the latest write.

A write builds a delta and merges it into the old state, like an update from another node. The merge takes
the delta's expiry time and unites the histories, where an extended period replaces its shorter version. It
then prunes the periods that were last written before the delta's ``history_start``.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.ttl_history import TtlHistory, TtlPeriod, split_at_last_gap


def next_expiry(
    old: Expiry | None, dot: Dot, stamp: Stamp, at_ms: int, *, wall_ms: int, use_ttl_history: bool = True
) -> Expiry:
    """Return the expiry after the write with this dot and HLC timestamp sets it to ``at_ms`` or ``NO_TTL``.

    ``use_ttl_history`` permits starting a history, which releases up to 0.4.0 cannot read. An existing
    history is always continued.
    """
    if at_ms != NO_TTL:
        # Only writes before ``at_ms`` expire. Make sure that this one does, even if the HLC runs ahead.
        at_ms = max(at_ms, stamp_ms(stamp) + 1)
    if old is None:
        history = (
            (TtlPeriod(first_stamp=stamp, last_stamp=stamp, dot=dot, at_ms=at_ms),) if use_ttl_history else ()
        )
        return Expiry(dot, stamp, at_ms, permanent_cutoff=STAMP_ZERO, ttl_history=history)

    emptied_at = old.read_cutoff(wall_ms)  # the last expiry or delete: 12:00 in the second example
    if not use_ttl_history and not old.ttl_history:
        # Without a history, the only way to keep expired data hidden is to delete it for good.
        return old.merge(Expiry(dot, stamp, at_ms, permanent_cutoff=emptied_at))

    if old.has_passed(wall_ms) or old.is_delete:
        # Start a new period.
        ended = old.ttl_periods()  # the history, including the latest TTL
        first_stamp = stamp
    else:
        # Extend the running period. Concurrent writes can leave several that overlap, so span them all.
        ended, running = split_at_last_gap(old.ttl_periods())
        first_stamp = running[0].first_stamp
    # The period records ``emptied_at``, so that old data stays hidden after earlier periods are pruned.
    period = TtlPeriod(first_stamp, stamp, dot, at_ms, previously_emptied_at=emptied_at)
    return old.merge(_delta(period, ended))


def _delta(period: TtlPeriod, ended: TtlHistory) -> Expiry:
    """Return the update that adds ``period`` to the history, and prunes all ``ended`` periods but the last.

    The last one stays because another node may have renewed it in time, which would close the gap.
    """
    kept = ended[-1:]
    return Expiry(
        period.dot,
        period.last_stamp,
        period.at_ms,
        permanent_cutoff=STAMP_ZERO,  # deletes nothing
        ttl_history=(*kept, period),
        history_start=kept[0].last_stamp if kept else STAMP_ZERO,
    )
