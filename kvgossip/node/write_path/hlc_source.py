"""The stamps of a node's writes: each is later than all that the node has used or seen (``model/causality/hlc.py``).

A stamp is *ahead* if it is beyond the drift limit, so it is not from a clock that is right. One that comes
from elsewhere does not pull this node along. If this node's own clock was ahead, its stamps are given up once
that shows. But they never go back to a time up to which others have forgotten tombstones.
"""

from collections.abc import Sequence

from kvgossip.model.causality.hlc import LOGIC_BITS, STAMP_ZERO, Stamp, next_stamp, observe_stamp, stamp_ms
from kvgossip.node.interface.effects import Now


class Stamps:
    """The greatest stamp of a node: as it is on the disk, and with what is staged."""

    def __init__(self, committed: Stamp, *, drift_ms_max: int) -> None:
        self._drift_ms_max = drift_ms_max
        self.committed = committed
        """As the disk has it. No later write gets a stamp up to this one, unless it is given up."""
        self.last = committed
        """As it is once all that is staged is durable."""
        self._floor = STAMP_ZERO
        """Others have forgotten tombstones up to this stamp."""
        self.given_up_count = 0
        self.ahead_count = 0
        """Stamps from elsewhere that were ahead."""

    def is_ahead(self, stamp: Stamp, now: Now) -> bool:
        return stamp_ms(stamp) > now.wall_ms + self._drift_ms_max

    # -- local writes

    def next(self, now: Now, *, above: Stamp) -> Stamp:
        """A stamp for a local write that replaces an entry with the stamp ``above``."""
        if self.last >> LOGIC_BITS > now.wall_ms + self._drift_ms_max:  # ``is_ahead``, inlined for speed
            self.give_up(now)
        return next_stamp(self.last, wall_ms=now.wall_ms, above=above)

    def use(self, stamp: Stamp, now: Now) -> None:
        """A local write has taken ``stamp``. If an entry from a fast clock has raised it, ``last`` stays."""
        if stamp > self.last and stamp >> LOGIC_BITS <= now.wall_ms + self._drift_ms_max:
            self.last = stamp

    # -- what is heard

    def observe(self, seen: Stamp, now: Now) -> None:
        """A stamp came from elsewhere."""
        self.ahead_count += self.is_ahead(seen, now)
        self.last = observe_stamp(self.last, seen, wall_ms=now.wall_ms, drift_ms_max=self._drift_ms_max)

    def observe_all(self, seen: Sequence[Stamp], now: Now) -> None:
        """Several did. The latest one is all that counts, unless it is ahead."""
        latest = max(seen, default=STAMP_ZERO)
        for stamp in seen if self.is_ahead(latest, now) else (latest,):
            self.observe(stamp, now)

    def note_forgotten(self, until: Stamp) -> None:
        """Others have forgotten tombstones up to ``until``: a write with an earlier stamp could lose to one
        that is still somewhere."""
        self._floor = until

    def raise_to(self, stamp: Stamp) -> None:
        """No later write gets a stamp up to this one."""
        self.last = max(stamp, self.last)

    def give_up(self, now: Now) -> None:
        """Begin anew if the last stamp is ahead: the clock was wrong when it was used."""
        if self.is_ahead(self.last, now):
            self.last = STAMP_ZERO if self.is_ahead(self._floor, now) else self._floor
            self.given_up_count += 1

    # -- the commit

    def handle_committed(self, stamp: Stamp) -> None:
        """``stamp`` was the last one when the batch that is durable now went out."""
        self.committed = stamp

    def go_back(self) -> None:
        """What was staged was discarded."""
        self.last = self.committed
