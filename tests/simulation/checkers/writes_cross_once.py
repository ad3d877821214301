"""A write is sent to each other zone only once, because links between zones are slow and costly.

In steady state, when the cluster has long been free of faults, this is exact: a write is pushed to each other
zone once, and never back to its own. The exception is a write that races with an anti-entropy round. Each
other zone may then send it twice, once in that round and once in a push.

Under faults there is no bound, because a push is retried until it is acknowledged. Gossip must still stay
within its zone: a node may push a key to another zone only if it wrote the key, received it by anti-entropy,
or was asked to relay it to that zone. An inner neighbor asks its border to relay it to all.
"""

from collections import Counter
from dataclasses import dataclass, field

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.wire.messages import RumorPush
from tests.simulation.world.checker import Checker
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle

RACED_COPIES_MAX = 2


@dataclass(slots=True)
class _SteadyWrite:
    """A write made in steady state, which is identified by its unique value. ``zone`` is its origin."""

    zone: str
    copies: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The number of transmissions for each (source zone, target zone)."""
    is_raced: bool = False
    """True once an anti-entropy round has carried it."""


class WritesCrossOnce(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        # (node, key) if the node may push the key to any zone; (node, key, zone) if only to that zone.
        self._may_push: set[tuple[str, Key]] = set()
        self._may_relay: set[tuple[str, Key, str]] = set()
        self._steady: dict[Value, _SteadyWrite] = {}

    @property
    def crossings(self) -> float | None:
        """The mean number of copies of a write per other zone in steady state; None without such writes."""
        other_zone_count = len(set(self._oracle.zones.values())) - 1
        minimum_count = len(self._steady) * other_zone_count
        if minimum_count == 0:
            return None
        return sum(write.copies.total() for write in self._steady.values()) / minimum_count

    def on_steady_write(self, node: str, value: Value) -> None:
        self._steady[value] = _SteadyWrite(self._oracle.zones[node])

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        zones = self._oracle.zones
        if not zones:
            return
        is_push = contents.name == RumorPush.__name__  # any other frame counts as anti-entropy
        is_crossing = zones[node] != zones[to]
        self._allow_forwarding(to, contents, is_push=is_push)
        for key, entry in contents.entries:
            if is_push and is_crossing:
                self._check_sender(node, key, to)
            value = entry.value if isinstance(entry, LwwRegister) else None
            if value is None or value not in self._steady:
                continue
            write = self._steady[value]
            if not is_push:
                write.is_raced = True
            if is_crossing:
                self._count_copy(write, zones[node], zones[to], f"{node} sends {value.body!r} to {to}")

    def _allow_forwarding(self, receiver: str, contents: FrameContents, *, is_push: bool) -> None:
        """Note the zones to which ``receiver`` may push the keys of this frame."""
        for key, _ in (*contents.entries, *contents.digests):
            if not is_push or self._oracle.zones[receiver] in contents.relay_to:
                self._may_push.add((receiver, key))
            for zone in contents.relay_to:
                self._may_relay.add((receiver, key, zone))

    def _check_sender(self, node: str, key: Key, to: str) -> None:
        if (node, key) in self._may_push or (node, key, self._oracle.zones[to]) in self._may_relay:
            return
        if not any(operation.node == node for operation in self._history.of_key(key)):
            raise self.fail(
                f"{node} forwards {key!r}, which it has only from gossip, to {to} in another zone"
            )
        self._may_push.add((node, key))

    def _count_copy(self, write: _SteadyWrite, source: str, target: str, description: str) -> None:
        write.copies[source, target] += 1
        if write.is_raced:
            limit = RACED_COPIES_MAX
        elif source == write.zone:
            limit = 1
        else:
            limit = 0
        if write.copies[source, target] > limit:
            raise self.fail(
                f"{description} in steady state: that is copy {write.copies[source, target]} from zone"
                f" {source} to zone {target} of a write in zone {write.zone}, and {limit} are allowed"
            )
