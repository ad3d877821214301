"""State for the laboratory, a web UI that injects partitions and shows how updates spread.

The UI queries every node directly, because no node can see both sides of a partition. With
``--allow-faults``, pages served by any member's API may therefore access this node, as if they were listed in
``--allow-origin``.
"""

from collections import deque
from dataclasses import dataclass, field
from time import time

from kvgossip.model.ids import Address, Key
from kvgossip.replica.interface.effects import ArrivalPath, Arrived
from kvgossip.runtime.addresses.endpoint import is_loopback_address
from kvgossip.runtime.addresses.origin import OriginError, WebOrigin
from kvgossip.runtime.transport.fault_injection import Faults

ARRIVALS_MAX = 1_000
LOCALHOST = "localhost"


@dataclass(frozen=True, slots=True)
class Arrival:
    """An update that changed this node's state. ``at_ms`` is wall-clock time."""

    sequence: int
    at_ms: float
    key: Key
    way: ArrivalPath
    sender: Address


@dataclass(slots=True)
class Laboratory:
    faults: Faults = field(default_factory=Faults)
    _arrivals: deque[Arrival] = field(default_factory=lambda: deque(maxlen=ARRIVALS_MAX))
    _last_sequence: int = field(default_factory=lambda: round(time() * 1_000))
    """Starts at the current time, so that sequence numbers keep increasing across restarts."""

    def record_arrivals(self, arrived: Arrived) -> None:
        at_ms = round(time() * 1_000, 1)
        for key in arrived.keys:
            self._last_sequence += 1
            self._arrivals.append(Arrival(self._last_sequence, at_ms, key, arrived.path, arrived.sender))

    def arrivals_after(self, sequence: int) -> list[Arrival]:
        return [arrival for arrival in self._arrivals if arrival.sequence > sequence]


def origins_of(api: str) -> list[WebOrigin]:
    """Return the origins of pages served at ``api``, including ``localhost`` if it is loopback."""
    try:
        origins = [WebOrigin.parse(f"{scheme}://{api}") for scheme in ("http", "https")]
    except OriginError:
        return []
    return [*origins, *(origin._replace(name=LOCALHOST) for origin in origins if is_loopback_address(api))]
