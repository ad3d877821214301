"""Builds scripted histories of client operations and disk contents, to test a single checker."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_clock, encode_entry
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key, Kind, ReplicaId, make_key
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.store.interface import CommitBatch, RowChange
from tests.simulation.checkers.bootstrap import BOOTSTRAP_STARTED
from tests.simulation.world.checker import Checker, NodeState, Violation
from tests.simulation.world.history import ClientWrite, History
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.oracle.disk_view import CLOCK_RECORD, GC_HORIZON_RECORD

KV = make_key(Kind.KV, b"k")
MV = make_key(Kind.MV, b"m")


def dot(node: int, counter: int) -> Dot:
    return Dot(ReplicaId(node), counter)


def kv(write_dot: Dot, timestamp: int, body: bytes | None) -> LwwRegister:
    return LwwRegister(write_dot, Timestamp(timestamp), None if body is None else Value(body))


def mv(seen: Iterable[Dot], *siblings: tuple[Dot, bytes | None]) -> MvRegister:
    """Return a multi-value register in which each sibling's timestamp equals its dot's counter."""
    return MvRegister(
        VersionVector.up_to(seen),
        tuple(
            Sibling(d, Timestamp(d.counter), None if body is None else Value(body)) for d, body in siblings
        ),
    )


def seen(*dots: Dot) -> VersionVector:
    """A context that covers all up to ``dots``."""
    return VersionVector.up_to(dots)


def clock(*dots: Dot) -> NodeClock:
    return NodeClock().with_dots(dots)


class ScriptedHistory:
    """Nodes n1 to n3, whose replica ids are 1 to 3, and one checker."""

    def __init__(self, checker: type[Checker]) -> None:
        self.history = History()
        self.oracle = DiskOracle()
        self.now_us = 0
        self.replicas: dict[int, ReplicaId] = {}
        """Overrides the final replica ID of a node, which is its number by default."""
        for number in (1, 2, 3):
            self.oracle.add_node(f"n{number}")
            self.oracle.record_writer(ReplicaId(number), f"n{number}")
        self.checker = checker(self.history, self.oracle)

    def invoke(
        self,
        node: int,
        key: Key,
        body: bytes | None,
        *,
        context: VersionVector | None = None,
        before: Entry | None = None,
        observed: Iterable[bytes] = (),
    ) -> ClientWrite:
        """Invoke a write. ``observed`` contains the values that the client had read with ``context``."""
        operation = ClientWrite(
            node=f"n{node}",
            key=key,
            value=None if body is None else Value(body),
            context=context,
            before=before,
            invoked_us=self.now_us,
            observed=frozenset((value, "") for value in observed),
        )
        self.history.invoke(operation)
        return operation

    def persist(
        self, node: int, rows: dict[Key, Entry], *dots: Dot, horizon: GcHorizon | None = None
    ) -> None:
        """A batch of ``rows`` becomes durable; from now on the clock covers ``dots`` as well."""
        disk = self.oracle.disks[f"n{node}"]
        batch = CommitBatch()
        for key, entry in rows.items():
            data = encode_entry(entry)
            old = disk.rows.get(key)
            old_digest = None if old is None else entry_digest(0, key, encode_entry(old))
            batch.changes.append(
                RowChange(key, key_hash(0, key), entry_digest(0, key, data), data, old_digest)
            )
        batch.meta[CLOCK_RECORD] = encode_clock(disk.clock.with_dots(dots))
        if horizon is not None:
            batch.meta[GC_HORIZON_RECORD] = horizon.encode()
        self.checker.on_durable(self.oracle.apply(f"n{node}", batch))

    def ack(
        self, operation: ClientWrite, write_dot: Dot, timestamp: int, context: VersionVector | None = None
    ) -> None:
        written = Written(write_dot, Timestamp(timestamp), "", created=False, context=context)
        disk = self.oracle.disks[operation.node]
        self.history.acknowledge(operation, written, self.now_us)
        disk.acked.add(operation.number)
        self.checker.on_acked(operation)

    def reject(self, operation: ClientWrite, reason: RejectReason) -> None:
        self.history.reject(operation, Rejected(reason, ""), self.now_us)
        self.checker.on_rejected(operation)

    def write(
        self,
        node: int,
        key: Key,
        body: bytes | None,
        entry: Entry,
        *,
        context: VersionVector | None = None,
        before: Entry | None = None,
        observed: Iterable[bytes] = (),
    ) -> ClientWrite:
        """A write that succeeds. Its dot is the greatest of those in ``entry`` that its node issued."""
        operation = self.invoke(node, key, body, context=context, before=before, observed=observed)
        write_dot = max(d for d in entry.dots() if d.writer == node)
        self.persist(node, {key: entry}, *entry.dots(), write_dot)
        returned = entry.version_vector if isinstance(entry, MvRegister) else None
        timestamp = write_dot.counter if isinstance(entry, MvRegister) else entry.timestamp
        self.ack(operation, write_dot, timestamp, returned)
        return operation

    def settle(self, *nodes: int) -> None:
        """End the run, with the disk contents of the given nodes as their final states."""
        states = []
        for node in nodes:
            disk = self.oracle.disks[f"n{node}"]
            replica = self.replicas.get(node, ReplicaId(node))
            states.append(
                NodeState(f"n{node}", f"{disk.root:032x}", disk.clock, dict(disk.rows), replica, replica)
            )
        self.checker.on_settled(states)

    def restart(self, node: int, rows: dict[Key, Entry] | None = None) -> None:
        """Restart a node. If ``rows`` is given, it finds these instead of what it had."""
        disk = self.oracle.disks[f"n{node}"]
        self.checker.on_restarted(f"n{node}", disk.rows if rows is None else rows, disk.clock)


@contextmanager
def expect_violation(invariant: str, *, unless: bool = False) -> Iterator[None]:
    if unless:
        yield
        return
    with pytest.raises(Violation) as caught:
        yield
    assert caught.value.invariant == invariant


def start_bootstrap(script: ScriptedHistory, node: str) -> None:
    script.checker.on_started(node)
    script.checker.on_event(node, Event(BOOTSTRAP_STARTED, {}))
