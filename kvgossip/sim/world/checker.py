"""The base of all checkers: what they are notified of, and how they report a violation.

Safety is checked at every event that could break it, so a violation is found where it happens. Liveness is
checked once, at the end, when all faults are healed and the cluster has had time. A checker knows the history
(what clients saw), the ledger (what disks hold) and its notifications. It never asks a replica.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.node.history.reader import Version
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.status import WriteAckReport
from kvgossip.node.watches.cursor import WatchTarget
from kvgossip.sim.world.causality import Causality
from kvgossip.sim.world.disk_oracle import DiskOracle, DurableBatch
from kvgossip.sim.world.frames import FrameContents
from kvgossip.sim.world.history import ClientWrite, History
from kvgossip.sim.world.registers import Register
from kvgossip.wire.messages import DeliveryConfirmation

_PADDING = re.compile(r"\.{3,}")
"""The dots that fill up large values of the workload: reports leave them out."""


class Violation(Exception):
    """A promise was broken. ``promise`` is the name of the checker."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(invariant, detail)
        self.invariant = invariant
        self.detail = _PADDING.sub("..", detail)

    def __str__(self) -> str:
        return f"{self.invariant}: {self.detail}"


@dataclass(frozen=True, slots=True)
class NodeState:
    """What a node answers at the end: its root, its clock, its ids, and every entry that a read shows."""

    node: str
    root: str
    clock: NodeClock
    rows: dict[Key, Register]
    replica: ReplicaId
    writer: ReplicaId
    """The id under which it issues dots."""


@dataclass(frozen=True, slots=True)
class ClockSample:
    """How wrong the wall clock of a node is, and what the node makes of it."""

    node: str
    offset_ms: int
    """How far the clock is ahead of simulated time."""
    corrected_offset_ms: int
    """How far the time that the node uses, its corrected clock, is ahead of simulated time."""
    correction_ms: int
    """The correction that the node reports."""
    live_count: int
    """How many other nodes it holds alive."""


class WatchedEntry(NamedTuple):
    """What a client that follows changes holds of a key."""

    entry: Register
    live: Value | tuple[Sibling, ...] | None
    """What of it was live when it was shown."""


class SessionRead(NamedTuple):
    """A read by a client with a session, and what the client knew before."""

    client: str
    key: Key
    entry: Register | None
    before: Register | None
    """What it was shown when it read the key last."""
    last_write: ClientWrite | None
    """Its last acknowledged write of the key."""
    gc_horizon: GcHorizon | None
    """The one in effect at the node: what it has seen may have been deleted and forgotten."""

    def may_be_collected(self, dots: Iterable[Dot]) -> bool:
        return self.gc_horizon is not None and self.gc_horizon.seen.covers_all(dots)


def dots_without_ttl(entry: Register | None) -> set[Dot]:
    """The writes of an entry that have a value, without those that expire: clocks differ about when."""
    if entry is None:
        return set()
    versions = (entry,) if isinstance(entry, LwwRegister) else entry.siblings
    return {version.dot for version in versions if version.value is not None and not version.value.expires_ms}


@dataclass(frozen=True, slots=True)
class BootstrapState:
    """What a node reports about its copy of the data. The fields are properties of ``Replica``."""

    cluster_id: bytes
    has_joined_data: bool
    is_incomplete: bool


class Checker:
    """Checks nothing itself: each checker overrides the notifications that its promise needs."""

    def __init__(self, history: History, ledger: DiskOracle) -> None:
        self._history = history
        self._oracle = ledger
        self._causality = Causality(history, ledger)

    def on_durable(self, durable: DurableBatch) -> None:
        """A batch became durable; the ledger shows it already."""

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        """A node sends a frame to another node."""

    def on_forwarding_suppressed(
        self, node: str, origin: str, note: DeliveryConfirmation, live: set[str]
    ) -> None:
        """A node does not pass on some writes of ``origin``, which has sent it ``note``.

        ``live``: the nodes that it knows to be alive.
        """

    def on_steady_write(self, node: str, value: Value) -> None:
        """A client is about to write this unique value, in a cluster that has long been free of faults."""

    def on_read(self, node: str, key: Key, entry: Register | None) -> None:
        """A node showed an entry to a client."""

    def on_acked(self, operation: ClientWrite) -> None:
        """A write was acknowledged; the history shows it already."""

    def on_rejected(self, operation: ClientWrite) -> None:
        """A write was refused; the history shows it already."""

    def on_started(self, node: str) -> None:
        """A node starts, whatever its disk holds."""

    def on_serving(self, node: str, known: set[str]) -> None:
        """A node that had to wait may serve from now on. ``known``: its seeds, and the members it knows."""

    def on_bootstrap_state(self, node: str, state: BootstrapState) -> None:
        """A node has started, changed its cluster, or become complete or incomplete."""

    def on_leaving(self, node: str) -> None:
        """A node begins to leave in order."""

    def on_left(self, node: str, unreplicated_count: int, members: set[str]) -> None:
        """A node has left, and reports this many writes as unreplicated.

        ``members``: those that it knows, and that have not left as far as it knows.
        """

    def on_restarted(self, node: str, rows: dict[Key, Register], clock: NodeClock) -> None:
        """A node opened its disk after a crash and found this."""

    def on_disk_replaced(self, node: str) -> None:
        """An operator has put another disk, or an empty one, in the place of this node's."""

    def on_disk_damaged(self, node: str) -> None:
        """The disk of ``node`` has lost rows, maybe all. Its next start knows that."""

    def on_event(self, node: str, event: Event) -> None:
        """A node has logged an event."""

    def on_clocks_sampled(self, samples: list[ClockSample]) -> None:
        """The clocks of all running nodes: called regularly, and when a node has logged a clock event."""

    def on_watch_event(self, watcher: str, key: Key, before: Register | None, entry: Register) -> None:
        """A client that follows changes was shown ``entry``. It held ``before`` until then."""

    def on_watch_caught_up(
        self, watcher: str, received: dict[Key, Register], rows: dict[Key, Register]
    ) -> None:
        """A client that follows keys was shown everything, and holds ``held``. Its node has ``rows``."""

    def on_session_read(self, read: SessionRead) -> None:
        """A client with a session has read a key."""

    def on_history(self, node: str, key: Key, versions: Sequence[Version], *, is_final: bool) -> None:
        """A client has read the history of a key. ``is_final``: the cluster has converged."""

    def on_copies(self, copies: WriteAckReport, holders: dict[ReplicaId, list[str]]) -> None:
        """A node has told a client who has its write. ``holders``: the nodes of each one that says yes.

        Several have one id while one of them is a copy, and has not noticed it.
        """

    def on_watch_finished(
        self,
        watcher: str,
        target: WatchTarget,
        received: dict[Key, WatchedEntry],
        states: list[NodeState],
        wall_ms: int,
    ) -> None:
        """What a client that follows ``target`` holds at the end, and what the nodes hold.

        ``wall_ms``: the time by which its node goes.
        """

    def on_settled(self, states: list[NodeState]) -> None:
        """What the nodes hold at the end, when all is healed, no client writes, and time has passed."""

    def fail(self, detail: str) -> Violation:
        """The violation to raise."""
        return Violation(type(self).__name__, detail)
