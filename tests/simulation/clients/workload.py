"""The main workload: clients read and write a few keys on several nodes, so conflicts are common.

A client has one request in flight at a time. For each key, it keeps its last causal context and ETag, and the
values that it had observed by then. It carries them from node to node, and sends them with some of its
writes. It stops waiting for a response after one second, but the operation stays in flight.

Sometimes a client writes several keys in one request, or sends two conditional writes that race for the same
version. Sometimes a proxy duplicates a request. Most writes happen during bursts (``faults/bursts.py``).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import NamedTuple

from kvgossip.config import CHUNK_BYTES
from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of, make_key
from kvgossip.replica.writes.operations import NO_CONDITION, Condition, Write
from tests.simulation.faults.bursts import WORKLOAD_US, Burst
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.history import ClientWrite, ObservedValues, content_of
from tests.simulation.world.node import SimNode

TIMEOUT_US = 1 * SECOND
BACKGROUND_WRITES = 6
"""The number of writes per client that are spread over the whole run instead of the bursts."""
BATCH_MAX = 8
COMMON_VALUES = 3
"""The number of values that clients write again and again."""


@dataclass(frozen=True, slots=True)
class WorkloadProfile:
    """The probability of each client behavior, and the mean think time between operations."""

    deletes: float
    contexts: float
    """An ``mv`` (multi-value) request carries the client's saved causal context."""
    conditions: float
    """A write has an If-Match or If-None-Match precondition."""
    moves: float
    """The client switches to a randomly chosen node before an operation."""
    batches: float
    repeats: float
    """A proxy duplicates the request."""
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
    """A client's causal context, with the values that it had read or written when it received it.

    Only the checkers see ``observed``, by which they judge what a write may replace (``Causality``).
    """

    context: VersionVector
    observed: ObservedValues


@dataclass(slots=True, eq=False)
class _Client:
    """``in_flight`` is the number of the awaited operation. ``remaining`` counts unsent writes."""

    rng: Random
    node: SimNode
    remaining: int = 0
    is_thinking: bool = False
    in_flight: int | None = None
    contexts: dict[Key, SavedContext] = field(default_factory=dict)
    etags: dict[Key, str] = field(default_factory=dict)


class Workload:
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
        """True if all writes that are due have been sent, and no client awaits a response."""
        return all(client.remaining == 0 and client.in_flight is None for client in self._clients)

    def start(self) -> None:
        scheduler = self._cluster.scheduler
        for client in self._clients:
            background = min(BACKGROUND_WRITES, self._writes_each)
            for _ in range(background):
                scheduler.at(client.rng.randrange(SECOND, WORKLOAD_US), partial(self._add_writes, client, 1))
            for i, burst in enumerate(self._bursts):
                # Adding ``i`` distributes the remainder, so that the shares add up exactly.
                share = (self._writes_each - background + i) // len(self._bursts)
                scheduler.at(burst.start_us, partial(self._add_writes, client, share))

    def _add_writes(self, client: _Client, writes: int) -> None:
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
        up = [node for node in self._cluster.nodes if node.takes_clients]
        if not up:
            self._think(client)
            return
        if not client.node.takes_clients or rng.random() < self._profile.moves:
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
            observed = frozenset(content_of(value) for value in view.values)
            before = client.contexts.get(key)
            if before is None or client.rng.random() >= self._profile.contexts:
                client.contexts[key] = SavedContext(view.context, observed)
            else:
                client.contexts[key] = SavedContext(
                    view.context.join(before.context), observed | before.observed
                )

    def _write(self, client: _Client, key: Key) -> None:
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
        rng = client.rng
        saved = None
        if kind_of(key) is Kind.MV and rng.random() < self._profile.contexts:
            saved = client.contexts.get(key)
        value = None if rng.random() < self._profile.deletes else self._make_value(rng, kind_of(key))
        if saved is None:
            return Write(key, value, None, condition), frozenset()
        return Write(key, value, saved.context, condition), saved.observed

    def _send(self, client: _Client, writes: list[tuple[Write, ObservedValues]]) -> list[ClientWrite]:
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
        """Return a random value. Most are unique, and a few are large, typed or have a TTL.

        ``mv`` values get only short TTLs. A node whose clock is far ahead reports any value with a TTL as
        expired, and a client that reads the key there may then overwrite the value unseen. With a long TTL,
        the checkers would report that as a lost update.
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
            # A quarter of the ``kv`` TTLs are stretched to at most two minutes.
            if kind is Kind.KV and ttl_ms % 4 == 0:
                ttl_ms *= 24
            expires_ms = EPOCH_MS + self._cluster.scheduler.now_us // MS + ttl_ms
            # Overwriting an integer with a TTL makes the row a counter, and counters have their own clients.
            body += b"t"
        return Value(body, content_type, expires_ms)

    def _finish(self, client: _Client, operation: ClientWrite) -> None:
        written = operation.written
        if written is not None:
            client.etags[operation.key] = written.etag
            if written.context is not None:
                own = () if operation.value is None else (content_of(operation.value),)
                client.contexts[operation.key] = SavedContext(written.context, operation.observed.union(own))
        elif operation.returned_context is not None:
            client.contexts[operation.key] = SavedContext(operation.returned_context, operation.observed)
        self._stop_waiting(client, operation)

    def _stop_waiting(self, client: _Client, operation: ClientWrite) -> None:
        if client.in_flight == operation.number:
            client.in_flight = None
            self._think(client)


def make_keys(count: int) -> list[Key]:
    return [make_key(Kind.KV if i % 2 else Kind.MV, b"k%d" % i) for i in range(count)]
