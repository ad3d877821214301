"""While all nodes hear of everything, they answer as one server would.

The judge keeps a value and an end under each name, and a table of such pairs for a map. Random requests go to
random nodes, and after each one every node must show what the judge shows.
"""

from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from kvgossip.model.crdt.counter import number_of
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, elements_of, make_collection_key, make_element, make_key
from kvgossip.node.write_path.operations import Add, Change, Drop, Touch, Write
from kvgossip.sim.datatypes.cluster import ThreeNodeCluster
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.instant_cluster import WALL_MS

KEYS = tuple(make_key(Kind.KV, name) for name in (b"a", b"b"))
WHOLE = make_collection_key(Kind.MAP, b"m")
FIELDS = tuple(make_element(WHOLE, name) for name in (b"x", b"y"))
PAUSES_MS = (0, 0, 1, 100, 900, 4_000, 40_000)
TTLS_MS = (0, 0, 1_500, 5_000, 30_000)
NEAR_MS = 400
"""Nobody looks so shortly before or after an end, since clocks differ a little."""
HEARD_MS = 100
"""All have heard of a change after this time."""


class Held(NamedTuple):
    """``ends_ms``: 0 for never."""

    value: str
    ends_ms: int

    def is_live(self, now_ms: int) -> bool:
        return not 0 < self.ends_ms <= now_ms


@dataclass
class OneServer:
    """What a single server holds."""

    keys: dict[Key, Held] = field(default_factory=dict)
    fields: dict[Key, Held] = field(default_factory=dict)
    map_ends_ms: int = 0

    def expire(self, now_ms: int) -> None:
        """Drop what has ended. A map whose elements have ended by themselves keeps its end."""
        self.keys = {key: held for key, held in self.keys.items() if held.is_live(now_ms)}
        self.fields = {key: held for key, held in self.fields.items() if held.is_live(now_ms)}
        if 0 < self.map_ends_ms <= now_ms:
            self.fields, self.map_ends_ms = {}, 0

    def read(self, key: Key) -> str | None:
        held = self.keys.get(key) or self.fields.get(key)
        return None if held is None else held.value

    def apply(self, change: Change) -> None:
        table = self.fields if change.key in FIELDS else self.keys
        held = table.get(change.key)
        match change:
            case Write(key, None):
                table.pop(key, None)
                if held is not None and key in FIELDS and not self.fields:
                    self.map_ends_ms = 0
            case Write(key, Value() as value):
                table[key] = Held(value.body.decode(), value.expires_ms)
            case Add(key, amount, expires_ms):
                if held is None:
                    table[key] = Held(str(amount), expires_ms)
                elif held.value.lstrip("-").isdigit():
                    table[key] = Held(str(int(held.value) + amount), held.ends_ms)
            case Touch(key, expires_ms):
                if key == WHOLE:
                    self.map_ends_ms = expires_ms if self.fields else self.map_ends_ms
                elif held is not None:
                    table[key] = Held(held.value, expires_ms)
            case Drop():
                self.fields, self.map_ends_ms = {}, 0

    def sync_time(self, trio: ThreeNodeCluster) -> int:
        """Advance ``trio`` until no TTL is near, expire what has ended, and return the wall time."""
        ends = [self.map_ends_ms, *(held.ends_ms for held in (self.keys | self.fields).values())]
        while any(abs(WALL_MS + trio.now_ms - ends_ms) <= NEAR_MS for ends_ms in ends):
            trio.advance(NEAR_MS)
        self.expire(WALL_MS + trio.now_ms)
        return WALL_MS + trio.now_ms

    def check_same(self, trio: ThreeNodeCluster, promise: str, done: object) -> None:
        """Raise ``Violation`` unless every node shows what this server does after the requests ``done``."""
        for node in trio.nodes:
            for key in (*KEYS, *FIELDS):
                found, wanted = trio.read_text(node, key), self.read(key)
                if found != wanted:
                    saw = f"{node.address} shows {found} of {key!r}, not {wanted}, after {done}"
                    raise Violation(promise, saw)


def run(seed: int) -> int:
    """One schedule. Returns how many requests there were. Raises ``Violation``."""
    rng, trio, server = Random(f"one server {seed}"), ThreeNodeCluster(seed), OneServer()
    done: list[tuple[int, str, Change]] = []
    for _ in range(rng.randint(10, 60)):
        trio.advance(rng.choice(PAUSES_MS))
        now_ms = server.sync_time(trio)
        node, change = rng.choice(trio.nodes), _draw_change(rng, now_ms)
        if isinstance(change, Drop):
            trio.delete_range(node, elements_of(WHOLE)[0])
        else:
            trio.change(node, change)
        server.apply(change)
        done.append((trio.now_ms, node.address, change))
        trio.advance(HEARD_MS)
        server.check_same(trio, "AsOneServer", done)
    return len(done)


def _draw_change(rng: Random, now_ms: int) -> Change:
    ttl_ms = rng.choice(TTLS_MS)
    expires_ms = now_ms + ttl_ms if ttl_ms else 0
    key, roll = rng.choice((*KEYS, *FIELDS)), rng.random()
    if roll < 0.3:
        return Add(key, rng.randint(-3, 9), expires_ms)
    if roll < 0.55:
        body = rng.choice((b"1", b"20", b"text"))
        assert body == b"text" or number_of(Value(body)) is not None
        return Write(key, Value(body, "", expires_ms))
    if roll < 0.7:
        return Write(key, None)
    whole = WHOLE if key in FIELDS else key
    return Drop(WHOLE) if roll < 0.75 and whole == WHOLE else Touch(whole, expires_ms)
