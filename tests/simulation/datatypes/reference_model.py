"""Model-based test: without partitions, the cluster behaves like a single server.

Random requests go to random nodes, and after each one every node must return the same values as the model.
A map has a TTL of its own, in addition to those of its fields.
"""

from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.model.crdt.value import Value, parse_integer
from kvgossip.model.ids import Key, Kind, element_bounds, make_collection_key, make_element_key, make_key
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from tests.simulation.datatypes.cluster import ThreeNodeCluster
from tests.simulation.world.checker import Violation

KEYS = tuple(make_key(Kind.KV, name) for name in (b"a", b"b"))
MAP = make_collection_key(Kind.MAP, b"m")
FIELDS = tuple(make_element_key(MAP, name) for name in (b"x", b"y"))
PAUSES_MS = (0, 0, 1, 100, 900, 4_000, 40_000)
TTLS_MS = (0, 0, 1_500, 5_000, 30_000)
EXPIRY_MARGIN_MS = 400
"""No request is made this close to an expiry time, because clocks differ slightly."""
PROPAGATION_MS = 100
"""The time within which a change reaches all nodes."""


class ModelValue(NamedTuple):
    """A value in the model. An ``expires_ms`` of 0 means no expiry."""

    value: str
    expires_ms: int

    def is_live(self, now_ms: int) -> bool:
        return self.expires_ms == 0 or now_ms < self.expires_ms


@dataclass
class ReferenceModel:
    keys: dict[Key, ModelValue] = field(default_factory=dict)
    fields: dict[Key, ModelValue] = field(default_factory=dict)
    map_expires_ms: int = 0

    def expire(self, now_ms: int) -> None:
        """Drop expired values. A map keeps its TTL if its fields have expired individually."""
        self.keys = {key: stored for key, stored in self.keys.items() if stored.is_live(now_ms)}
        self.fields = {key: stored for key, stored in self.fields.items() if stored.is_live(now_ms)}
        if 0 < self.map_expires_ms <= now_ms:
            self.fields, self.map_expires_ms = {}, 0

    def read(self, key: Key) -> str | None:
        stored = self.keys.get(key) or self.fields.get(key)
        return None if stored is None else stored.value

    def apply(self, change: Change) -> None:
        table = self.fields if change.key in FIELDS else self.keys
        stored = table.get(change.key)
        match change:
            case Write(key, None):
                table.pop(key, None)
                # Deleting the last field deletes the map, and its TTL with it.
                if stored is not None and key in FIELDS and not self.fields:
                    self.map_expires_ms = 0
            case Write(key, Value() as value):
                table[key] = ModelValue(value.body.decode(), value.expires_ms)
            # An increment sets a TTL only when it creates the key, and leaves text unchanged.
            case Increment(key, amount, expires_ms):
                if stored is None:
                    table[key] = ModelValue(str(amount), expires_ms)
                elif stored.value.lstrip("-").isdigit():
                    table[key] = ModelValue(str(int(stored.value) + amount), stored.expires_ms)
            case Touch(key, expires_ms):
                if key == MAP:
                    self.map_expires_ms = expires_ms if self.fields else self.map_expires_ms
                elif stored is not None:
                    table[key] = ModelValue(stored.value, expires_ms)
            case DropCollection():
                self.fields, self.map_expires_ms = {}, 0

    def sync_time(self, cluster: ThreeNodeCluster) -> int:
        """Advance ``cluster`` past any imminent expiry, drop expired values and return the wall time."""
        expiries = [
            self.map_expires_ms,
            *(stored.expires_ms for stored in (self.keys | self.fields).values()),
        ]
        while any(abs(EPOCH_MS + cluster.now_ms - expires_ms) <= EXPIRY_MARGIN_MS for expires_ms in expiries):
            cluster.advance(EXPIRY_MARGIN_MS)
        self.expire(EPOCH_MS + cluster.now_ms)
        return EPOCH_MS + cluster.now_ms

    def check_same(self, cluster: ThreeNodeCluster, invariant: str, requests: object) -> None:
        """Raise ``Violation`` unless all nodes match the model. ``requests`` goes into the message."""
        for node in cluster.nodes:
            for key in (*KEYS, *FIELDS):
                actual, expected = cluster.read_text(node, key), self.read(key)
                if actual != expected:
                    detail = f"{node.address} shows {actual} of {key!r}, not {expected}, after {requests}"
                    raise Violation(invariant, detail)


def run(seed: int) -> dict[str, float]:
    """Run one random schedule, and return the number of requests. Raises ``Violation``."""
    rng, cluster, model = Random(f"one server {seed}"), ThreeNodeCluster(seed), ReferenceModel()
    requests: list[tuple[int, str, Change]] = []
    for _ in range(rng.randint(10, 60)):
        cluster.advance(rng.choice(PAUSES_MS))
        now_ms = model.sync_time(cluster)
        node, change = rng.choice(cluster.nodes), _draw_change(rng, now_ms)
        # ``DropCollection`` alone affects only a map with a TTL, so delete the range of all fields.
        if isinstance(change, DropCollection):
            fields_prefix, _ = element_bounds(MAP)
            cluster.delete_range(node, fields_prefix)
        else:
            cluster.change(node, change)
        model.apply(change)
        requests.append((cluster.now_ms, node.address, change))
        cluster.advance(PROPAGATION_MS)
        model.check_same(cluster, "AsOneServer", requests)
    return {"requests": len(requests)}


def _draw_change(rng: Random, now_ms: int) -> Change:
    ttl_ms = rng.choice(TTLS_MS)
    expires_ms = now_ms + ttl_ms if ttl_ms else 0
    key, roll = rng.choice((*KEYS, *FIELDS)), rng.random()
    if roll < 0.3:
        return Increment(key, rng.randint(-3, 9), expires_ms)
    if roll < 0.55:
        body = rng.choice((b"1", b"20", b"text"))
        assert body == b"text" or parse_integer(Value(body)) is not None
        return Write(key, Value(body, "", expires_ms))
    if roll < 0.7:
        return Write(key, None)
    target = MAP if key in FIELDS else key
    return DropCollection(MAP) if roll < 0.75 and target == MAP else Touch(target, expires_ms)
