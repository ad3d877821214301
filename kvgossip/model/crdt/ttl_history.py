"""Works out when a counter, set or map last expired, from the TTLs that all nodes have set.

A node that sees a TTL run out cannot know whether another node renewed it in time. It therefore records only
facts. A *period* is a series of TTL writes, each made before the previous TTL ran out. The data has expired
wherever there is a gap between one period's expiry time and the start of the next.

For example, a set gets a TTL at 11:00 that runs out at 12:00, and the network is then partitioned. Node A
renews the TTL at 11:30. Node B sees the set expire, and recreates it at 12:30. Each ``w`` is a TTL write:

                11:00   11:30   12:00   12:30   13:00   13:30
    node A      w-------w-----------------------|
    node B      w---------------|       w---------------|        a gap, so the set expired at 12:00
    merged      w-------w-----------------------|
                                        w---------------|        no gap, so nothing expired

A merge takes the union of both sides, and drops each period that another one contains. X *contains* Y if
Y's writes (``w``) all lie between X's first and last write, wherever the two expire (``|``). Above, A's
period contains B's first, but not its second. This is a partial order, so the merge is a semilattice join.

A ``Stamp`` is a hybrid logical clock timestamp, and ``stamp_at`` converts a wall time to one.
"""

from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at


class TtlPeriod(NamedTuple):
    """An unbroken series of TTL writes, with the timestamps of the first and the last one."""

    first_stamp: Stamp
    last_stamp: Stamp
    dot: Dot
    """The dot of the last write."""
    at_ms: int
    """The expiry time that the last write set, or 0 for never."""
    previously_emptied_at: Stamp = STAMP_ZERO
    """When the data had last expired, as seen by the node that began this period, or zero.

    It is 12:00 for B's second period in the example. It preserves the gap once the first one is pruned.
    """

    @property
    def last_write(self) -> tuple[Stamp, Dot, int]:
        """The rank of the last write in last-write-wins order."""
        return (self.last_stamp, self.dot, self.at_ms)

    def ends_before(self, later: "TtlPeriod") -> bool:
        """Return True if this period expires by the time that ``later`` begins, which is a gap."""
        # An expiry time of 0 means never.
        return 0 < stamp_at(self.at_ms) <= later.first_stamp


TtlHistory = tuple[TtlPeriod, ...]
"""Oldest first. None contains another, so both ``first_stamp`` and ``last_write`` strictly ascend."""


def period_start(stamp: Stamp, at_ms: int) -> Stamp:
    """Return the start of the period of a value that was written at ``stamp`` and expires at ``at_ms``.

    This is normally ``stamp``. But under clock skew, node A's PUT "until 12:00" can be stamped 12:01, and its
    period then starts just before 12:00. Suppose that B's increments also last until 12:00, and that A renews
    the key in time. A period that started at 12:01 would leave a gap, and B's increments would expire anyway.
    """
    return min(stamp, Stamp(stamp_at(at_ms) - 1)) if at_ms else stamp


def maximal_periods(periods: Iterable[TtlPeriod], *, history_start: Stamp) -> TtlHistory:
    """Drop the periods that another one contains, and those last written before ``history_start``.

    ``history_start`` bounds their number, normally to the current period and the one before it. It is
    replicated with them (``expiry.py``), so that a merge cannot bring a pruned period back.
    """
    newest_first: list[TtlPeriod] = []
    for period in sorted(periods, key=_rank, reverse=True):
        # The periods kept so far were last written no earlier, and the last one kept starts earliest.
        is_contained = bool(newest_first) and newest_first[-1].first_stamp <= period.first_stamp
        if not is_contained and period.last_stamp >= history_start:
            newest_first.append(period)
    return tuple(reversed(newest_first))


def split_at_last_gap(periods: TtlHistory) -> tuple[TtlHistory, TtlHistory]:
    """Return the periods before and after the last gap. Without a gap, the first part is empty."""
    for index in reversed(range(1, len(periods))):
        if periods[index - 1].ends_before(periods[index]):
            return periods[:index], periods[index:]
    return (), periods


def last_gap_start(periods: TtlHistory) -> Stamp:
    """Return the timestamp at which the last gap began, or zero. All earlier writes have expired."""
    ended, current = split_at_last_gap(periods)
    if ended:
        return stamp_at(ended[-1].at_ms)
    # The period before the gap may have been pruned, but B's second period still says "emptied at 12:00":
    # * Alone, it covers the time since 12:30. As 12:00 <= 12:30, the expiry stands.
    # * With A's period, the time since 11:00 is covered. As 12:00 > 11:00, the gap is bridged.
    covered_since = current[0].first_stamp
    unbridged = [
        period.previously_emptied_at for period in current if period.previously_emptied_at <= covered_since
    ]
    return max(unbridged, default=STAMP_ZERO)


def _rank(period: TtlPeriod) -> tuple[object, ...]:
    """A total order in which a period ranks above all that it contains."""
    return (period.last_write, -period.first_stamp, period.previously_emptied_at)
