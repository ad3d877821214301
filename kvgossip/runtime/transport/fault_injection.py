"""Injects network partitions by silently dropping frames, as a firewall would.

The filter sits between the protocol and the socket. Frames to and from the selected peers are discarded, and
handshakes with them hang. To the replica and the operator, this looks like a real partition. A link that
has dropped a frame counts as stuck, so the heal also takes the usual course (``side_dials.py``). The filter
is enabled only by ``--allow-faults``.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from time import monotonic, time

from kvgossip.model.ids import Address


@dataclass(slots=True)
class Faults:
    """The blocked peers, by advertised address, and counts of the dropped traffic."""

    _to: frozenset[Address] = field(default=frozenset())
    _from: frozenset[Address] = field(default=frozenset())
    _heal_at_s: float | None = None
    """The monotonic time at which all faults are removed automatically."""
    _changed_at_ms: float | None = None
    frames_dropped_to: int = 0
    frames_dropped_from: int = 0
    on_replaced: Callable[[], None] = lambda: None

    @property
    def dropping_to(self) -> frozenset[Address]:
        self._heal_if_due()
        return self._to

    @property
    def dropping_from(self) -> frozenset[Address]:
        self._heal_if_due()
        return self._from

    @property
    def heals_in_s(self) -> float | None:
        """The time until the faults are removed automatically, or None if they are permanent."""
        self._heal_if_due()
        return None if self._heal_at_s is None else self._heal_at_s - monotonic()

    @property
    def changed_at_ms(self) -> float | None:
        """When the set of dropped peers last changed, by the host's clock. None if it never has."""
        self._heal_if_due()
        return self._changed_at_ms

    def replace(
        self, *, to: Iterable[Address], from_: Iterable[Address], duration_s: float | None = None
    ) -> None:
        """Replace the sets of blocked peers, keeping the counters. Empty sets heal the partition.

        With ``duration_s``, it heals automatically after that many seconds.
        """
        self._heal_if_due()
        self._set_rules(frozenset(to), frozenset(from_), ago_s=0.0)
        self._heal_at_s = None if duration_s is None else monotonic() + duration_s
        self.on_replaced()

    def drops_to(self, peer: Address) -> bool:
        """Return True, and count the drop, if a frame to ``peer`` must be dropped."""
        if peer not in self.dropping_to:
            return False
        self.frames_dropped_to += 1
        return True

    def drops_from(self, peer: Address) -> bool:
        """Return True, and count the drop, if a frame from ``peer`` must be dropped."""
        if peer not in self.dropping_from:
            return False
        self.frames_dropped_from += 1
        return True

    def is_partitioned_from(self, peer: Address) -> bool:
        """Return True if either direction to ``peer`` is blocked, so that a handshake must hang."""
        return peer in self.dropping_to or peer in self.dropping_from

    def _heal_if_due(self) -> None:
        if self._heal_at_s is not None and monotonic() >= self._heal_at_s:
            self._set_rules(frozenset(), frozenset(), ago_s=monotonic() - self._heal_at_s)
            self._heal_at_s = None

    def _set_rules(self, to: frozenset[Address], from_: frozenset[Address], *, ago_s: float) -> None:
        if (to, from_) != (self._to, self._from):
            self._to, self._from = to, from_
            self._changed_at_ms = round((time() - ago_s) * 1_000, 1)
