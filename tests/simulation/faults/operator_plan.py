"""Draws an operator history: the nodes of a deployment, and a sequence of ordinary actions on them.

Each plan uses only some kinds of action, which makes long chains of those more likely.
"""

from enum import StrEnum, auto
from random import Random
from typing import NamedTuple

from tests.simulation.faults.deployment import Seeds, Storage


class Act(StrEnum):
    """The arguments of a step are node numbers, except where noted."""

    START = auto()
    STOP = auto()
    CRASH = auto()
    LEAVE = auto()
    WIPE = auto()
    FORGET = auto()
    """The first node forgets the second."""
    JOIN = auto()
    """The second argument is the number of an address, at which there may be no node."""
    MOVE = auto()
    """Likewise."""
    TAG = auto()
    ZONE = auto()
    COPY = auto()
    """Another process advertises the node's address for a while, and is then stopped for good."""
    SPLIT = auto()
    """The arguments are one side of the partition. Without any, it heals."""
    PUT = auto()
    TTL = auto()
    DELETE = auto()
    CHECK = auto()
    WEEK = auto()
    """More than the forget time passes."""


class Step(NamedTuple):
    wait_ms: int
    """The time to wait before it."""
    act: Act
    numbers: tuple[int, ...] = ()

    def __str__(self) -> str:
        return " ".join((f"+{self.wait_ms / 1_000:g}s", self.act, *map(str, self.numbers)))


class Plan(NamedTuple):
    seed: int
    storages: tuple[Storage, ...]
    seeds: Seeds
    steps: tuple[Step, ...]
    away: tuple[int, ...]
    """The nodes that are not started again in the end."""

    def __str__(self) -> str:
        nodes = " ".join(storage.value for storage in self.storages)
        steps = ", ".join(map(str, self.steps))
        return f"nodes: {nodes}; seeds: {self.seeds.value}; steps: {steps}; away: {list(self.away)}"


NODE_COUNTS = (2, 3, 3, 3, 4, 4, 4, 4, 5, 5, 6, 7)
MIXED_STORAGES = (Storage.DURABLE, Storage.DURABLE, Storage.MEMORY, Storage.EPHEMERAL)
SEEDS = (Seeds.ALL, Seeds.ALL, *(Seeds.FIRST,) * 4, Seeds.NONE, Seeds.NONE, Seeds.LOCAL_PORTS)
WEIGHTS = {
    **dict.fromkeys(Act, 1),
    Act.START: 8,
    Act.FORGET: 7,
    Act.STOP: 6,
    Act.SPLIT: 6,
    Act.CRASH: 4,
    Act.PUT: 3,
    **dict.fromkeys((Act.LEAVE, Act.WIPE, Act.MOVE, Act.DELETE, Act.WEEK), 2),
}
WAITS_MS = (0, 0, 0, 200, 200, 200, *(2_000,) * 5, 8_000, 8_000, 8_000, 20_000, 40_000, 70_000)
DETECTION_MS = 14_000
"""Usually enough for a member to be declared down."""
COLLECTION_MS = 25_000
"""Usually enough for a tombstone to be collected."""
UNUSED_ADDRESS = 20
"""No node starts with this address or a higher one, and no seed leads there."""


def draw_plan(seed: int) -> Plan:
    rng = Random(f"operator history {seed}")
    count = rng.choice(NODE_COUNTS)
    is_mixed = rng.random() < 1 / 3
    storages = tuple(rng.choice(MIXED_STORAGES) if is_mixed else Storage.DURABLE for _ in range(count))
    weights = [
        weight * (1 if act is Act.START else rng.choice((0, 1, 1, 2))) for act, weight in WEIGHTS.items()
    ]
    planner = _Planner(rng, count)
    for act in rng.choices(list(WEIGHTS), weights, k=rng.randrange(6, 26)):
        planner.add(act, rng.choice(WAITS_MS))
    steps = (*planner.steps, Step(rng.choice(WAITS_MS), Act.SPLIT))
    away = tuple(number for number in planner.down if rng.random() < 0.45)
    return Plan(seed, storages, rng.choice(SEEDS), steps, away)


class _Planner:
    """Tracks which nodes should be running, so that most steps apply."""

    def __init__(self, rng: Random, count: int) -> None:
        self._rng = rng
        self._numbers = range(count)
        self._up = set(range(rng.choice((count, count, max(count - 1, 2)))))
        self._side: tuple[int, ...] = ()
        self.steps = [Step(500, Act.START, (number,)) for number in sorted(self._up)]
        self.steps += (Step(3_000, Act.PUT, (0,)), Step(0, Act.PUT, (1,)), Step(3_000, Act.CHECK, (0,)))

    @property
    def down(self) -> list[int]:
        return [number for number in self._numbers if number not in self._up]

    def add(self, act: Act, wait_ms: int) -> None:
        rng = self._rng
        if act is Act.START or not self._up:
            self._add_starts(wait_ms)
            return
        node = rng.choice(sorted(self._up))
        unused = UNUSED_ADDRESS + len(self.steps)
        match act:
            case Act.STOP:
                self._add_stops(wait_ms)
            case Act.CRASH | Act.LEAVE | Act.WIPE:
                self._append(wait_ms, act, node)
                self._up.remove(node)
            case Act.FORGET:
                cut_off = [
                    other for other in sorted(self._up) if (other in self._side) != (node in self._side)
                ]
                if absent := self.down + cut_off:
                    self._append(max(wait_ms, DETECTION_MS), act, node, rng.choice(absent))
            case Act.JOIN:
                self._append(wait_ms, act, node, rng.choice((*self._numbers, unused)))
            case Act.MOVE:
                self._append(
                    wait_ms, act, rng.choice(self._numbers), rng.choice((rng.choice(self._numbers), unused))
                )
            case Act.SPLIT:
                size = 0 if rng.random() < 0.2 else rng.randrange(1, len(self._numbers))
                self._side = tuple(sorted(rng.sample(self._numbers, size)))
                self._append(wait_ms, act, *self._side)
            case Act.WEEK:
                self._append(wait_ms, act)
            case Act.DELETE if rng.random() < 0.4:
                self._append(wait_ms, act, node)
                self._append(COLLECTION_MS, Act.PUT, node)
            case _:
                self._append(wait_ms, act, node)

    def _add_starts(self, wait_ms: int) -> None:
        rng, down = self._rng, self.down
        for number in rng.sample(down, min(len(down), rng.choice((1, 1, 2, len(down))))):
            self._append(wait_ms, Act.START, number)
            self._up.add(number)
            wait_ms = rng.choice((0, 200, 2_000))

    def _add_stops(self, wait_ms: int) -> None:
        """Stop one, two or all nodes at once. Several sometimes stay down for longer than the forget time."""
        rng, up = self._rng, sorted(self._up)
        numbers = rng.sample(up, min(len(up), rng.choice((1, 1, 1, 2, len(up)))))
        for index, number in enumerate(numbers):
            self._append(0 if index else wait_ms, Act.STOP, number)
        self._up -= set(numbers)
        if len(numbers) > 1 and rng.random() < 0.25:
            self._append(8_000, Act.WEEK)

    def _append(self, wait_ms: int, act: Act, *numbers: int) -> None:
        self.steps.append(Step(wait_ms, act, numbers))
