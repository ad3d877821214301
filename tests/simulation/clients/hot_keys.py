"""Clients that rewrite a few *hot keys* faster than the round trip, and one *cold key* beside them.

The cold key is rewritten only once its previous version has reached all nodes, so it shows whether the hot
keys starve other writes. ``KeysAdvance`` judges all of them while the writes go on.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from kvgossip.config import CHUNK_BYTES, VALUE_BYTES_MAX
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key, make_key
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.writes.operations import Change, Increment, Write
from tests.simulation.checkers.progress import KeysAdvance, Path
from tests.simulation.world.checker import Violation
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.node import SimNode

SIZES = (10, 3_000, CHUNK_BYTES - 100, CHUNK_BYTES + 1, 100_000, VALUE_BYTES_MAX)
"""Below the inline limit of gossip, on both sides of one chunk, a few chunks, and the largest value."""
DATA_TYPES = ("kv", "kv", "kv", "mv", "mv", "map", "counter", "set")
OVERHEAD_BYTES = 200
"""An allowance for the key, the metadata and the framing of one value."""
STEP_US = 1_000 * MS
COLD_KEY = make_key(Kind.KV, b"hot/cold")


class HotKey(NamedTuple):
    data_type: str
    value_bytes: int
    writers: tuple[SimNode, ...]
    interval_us: int
    """The time between two writes of each writer."""

    def __str__(self) -> str:
        writers = "+".join(node.name for node in self.writers)
        return f"{self.data_type} of {self.value_bytes} bytes at {writers} every {self.interval_us // MS} ms"

    @property
    def entry_bytes(self) -> int:
        """The size of the largest entry, which has a sibling of each writer unless it is a ``kv`` value."""
        return (self.value_bytes + OVERHEAD_BYTES) * (1 if self.data_type == "kv" else len(self.writers))


def draw_hot_keys(
    rng: Random, nodes: Sequence[SimNode], *, count: int, bytes_max: int, intervals_ms: Sequence[int]
) -> list[HotKey]:
    """Draw up to ``count`` hot keys, largest first. One version of each fits in ``bytes_max`` together."""
    # Without a minimum, narrow links would get mostly small keys, because those always fit.
    largest_bytes_min = rng.choice([size for size in (0, *SIZES[1:]) if size + OVERHEAD_BYTES <= bytes_max])
    keys: list[HotKey] = []
    while not keys or keys[0].value_bytes < largest_bytes_min:
        keys = []
        for _ in range(count):
            data_type = rng.choice(DATA_TYPES)
            value_bytes = 0 if data_type in ("counter", "set") else rng.choice(SIZES)
            writers = tuple(rng.sample(nodes, min(len(nodes), rng.choice((1, 1, 2, 3)))))
            key = HotKey(data_type, value_bytes, writers, rng.choice(intervals_ms) * MS)
            if sum(other.entry_bytes for other in (*keys, key)) <= bytes_max:
                keys.append(key)
        keys.sort(key=lambda key: -key.value_bytes)
    return keys


class HotKeyClients:
    """Writes ``hot_keys`` and the cold key in a healthy cluster, from now until the end of the run."""

    def __init__(self, cluster: Cluster, hot_keys: Sequence[HotKey], cold: HotKey, path: Path) -> None:
        self._cluster = cluster
        self._cold = cold
        self._write_count = 0
        keys = {_key_of(hot.data_type, number): hot for number, hot in enumerate(hot_keys)}
        version_bytes = sum(hot.entry_bytes for hot in (*hot_keys, cold))
        self.checker = KeysAdvance(cluster, [*keys, COLD_KEY], path.lag_us_max(version_bytes))
        cluster.checkers.append(self.checker)
        for key, hot in keys.items():
            for number, node in enumerate(hot.writers):
                delay_us = hot.interval_us * number // len(hot.writers)
                cluster.scheduler.after(delay_us, partial(self._keep_writing, node, key, hot))

    def run_until(self, is_done: Callable[[], bool]) -> None:
        """Keep writing until ``is_done()``. Raises ``Violation``."""
        scheduler = self._cluster.scheduler
        while not is_done():
            if self.checker.is_replicated(COLD_KEY):
                self._write(self._cold.writers[0], COLD_KEY, self._cold)
            scheduler.run_until(scheduler.now_us + STEP_US)
            self.checker.check()
            self._cluster.check_components()  # these invariants include the memory limits

    def _keep_writing(self, node: SimNode, key: Key, hot: HotKey) -> None:
        self._write(node, key, hot)
        self._cluster.scheduler.after(hot.interval_us, partial(self._keep_writing, node, key, hot))

    def _write(self, node: SimNode, key: Key, hot: HotKey) -> None:
        self._write_count += 1
        entry = node.running.rows.get(key) if hot.data_type in ("mv", "set") else None
        change: Change
        if hot.data_type == "counter":
            change = Increment(key, 1)
        elif hot.data_type == "set":
            change = Write(key, Value(b"") if entry is None or entry.is_tombstone else None)
        else:
            value = Value((b"%d" % self._write_count).ljust(hot.value_bytes, b"."))
            change = Write(key, value, entry.version_vector if isinstance(entry, MvRegister) else None)
        self._cluster.requests.change(node, change, partial(_require_accepted, node, key))


def _key_of(data_type: str, number: int) -> Key:
    name = b"hot/%s%d" % (data_type.encode(), number)
    if data_type in ("set", "map"):
        return make_element_key(make_collection_key(Kind[data_type.upper()], name), b"element")
    return make_key(Kind.MV if data_type == "mv" else Kind.KV, name)


def _require_accepted(node: SimNode, key: Key, outcome: Written | NoChange | Rejected) -> None:
    if isinstance(outcome, Rejected):
        raise Violation(
            "AvailableAlone", f"{node.name} is healthy, but rejects a write of {key!r}: {outcome}"
        )
