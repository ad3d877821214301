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
from kvgossip.sim.faults.bursts import WORK_US, Burst
from kvgossip.sim.world.clock import EPOCH_MS
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.history import ClientWrite, ObservedValues
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import MS, SECOND

TIMEOUT_US = 1 * SECOND
BACKGROUND_WRITES = 6
"""How many writes of each client are spread over the whole run, and not only over the storms."""
BATCH_MAX = 8
COMMON_VALUES = 3
"""The number of values that clients write again and again."""


@dataclass(frozen=True, slots=True)
class WorkloadProfile:
    """How often clients do what, as shares of their operations, and how long they pause in between."""

    deletes: float
    contexts: float
    conditions: float
    moves: float
    batches: float
    repeats: float
    pause_ms: int


def draw_profile(rng: Random) -> WorkloadProfile:
    return WorkloadProfile(
        deletes=rng.choice((0.1, 0.28, 0.5)),
        contexts=rng.choice((0.3, 0.7, 0.95, 1.0)),
        conditions=rng.choice((0.0, 0.1, 0.3)),
        moves=rng.choice((0.05, 0.2, 0.6)),
        batches=rng.choice((0.0, 0.1, 0.4)),
        repeats=rng.choice((0.0, 0.05, 0.2)),
        pause_ms=rng.choice((100, 200, 400)),
    )


class SavedContext(NamedTuple):
    """A context as its client got it, and the values that it had been shown, or had written, by then."""

    context: VersionVector
    observed: ObservedValues


@dataclass(slots=True, eq=False)
class _Client:
    """``waits_for``: the number of the operation in flight. ``left``: writes that are due but not made."""

    rng: Random
    node: SimNode
    remaining: int = 0
    is_thinking: bool = False
    in_flight: int | None = None
    contexts: dict[Key, SavedContext] = field(default_factory=dict)
    etags: dict[Key, str] = field(default_factory=dict)


class Workload:
    """``writes_each`` writes by each of the clients whose numbers are given, on ``keys``."""

    def __init__(
        self,
        cluster: Cluster,
        make_rng: Callable[[str], Random],
        profile: WorkloadProfile,
        *,
        keys: Sequence[Key],
        clients: Sequence[int],
        writes_each: int,
        bursts: Sequence[Burst],
    ) -> None:
        self._cluster = cluster
        self._profile = profile
        self._keys = keys
        self._writes_each = writes_each
        self._bursts = bursts
        self._value_count = 0
        self._clients = []
        for number in clients:
            rng = make_rng(f"client {number}")
            self._clients.append(_Client(rng, rng.choice(cluster.nodes)))

    @property
    def is_done(self) -> bool:
        """True if all writes that are due have been made, and no client waits for an answer."""
        return all(client.remaining == 0 and client.in_flight is None for client in self._clients)

    def start(self) -> None:
        scheduler = self._cluster.scheduler
        for client in self._clients:
            background = min(BACKGROUND_WRITES, self._writes_each)
            for _ in range(background):
                scheduler.at(client.rng.randrange(SECOND, WORK_US), partial(self._add_writes, client, 1))
            for i, burst in enumerate(self._bursts):
                share = (self._writes_each - background + i) // len(self._bursts)
                scheduler.at(burst.start_us, partial(self._add_writes, client, share))

    def _add_writes(self, client: _Client, writes: int) -> None:
        """Let a client make ``writes`` more writes."""
        client.remaining += writes
        if client.in_flight is None and not client.is_thinking:
            self._think(client)

    def _think(self, client: _Client) -> None:
        """Pause before the next operation; sometimes not at all, so that writes share a batch."""
        if client.remaining <= 0:
            client.remaining = 0
            return
        rng = client.rng
        client.is_thinking = True
        pause_ms = 0.0 if rng.random() < 0.2 else rng.expovariate(1 / self._profile.pause_ms)
        self._cluster.scheduler.after(int(pause_ms * MS), partial(self._act, client))

    def _act(self, client: _Client) -> None:
        client.is_thinking = False
        rng = client.rng
        up = self._cluster.up_nodes()
        if not up:
            self._think(client)
            return
        if not client.node.is_up or rng.random() < self._profile.moves:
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
            observed = frozenset(value[:2] for value in view.values)
            before = client.contexts.get(key)
            if before is None or client.rng.random() >= self._profile.contexts:
                client.contexts[key] = SavedContext(view.context, observed)
            else:
                client.contexts[key] = SavedContext(
                    view.context.join(before.context), observed | before.observed
                )

    def _write(self, client: _Client, key: Key) -> None:
        """Send a write; sometimes several in one request, or a conditional one twice, so that both race."""
        rng = client.rng
        if rng.random() < 0.2:
            self._read(client, key)
        condition = NO_CONDITION
        if rng.random() < self._profile.conditions:
            if rng.random() < 0.5:
                self._read(client, key)
            condition = self._make_condition(client, key)
        writes = [self._draw_write(client, key, condition)]
        if condition is not NO_CONDITION:
            if rng.random() < 0.5:
                writes.append(self._draw_write(client, key, condition))
        elif rng.random() < self._profile.batches:
            writes += [
                self._draw_write(client, rng.choice(self._keys)) for _ in range(rng.randrange(1, BATCH_MAX))
            ]
        client.remaining -= len(writes)
        operations = self._send(client, writes)
        client.in_flight = operations[-1].number
        self._cluster.scheduler.after(TIMEOUT_US, partial(self._stop_waiting, client, operations[-1]))

    def _draw_write(
        self, client: _Client, key: Key, condition: Condition = NO_CONDITION
    ) -> tuple[Write, ObservedValues]:
        rng, saved = client.rng, None
        if kind_of(key) is Kind.MV and rng.random() < self._profile.contexts:
            saved = client.contexts.get(key)
        value = None if rng.random() < self._profile.deletes else self._make_value(rng, kind_of(key))
        context, observed = (None, frozenset[tuple[bytes, str]]()) if saved is None else saved
        return Write(key, value, context, condition), observed

    def _send(self, client: _Client, writes: list[tuple[Write, ObservedValues]]) -> list[ClientWrite]:
        """Send a request. A proxy may repeat it; the client gets the answer to the first one."""
        requests, finish = self._cluster.requests, partial(self._finish, client)
        operations = requests.write_batch(client.node, writes, finish)
        if client.rng.random() < self._profile.repeats:
            duplicates = requests.write_batch(client.node, writes, lambda operation: None)
            assert len(duplicates) == len(operations)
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
            ttl_ms = rng.randrange(1, 5_000)
            ttl_ms *= 24 if kind is Kind.KV and ttl_ms % 4 == 0 else 1
            expires_ms = EPOCH_MS + self._cluster.scheduler.now_us // MS + ttl_ms
        return Value(body, content_type, expires_ms)

    def _finish(self, client: _Client, operation: ClientWrite) -> None:
        written = operation.written
        if written is not None:
            client.etags[operation.key] = written.etag
            if written.context is not None:
                own = () if operation.value is None else (operation.value[:2],)
                client.contexts[operation.key] = SavedContext(written.context, operation.observed.union(own))
        elif operation.returned_context is not None:
            client.contexts[operation.key] = SavedContext(operation.returned_context, operation.observed)
        self._stop_waiting(client, operation)

    def _stop_waiting(self, client: _Client, operation: ClientWrite) -> None:
        if client.in_flight == operation.number:
            client.in_flight = None
            self._think(client)


def make_keys(count: int) -> list[Key]:
    """Half of them ``kv``, half ``mv``."""
    return [make_key(Kind.KV if i % 2 else Kind.MV, b"k%d" % i) for i in range(count)]
