"""What a node with ``--allow-faults`` has for experiments, beside the faults: how each write came to it.

The page of the laboratory asks every node directly, since during a cut no node can see the other side. So
pages from the API of each member may use this node, as if ``--allow-origin`` named them.
"""

from collections import deque
from dataclasses import dataclass, field
from time import time

from kvgossip.model.ids import Address, Key
from kvgossip.node.interface.effects import ArrivalPath, Arrived
from kvgossip.runtime.addresses.endpoint import is_loopback_address
from kvgossip.runtime.addresses.origin import Origin, OriginError
from kvgossip.runtime.transport.fault_injection import Faults

ARRIVALS_MAX = 1_000
LOCALHOST = "localhost"


@dataclass(frozen=True, slots=True)
class Arrival:
    """An entry that was news here. ``at_ms`` is by the clock of the machine."""

    sequence: int
    at_ms: float
    key: Key
    way: ArrivalPath
    sender: Address


@dataclass(slots=True)
class Laboratory:
    """Faults between this node and others, and the last entries that were news to it."""

    faults: Faults = field(default_factory=Faults)
    _arrivals: deque[Arrival] = field(default_factory=lambda: deque(maxlen=ARRIVALS_MAX))
    _last_sequence: int = field(default_factory=lambda: round(time() * 1_000))
    """The greatest number so far. After a restart the numbers go on, because they begin with the time."""

    def record_arrivals(self, arrived: Arrived) -> None:
        """These entries have just become readable here."""
        at_ms = round(time() * 1_000, 1)
        for key in arrived.keys:
            self._last_sequence += 1
            self._arrivals.append(Arrival(self._last_sequence, at_ms, key, arrived.path, arrived.sender))

    def arrivals_after(self, sequence: int) -> list[Arrival]:
        """Those with a later number, as far as they are kept."""
        return [arrival for arrival in self._arrivals if arrival.sequence > sequence]


def origins_of(api: str) -> list[Origin]:
    """Where pages come from that the API at this address serves. A browser may call its own machine
    ``localhost``."""
    try:
        origins = [Origin.parse(f"{scheme}://{api}") for scheme in ("http", "https")]
    except OriginError:
        return []
    return [*origins, *(origin._replace(name=LOCALHOST) for origin in origins if is_loopback_address(api))]
