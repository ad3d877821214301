"""A node comes back with old data, after the others have garbage-collected what replaced it.

The node was restored from an old copy of its directory, or it was cut off and forgotten. Meanwhile clients
have deleted counters and maps, removed their TTLs and begun them anew. Afterwards all nodes must answer as
one server would (``one_server.py``), also once every TTL that was ever set has passed.

Just before it is back, the node adds to counters that it still shows. These adds count on top of what the
others hold, and nothing else of its old sums does.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.node.write_path.operations import Add, Change, Drop, Touch, Write
from kvgossip.sim.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from kvgossip.sim.datatypes.reference_model import FIELDS, HEARD_MS, KEYS, WHOLE, OneServer
from kvgossip.sim.world.instant_cluster import Node

COLLECTED_MS = 45_000
"""After this time nobody holds a tombstone any more, nor the row of a TTL that was removed."""
OTHER = make_key(Kind.KV, b"other")
TTLS_MS = (0, 100_000, 240_000)
"""In some schedules the shorter TTL passes while the node is away. The longer one passes afterwards."""


class _Story:
    """Three nodes, and one server that gets the same requests."""

    def __init__(self, seed: int) -> None:
        self.rng, self.trio, self.server = Random(f"comebacks {seed}"), ThreeNodeCluster(seed), OneServer()
        self.had_ttl: set[Key] = set()
        self._done: list[tuple[int, str, Change]] = []

    @property
    def request_count(self) -> int:
        return len(self._done)

    def draw(self, nodes: list[Node], count: int, draw_change: Callable[[Random, int], Change]) -> None:
        for _ in range(count):
            self.change(self.rng.choice(nodes), draw_change(self.rng, self.server.sync_time(self.trio)))

    def change(self, node: Node, change: Change) -> None:
        self.server.sync_time(self.trio)
        self.trio.change(node, change)
        for key in FIELDS if isinstance(change, Drop) else ():
            self.trio.change(node, Write(key, None))
        self.server.apply(change)
        self.had_ttl |= {key for key, held in (self.server.keys | self.server.fields).items() if held.ends_ms}
        self.had_ttl.update(FIELDS if self.server.map_ends_ms else ())
        self._done.append((self.trio.now_ms, node.address, change))
        self.trio.advance(HEARD_MS)

    def judge(self) -> None:
        self.server.sync_time(self.trio)
        self.server.check_same(self.trio, "Comebacks", self._done)


def run(seed: int) -> int:
    """One schedule. Returns how many requests there were. Raises ``Violation``."""
    story = _Story(seed)
    rng, trio = story.rng, story.trio
    *others, away = trio.nodes
    draw_filling = partial(_draw_filling, TTLS_MS if seed % 3 else (0,))
    story.draw([*trio.nodes, away, away], rng.randint(4, 12), draw_filling)
    trio.heal()
    backup = away.store.copy() if seed % 2 else None
    if backup is None:
        trio.cut_off_and_forget(away)
    story.draw(others, rng.randint(2, 6), _draw_removal)
    trio.advance(COLLECTED_MS)
    story.draw(others, rng.randint(0, 4), _draw_beginning)
    for _ in range(rng.choice((0, 0, 9))):  # other deletes keep the frontiers coming
        story.change(others[0], Write(OTHER, None))
        trio.advance(COLLECTED_MS // 3)
    if backup is not None:
        trio.restore(away, backup)
        if rng.random() < 0.5:  # it proves its writer id, and so goes on with its old parts
            trio.advance(HEARD_MS)
    for key in (*KEYS, *FIELDS):
        if key not in story.had_ttl and trio.read(away, key) is not None:
            story.change(away, Add(key, 1))
    trio.cut = frozenset()
    trio.advance(DOWN_MS)
    trio.heal()
    story.judge()
    story.draw(trio.nodes, rng.randint(0, 2), _draw_beginning)
    trio.advance(max(0, max(TTLS_MS) + DOWN_MS - trio.now_ms))
    story.judge()
    return story.request_count


def _draw_filling(ttls_ms: tuple[int, ...], rng: Random, now_ms: int) -> Change:
    key, roll, ttl_ms = rng.choice((*KEYS, *FIELDS)), rng.random(), rng.choice(ttls_ms)
    expires_ms = now_ms + ttl_ms if ttl_ms else 0
    if roll < 0.55:
        return Add(key, rng.randint(100, 900), expires_ms if roll < 0.1 else 0)
    if roll < 0.7:
        return Write(key, Value(b"20", "", expires_ms))
    return Touch(WHOLE if key in FIELDS else key, expires_ms)


def _draw_removal(rng: Random, now_ms: int) -> Change:
    key, roll = rng.choice((*KEYS, *FIELDS)), rng.random()
    whole = WHOLE if key in FIELDS else key
    if roll < 0.5:
        return Drop(WHOLE) if roll < 0.15 and whole == WHOLE else Write(key, None)
    if roll < 0.7:  # the second kind of PUT expires, and is collected like a DELETE
        return Write(key, Value(b"30", "", rng.choice((0, now_ms + 1_500))))
    return Touch(whole, 0)


def _draw_beginning(rng: Random, now_ms: int) -> Change:
    key = rng.choice((*KEYS, *FIELDS))
    return Add(key, 5) if rng.random() < 0.6 else Write(key, Value(b"40"))
