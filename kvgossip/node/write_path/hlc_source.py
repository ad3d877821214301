"""The stamps of a node's writes: each is later than all that the node has used or seen (``model/causality/hlc.py``).

A stamp is *ahead* if it is beyond the drift limit, so it is not from a clock that is right. One that comes
from elsewhere does not pull this node along. If this node's own clock was ahead, its stamps are given up once
that shows. But they never go back to a time up to which others have forgotten tombstones.
"""

from collections.abc import Sequence

from kvgossip.model.causality.hlc import LOGICAL_BITS, STAMP_ZERO, Stamp, next_stamp, observe_stamp, stamp_ms
from kvgossip.node.interface.effects import Now


class HlcSource:
    """The greatest stamp of a node: as it is on the disk, and with what is staged."""

    def __init__(self, committed: Stamp, *, drift_ms_max: int) -> None:
        self._drift_ms_max = drift_ms_max
        self.committed = committed
        """As the disk has it. No later write gets a stamp up to this one, unless it is given up."""
        self.last = committed
        """As it is once all that is staged is durable."""
        self._gc_floor = STAMP_ZERO
        """Others have forgotten tombstones up to this stamp."""
        self.reset_count = 0
        self.ahead_count = 0
        """Stamps from elsewhere that were ahead."""

    def is_ahead(self, stamp: Stamp, now: Now) -> bool:
        return stamp_ms(stamp) > now.wall_ms + self._drift_ms_max

    # -- local writes

    def next(self, now: Now, *, above: Stamp) -> Stamp:
        """A stamp for a local write that replaces an entry with the stamp ``above``."""
        if self.last >> LOGICAL_BITS > now.wall_ms + self._drift_ms_max:  # ``is_ahead``, inlined for speed
            self.reset_if_ahead(now)
        return next_stamp(self.last, wall_ms=now.wall_ms, above=above)

    def use(self, stamp: Stamp, now: Now) -> None:
        """A local write has taken ``stamp``. If an entry from a fast clock has raised it, ``last`` stays."""
        if stamp > self.last and stamp >> LOGICAL_BITS <= now.wall_ms + self._drift_ms_max:
            self.last = stamp

    # -- what is heard

    def observe(self, remote: Stamp, now: Now) -> None:
        """A stamp came from elsewhere."""
        self.ahead_count += self.is_ahead(remote, now)
        self.last = observe_stamp(self.last, remote, wall_ms=now.wall_ms, drift_ms_max=self._drift_ms_max)

    def observe_all(self, remote: Sequence[Stamp], now: Now) -> None:
        """Several did. The latest one is all that counts, unless it is ahead."""
        latest = max(remote, default=STAMP_ZERO)
        for stamp in remote if self.is_ahead(latest, now) else (latest,):
            self.observe(stamp, now)

    def set_gc_floor(self, until: Stamp) -> None:
        """Others have forgotten tombstones up to ``until``: a write with an earlier stamp could lose to one
        that is still somewhere."""
        self._gc_floor = until

    def raise_to(self, stamp: Stamp) -> None:
        """No later write gets a stamp up to this one."""
        self.last = max(stamp, self.last)

    def reset_if_ahead(self, now: Now) -> None:
        """Begin anew if the last stamp is ahead: the clock was wrong when it was used."""
        if self.is_ahead(self.last, now):
            self.last = STAMP_ZERO if self.is_ahead(self._gc_floor, now) else self._gc_floor
            self.reset_count += 1

    # -- the commit

    def handle_committed(self, stamp: Stamp) -> None:
        """``stamp`` was the last one when the batch that is durable now went out."""
        self.committed = stamp

    def rollback(self) -> None:
        """What was staged was discarded."""
        self.last = self.committed
