"""The workload: clients that write and read a few keys at several nodes, so that conflicts are common.

A client does one thing at a time. For each key it remembers the last context and version that it got, and the
values that it had been shown by then. It takes them along when it moves to another node, and sends them with
some of its writes. It waits for an answer for a second; after that its operation goes on without it.

Sometimes a client writes several keys at once, or sends a conditional write twice, as two clients that race
for one version would; and sometimes a proxy repeats its request. Clients work in the storms, and a little in
between. Each has its own random generator, and the seed draws how often they do what, so runs differ in kind.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import NamedTuple

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of, make_key
from kvgossip.node.write_path.operations import NO_CONDITION, Condition, Write
from kvgossip.sim.faults.bursts import WORK_US, Storm
from kvgossip.sim.world.clock import EPOCH_MS
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.history import Operation, Shown
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import MS, SECOND

PATIENCE_US = 1 * SECOND
CALM_WRITES = 6
"""How many writes of each client are spread over the whole run, and not only over the storms."""
BATCH_MAX = 8
COMMON_VALUES = 3
"""The number of values that clients write again and again."""


@dataclass(frozen=True, slots=True)
class Habits:
    """How often clients do what, as shares of their operations, and how long they pause in between."""

    deletes: float
    contexts: float
    conditions: float
    moves: float
    batches: float
    repeats: float
    pause_ms: int


def draw_habits(rng: Random) -> Habits:
    return Habits(
        deletes=rng.choice((0.1, 0.28, 0.5)),
        contexts=rng.choice((0.3, 0.7, 0.95, 1.0)),
        conditions=rng.choice((0.0, 0.1, 0.3)),
        moves=rng.choice((0.05, 0.2, 0.6)),
        batches=rng.choice((0.0, 0.1, 0.4)),
        repeats=rng.choice((0.0, 0.05, 0.2)),
        pause_ms=rng.choice((100, 200, 400)),
    )


class HeldContext(NamedTuple):
    """A context as its client got it, and the values that it had been shown, or had written, by then."""

    context: VersionVector
    shown: Shown


@dataclass(slots=True, eq=False)
class _Client:
    """``waits_for``: the number of the operation in flight. ``left``: writes that are due but not made."""

    rng: Random
    node: SimNode
    left: int = 0
    is_thinking: bool = False
    waits_for: int | None = None
    seen: dict[Key, HeldContext] = field(default_factory=dict)
    etags: dict[Key, str] = field(default_factory=dict)


class Workload:
    """``writes_each`` writes by each of the clients whose numbers are given, on ``keys``."""

    def __init__(
        self,
        cluster: Cluster,
        make_rng: Callable[[str], Random],
        habits: Habits,
        *,
        keys: Sequence[Key],
        clients: Sequence[int],
        writes_each: int,
        storms: Sequence[Storm],
    ) -> None:
        self._cluster = cluster
        self._habits = habits
        self._keys = keys
        self._writes_each = writes_each
        self._storms = storms
        self._value_count = 0
        self._clients = []
        for number in clients:
            rng = make_rng(f"client {number}")
            self._clients.append(_Client(rng, rng.choice(cluster.nodes)))

    @property
    def is_done(self) -> bool:
        """True if all writes that are due have been made, and no client waits for an answer."""
        return all(client.left == 0 and client.waits_for is None for client in self._clients)

    def start(self) -> None:
        scheduler = self._cluster.scheduler
        for client in self._clients:
            calm = min(CALM_WRITES, self._writes_each)
            for _ in range(calm):
                scheduler.at(client.rng.randrange(SECOND, WORK_US), partial(self._work, client, 1))
            for i, storm in enumerate(self._storms):
                share = (self._writes_each - calm + i) // len(self._storms)
                scheduler.at(storm.start_us, partial(self._work, client, share))

    def _work(self, client: _Client, writes: int) -> None:
        """Let a client make ``writes`` more writes."""
        client.left += writes
        if client.waits_for is None and not client.is_thinking:
            self._think(client)

    def _think(self, client: _Client) -> None:
        """Pause before the next operation; sometimes not at all, so that writes share a batch."""
        if client.left <= 0:
            client.left = 0
            return
        rng = client.rng
        client.is_thinking = True
        pause_ms = 0.0 if rng.random() < 0.2 else rng.expovariate(1 / self._habits.pause_ms)
        self._cluster.scheduler.after(int(pause_ms * MS), partial(self._act, client))

    def _act(self, client: _Client) -> None:
        client.is_thinking = False
        rng = client.rng
        up = self._cluster.up_nodes()
        if not up:
            self._think(client)
            return
        if not client.node.is_up or rng.random() < self._habits.moves:
            client.node = rng.choice(up)
        key = rng.choice(self._keys)
        if rng.random() < 0.25:
            self._read(client, key)
            self._think(client)
        else:
            self._write(client, key)

    def _read(self, client: _Client, key: Key) -> None:
        """Read a key. A client that sends its last context gets it back joined with the new one."""
        if client.node.is_frozen:
            return
        view = self._cluster.requests.read(client.node, key)
        client.etags[key] = view.version
        if view.context is not None:
            shown = frozenset(value[:2] for value in view.values)
            before = client.seen.get(key)
            if before is None or client.rng.random() >= self._habits.contexts:
                client.seen[key] = HeldContext(view.context, shown)
            else:
                client.seen[key] = HeldContext(view.context.join(before.context), shown | before.shown)

    def _write(self, client: _Client, key: Key) -> None:
        """Send a write; sometimes several in one request, or a conditional one twice, so that both race."""
        rng = client.rng
        if rng.random() < 0.2:
            self._read(client, key)
        condition = NO_CONDITION
        if rng.random() < self._habits.conditions:
            if rng.random() < 0.5:
                self._read(client, key)
            condition = self._make_condition(client, key)
        asked = [self._ask(client, key, condition)]
        if condition is not NO_CONDITION:
            if rng.random() < 0.5:
                asked.append(self._ask(client, key, condition))
        elif rng.random() < self._habits.batches:
            asked += [self._ask(client, rng.choice(self._keys)) for _ in range(rng.randrange(1, BATCH_MAX))]
        client.left -= len(asked)
        operations = self._send(client, asked)
        client.waits_for = operations[-1].number
        self._cluster.scheduler.after(PATIENCE_US, partial(self._give_up, client, operations[-1]))

    def _ask(self, client: _Client, key: Key, condition: Condition = NO_CONDITION) -> tuple[Write, Shown]:
        rng, seen = client.rng, None
        if kind_of(key) is Kind.MV and rng.random() < self._habits.contexts:
            seen = client.seen.get(key)
        value = None if rng.random() < self._habits.deletes else self._make_value(rng, kind_of(key))
        context, shown = (None, frozenset[tuple[bytes, str]]()) if seen is None else seen
        return Write(key, value, context, condition), shown

    def _send(self, client: _Client, asked: list[tuple[Write, Shown]]) -> list[Operation]:
        """Send a request. A proxy may repeat it; the client gets the answer to the first one."""
        requests, finish = self._cluster.requests, partial(self._finish, client)
        operations = requests.write_together(client.node, asked, finish)
        if client.rng.random() < self._habits.repeats:
            again = requests.write_together(client.node, asked, lambda operation: None)
            assert len(again) == len(operations)
        return operations

    def _make_condition(self, client: _Client, key: Key) -> Condition:
        etag = client.etags.get(key)
        return Condition(if_match=(etag,)) if etag else Condition(if_none_match=("*",))

    def _make_value(self, rng: Random, kind: Kind) -> Value:
        """Make a value that is unique; sometimes a common one, or one that is large, typed, or expires.

        No ``mv`` value lasts long: a node whose clock is far ahead says that it is gone, and a client that
        read this there may replace it.
        """
        self._value_count += 1
        body = b"%d" % self._value_count
        if rng.random() < 0.05:
            return Value(b"common %d" % rng.randrange(COMMON_VALUES))
        size = rng.random()
        if size < 0.01:
            body += b"." * rng.randrange(CHUNK_BYTES, 3 * CHUNK_BYTES)
        elif size < 0.05:
            body += b"." * rng.randrange(200, 2_000)
        content_type = "text/plain" if rng.random() < 0.1 else ""
        expires_ms = 0
        if rng.random() < 0.05:
            lasts_ms = rng.randrange(1, 5_000)
            lasts_ms *= 24 if kind is Kind.KV and lasts_ms % 4 == 0 else 1
            expires_ms = EPOCH_MS + self._cluster.scheduler.now_us // MS + lasts_ms
        return Value(body, content_type, expires_ms)

    def _finish(self, client: _Client, operation: Operation) -> None:
        written = operation.written
        if written is not None:
            client.etags[operation.key] = written.etag
            if written.context is not None:
                own = () if operation.value is None else (operation.value[:2],)
                client.seen[operation.key] = HeldContext(written.context, operation.shown.union(own))
        elif operation.context_back is not None:
            client.seen[operation.key] = HeldContext(operation.context_back, operation.shown)
        self._give_up(client, operation)

    def _give_up(self, client: _Client, operation: Operation) -> None:
        if client.waits_for == operation.number:
            client.waits_for = None
            self._think(client)


def make_keys(count: int) -> list[Key]:
    """Half of them ``kv``, half ``mv``."""
    return [make_key(Kind.KV if i % 2 else Kind.MV, b"k%d" % i) for i in range(count)]
