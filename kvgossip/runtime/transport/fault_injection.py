"""Fault injection between this node and named peers: frames vanish, as behind a firewall that drops.

It sits below the protocol and above the socket. Frames to a cut peer are dropped silently, frames from one
are shown to nobody, and a handshake with one hangs. So the replica, and a person who watches it, see what a
cut network shows. Exists only in a node started with ``--allow-faults``.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from time import monotonic, time

from kvgossip.model.ids import Address


@dataclass(slots=True)
class Faults:
    """Which peers are cut off, by the address that they advertise, and what that has dropped so far."""

    _to: frozenset[Address] = field(default=frozenset())
    _from: frozenset[Address] = field(default=frozenset())
    _heal_at_s: float | None = None
    """When everything heals by itself, on the monotonic clock."""
    _changed_at_ms: float | None = None
    frames_dropped_to: int = 0
    frames_dropped_from: int = 0
    handshakes_dropped: int = 0
    """Handshakes that hung, for a while or for good."""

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
        """None if the peers stay cut off until somebody heals them."""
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
        """Cut off exactly these peers from now on; two empty lists heal everything. The counters stay.

        ``for_s``: heal everything after this many seconds.
        """
        self._heal_if_due()
        self._set_rules(frozenset(to), frozenset(from_), ago_s=0.0)
        self._heal_at_s = None if duration_s is None else monotonic() + duration_s

    def drops_to(self, peer: Address) -> bool:
        """True if a frame to ``peer`` must vanish; then it is counted."""
        if peer not in self.dropping_to:
            return False
        self.frames_dropped_to += 1
        return True

    def drops_from(self, peer: Address) -> bool:
        """True if a frame from ``peer`` must vanish; then it is counted."""
        if peer not in self.dropping_from:
            return False
        self.frames_dropped_from += 1
        return True

    def is_partitioned_from(self, peer: Address) -> bool:
        """True if a handshake with ``peer`` must hang: it needs both directions, and one is cut."""
        return peer in self.dropping_to or peer in self.dropping_from

    def _heal_if_due(self) -> None:
        if self._heal_at_s is not None and monotonic() >= self._heal_at_s:
            self._set_rules(frozenset(), frozenset(), ago_s=monotonic() - self._heal_at_s)
            self._heal_at_s = None

    def _set_rules(self, to: frozenset[Address], from_: frozenset[Address], *, ago_s: float) -> None:
        if (to, from_) != (self._to, self._from):
            self._to, self._from = to, from_
            self._changed_at_ms = round((time() - ago_s) * 1_000, 1)
