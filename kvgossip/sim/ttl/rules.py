"""The four TTL rules, as an oracle that knows the events of a history and nothing about stored rows.

1. ``RenewalsProtectWrites``: an expiry removes no write that was made under a later renewal, or after the TTL
   was cleared, even if another node has not heard of that.
2. ``DeletesAreFinal``: what a delete observed never returns.
3. ``ReportedTtlIsTrue``: once nodes have converged, the key disappears at the reported time, and does not
   change by itself at any other time. A TTL that was replaced has no effect.
4. ``ExpiryIsOnTime``: expiry is late by at most the clock skew, also under continuous writes.

From the client requests (*events*) on one key, the oracle derives how long each write must stay visible
(``survival.py``), and by when it must be gone (``deadline.py``). For example, after ``SADD x; EXPIRE short``
and a timely ``EXPIRE long`` on any node, x must be visible until the long TTL runs out, and gone afterwards.

The rules leave open whether a request replaces a TTL that its node never received. The oracle demands that
the later one wins. ``storage_limits.py`` has two exceptions to that, in which the write must still last until
that TTL runs out, and one exception to rule 4, which keeps data.

Each write's ID is a power of two and is also its value, so the total that a read returns is a bit mask: 5
shows that the writes 1 and 4 are visible.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.sim.ttl.conflicts import may_lose_conflict
from kvgossip.sim.ttl.deadline import expiry_deadline_ms
from kvgossip.sim.ttl.event_log import EventLog
from kvgossip.sim.ttl.events import Event, undeleted_writes
from kvgossip.sim.ttl.node import Reading
from kvgossip.sim.ttl.survival import Survival, required_survival
from kvgossip.sim.world.checker import Violation

RENEWALS_PROTECT_WRITES = "RenewalsProtectWrites"
DELETES_ARE_FINAL = "DeletesAreFinal"
REPORTED_TTL_IS_TRUE = "ReportedTtlIsTrue"
EXPIRY_IS_ON_TIME = "ExpiryIsOnTime"


class Bounds(NamedTuple):
    """When a write that no delete has observed must be visible, and when it must be gone."""

    write: Event
    survival: Survival
    deadline_ms: float


class Oracle:
    """Judges the reads of a node that has received all ``events``."""

    def __init__(self, events: Sequence[Event], *, swept_in_partition: bool) -> None:
        """``swept_in_partition`` is True if nodes removed expired values before they had all ``events``."""
        self._log = log = EventLog(events, swept_in_partition=swept_in_partition)
        self._bounds = [
            Bounds(write, required_survival(log, write), expiry_deadline_ms(log, write))
            for write in undeleted_writes(events)
        ]
        self._undeleted_mask = sum(bounds.write.id for bounds in self._bounds)

    def check(self, read: Callable[[int], Reading], slowest_ms: int, fastest_ms: int) -> Iterator[Violation]:
        """Read now, by the slowest and by the fastest clock, and at each future expiry time.

        The reported TTL is judged by the fastest clock. A slower node may still count down to an expiry after
        which a faster one has already recreated the key.
        """
        reported = read(fastest_ms)
        times_ms = {slowest_ms, fastest_ms, reported.expires_ms - 1, reported.expires_ms}
        for ttl in self._log.ttls:
            times_ms.update((ttl.earliest_ms, ttl.latest_ms))
        for wall_ms in sorted(times_ms):
            if wall_ms < slowest_ms:
                continue
            reading = read(wall_ms)
            yield from self._check_writes(reading.total, wall_ms, max(wall_ms, fastest_ms))
            has_expired = NO_TTL < reported.expires_ms <= wall_ms
            expected = Reading(0, NO_TTL) if has_expired else reported
            if wall_ms > fastest_ms and reading != expected:
                yield Violation(REPORTED_TTL_IS_TRUE, f"{reported} became {reading} at {wall_ms}")

    def _check_writes(self, visible_mask: int, wall_ms: int, fastest_ms: int) -> Iterator[Violation]:
        """Check a read at ``wall_ms``. A write may be gone once it has expired by the fastest clock."""
        if revived := visible_mask & ~self._undeleted_mask:
            yield Violation(DELETES_ARE_FINAL, f"deleted writes worth {revived} are visible at {wall_ms}")
        for write, survival, deadline_ms in self._bounds:
            if visible_mask & write.id:
                if wall_ms >= deadline_ms:
                    yield Violation(EXPIRY_IS_ON_TIME, f"write {write.id} is still visible at {wall_ms}")
            elif fastest_ms < survival.visible_until_ms and not may_lose_conflict(self._log, write):
                is_protected_by_renewal = fastest_ms < survival.protected_until_ms
                rule = RENEWALS_PROTECT_WRITES if is_protected_by_renewal else REPORTED_TTL_IS_TRUE
                yield Violation(rule, f"write {write.id} is already gone at {wall_ms}")
