"""A simulated node: a complete replica on a simulated disk, and the requests that a benchmark sends it."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from kvgossip.lab.partition.clock import SimulatedLoop
from kvgossip.lab.partition.node_client import NodeStatus
from kvgossip.lab.partition.simulated.network import Network
from kvgossip.lab.partition.workload import Digests, PlannedWrite, TypedKey, digests_of
from kvgossip.lab.sim.driver import Driver
from kvgossip.lab.sim.hosts import EPOCH_MS, draw_commit_delays_us
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import LOGICAL_BITS, Timestamp
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.entry import live_values
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Address, Key, Kind, ReplicaId, StartNumber, format_id, make_key
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import Done, Now, Send
from kvgossip.replica.interface.results import Rejected, Result, Ticket, WriteOutcomes, Written
from kvgossip.replica.replica import NodeProfile, Replica
from kvgossip.replica.writes.operations import Write
from kvgossip.runtime.settings import reported_tuning
from kvgossip.store.interface import CommitBatch, RowChange
from kvgossip.store.memory import MemoryStore
from kvgossip.terminal.exit_code import CommandError

SECRET = ClusterSecret.derive("bench", b"the secret of a simulated cluster")
LOADER = ReplicaId(1)
"""The writer of the loaded keys."""
VITALS = Vitals(cpu_permille=10, memory_bytes=64 << 20, disk_free_bytes=0)
"""The host's load is constant, so a member record changes only with the node's data and write rate."""


class SimulatedNode(Driver):
    """A ``Host`` to the network, and a ``MeasuredNode`` to the benchmark. Its clock is exact."""

    def __init__(self, profile: NodeProfile, loop: SimulatedLoop, network: Network, rng: Random) -> None:
        self.url = profile.name
        self.address = profile.peer
        self.frame_bytes_sent = 0
        self.frame_bytes_saved = 0
        self.cluster: Sequence[SimulatedNode] = (self,)
        self.is_committing = False
        self._loaded_count = 0
        self._tuning = reported_tuning(profile.tuning)
        self._loop = loop
        self._scheduler = loop.scheduler
        self._network = network
        self._responses: dict[Ticket, asyncio.Future[Result]] = {}
        self._watches: dict[bytes, asyncio.Queue[Key]] = {}
        """The keys that have become visible under each watched prefix."""
        self._timer_us: int | None = None
        self._deadline_ms: int | None = None
        self.store = MemoryStore(SECRET.digest_seed)
        self._profile = profile
        self._rng = Random(rng.random())
        self._has_committed = False

    def start(self) -> None:
        """Create the replica. Until then, no other node may know this one's address."""
        self.replica = Replica(
            self._profile,
            store=self.store,
            secret=SECRET,
            rng=Random(self._rng.random()),
            start_number=StartNumber(self._rng.getrandbits(64)),
            now=self._now(),
        )
        self.replica.set_awaited_link_source(partial(self._network.is_awaiting_link, self.address))
        self.perform_effects()

    # -- requests

    async def status(self) -> NodeStatus:
        status = self.replica.status()
        return NodeStatus(
            status.name,
            format_id(status.replica),
            self.address,
            status.root,
            status.clock,
            {
                **status.counters,
                "frame_bytes_sent": self.frame_bytes_sent,
                "frame_bytes_saved": self.frame_bytes_saved,
            },
            status.hot_rumor_count,
            {mechanism: received._asdict() for mechanism, received in status.received.items()},
            self._tuning,
        )

    async def members(self) -> list[dict[str, Any]]:
        return [
            {
                "replica": format_id(each.member.replica),
                "state": each.state,
                "zone": each.member.zone or None,
                "heard_ms_ago": each.heard_ms_ago,
            }
            for each in self.replica.members(self._now())
        ]

    async def read(self, name: TypedKey) -> None:
        self.replica.rows.get(_key_of(name))

    async def read_all(self, names: Sequence[TypedKey]) -> list[Digests]:
        wall_ms = self._now().wall_ms
        entries = (self.replica.rows.get(_key_of(name)) for name in names)
        values = (() if entry is None else live_values(entry, wall_ms) for entry in entries)
        return [digests_of([value.body for value in each]) for each in values]

    async def write(self, operation: PlannedWrite) -> tuple[Dot, Timestamp]:
        (written,) = await self._write([(operation.name, operation.body)])
        return written.dot, written.timestamp

    async def put(self, key: str, body: bytes) -> None:
        await self._write([(TypedKey(Kind.KV, key), body)])

    async def put_all(self, values: Sequence[tuple[TypedKey, bytes]]) -> None:
        """Store new keys on every disk at once. Gossiping them would cost more than the rest of a run."""
        while any(node.is_committing for node in self.cluster):
            await asyncio.sleep(0.001)
        seed, timestamp, changes = SECRET.digest_seed, Timestamp((EPOCH_MS - 1) << LOGICAL_BITS), []
        for name, body in values:
            self._loaded_count += 1
            key = _key_of(name)
            data = encode_entry(LwwRegister(Dot(LOADER, self._loaded_count), timestamp, Value(body)))
            changes.append(
                RowChange(key, key_hash(seed, key), entry_digest(seed, key, data), data, old_digest=None)
            )
        for node in self.cluster:
            batch = CommitBatch(list(changes))
            node.store.prepare(batch)
            node.store.write(batch)
            node.store.publish(batch)

    async def watch(self, prefix: str) -> AsyncGenerator[dict[str, Any]]:
        """Yield a ``put`` event for each change under a prefix that has no keys yet."""
        watched = _key_of(TypedKey(Kind.KV, prefix))
        keys = self._watches[watched] = asyncio.Queue()
        try:
            yield {"event": "present"}
            while True:
                yield {"event": "put", "key": prefix + (await keys.get()).removeprefix(watched).decode()}
        finally:
            del self._watches[watched]

    async def _write(self, values: Sequence[tuple[TypedKey, bytes | None]]) -> list[Written]:
        writes = [Write(_key_of(name), None if body is None else Value(body)) for name, body in values]
        response = self._responses[self.replica.write(writes, self._now())] = self._loop.create_future()
        self.perform_effects()
        result, written = await response, []
        assert isinstance(result, WriteOutcomes)
        for outcome in result.per_change:
            if isinstance(outcome, Rejected):
                raise CommandError(f"{self.url}: {outcome.detail}")
            assert isinstance(outcome, Written)
            written.append(outcome)
        return written

    # -- the replica's other inputs, and its effects

    def receive(self, sender: Address, frame: bytes) -> None:
        self.replica.receive(sender, frame, self._now())
        self.perform_effects()

    def handle_connected(self, peer: Address) -> None:
        self.replica.handle_connected(peer, self._now())
        self.perform_effects()

    def handle_reconnected(self, peer: Address) -> None:
        self.replica.handle_reconnected(peer, self._now())
        self.perform_effects()

    def handle_send_failed(self, peer: Address) -> None:
        self.replica.handle_send_failed(peer, self._now())
        self.perform_effects()

    def is_dial_optional(self, peer: Address) -> bool:
        return self.replica.is_dial_optional(peer)

    def begin_commit(self, batch: CommitBatch) -> None:
        self.is_committing = True
        _, durable_us, reported_us = draw_commit_delays_us(self._rng)
        self._scheduler.after(durable_us, partial(self.store.write, batch))
        self._scheduler.after(reported_us, partial(self._handle_committed, batch))

    def _handle_committed(self, batch: CommitBatch) -> None:
        self.is_committing = False
        self.replica.handle_committed(batch, self._now())
        if not self._has_committed:
            self._has_committed = True
            self._start_periodic_inputs()
        self.perform_effects()
        for prefix, keys in self._watches.items():
            for change in batch.changes:
                if change.key.startswith(prefix):
                    keys.put_nowait(change.key)
                    self._loop.wake()

    def _start_periodic_inputs(self) -> None:
        """Do what the runtime does periodically, in random phases, because hosts start at different times."""

        def report_vitals(now: Now) -> None:
            self.replica.handle_vitals(VITALS, now)

        def repeat(feed: Callable[[Now], None], interval_us: int) -> None:
            self._scheduler.after(interval_us, partial(repeat, feed, interval_us))
            feed(self._now())
            self.perform_effects()

        report_vitals(self._now())
        vitals_us = self._profile.tuning.vitals_interval_ms * MS
        for feed, interval_us in ((report_vitals, vitals_us), (self.replica.ping_if_silent, SECOND)):
            self._scheduler.after(self._rng.randrange(interval_us), partial(repeat, feed, interval_us))

    def _handle_timer(self, due_us: int) -> None:
        if due_us == self._timer_us:  # else an earlier timer has replaced it
            self._timer_us, now = None, self._now()
            if self._deadline_ms is not None and self._deadline_ms <= now.monotonic_ms:
                self.replica.handle_timer(now)
            self.perform_effects()

    def send(self, send: Send) -> None:
        self._network.send(self.address, send)

    def finish(self, done: Done) -> None:
        if not (response := self._responses.pop(done.ticket)).done():
            response.set_result(done.result)
            self._loop.wake()

    def perform_effects(self) -> None:
        super().perform_effects()
        self._deadline_ms = self.replica.next_deadline_ms()
        if self._deadline_ms is not None:
            # Time must pass between two timers, or a replica that is always due would stop the clock.
            due_us = max(self._deadline_ms * MS, self._scheduler.now_us + 1)
            if self._timer_us is None or due_us < self._timer_us:
                self._timer_us = due_us
                self._scheduler.at(due_us, partial(self._handle_timer, due_us))

    def _now(self) -> Now:
        now_ms = self._scheduler.now_us // MS
        return Now(now_ms, EPOCH_MS + now_ms)


def _key_of(name: TypedKey) -> Key:
    return make_key(name.kind, name.key.encode())
