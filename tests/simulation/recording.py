"""Records a run in a compact numeric form, and renders it as an HTML page that replays it.

The recorder receives the checker events and every network frame, and samples node states and partitions every
50 ms. It does not affect the run, so the trace stays the same.

Times are in tenths of a millisecond. ``frames`` is a flat list with five numbers per frame: the time since
the previous frame, the sender, the receiver, the kind (an index into ``kinds``), and the latency, or -1 if
the frame was lost. Nodes and Merkle roots are numbered in order of appearance. Root 0 is the empty store.
"""

import json
from dataclasses import asdict, dataclass, field
from operator import itemgetter
from pathlib import Path

from kvgossip.errors import EncodingError
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.ids import Address, Key
from kvgossip.replica.interface.effects import Event
from kvgossip.wire.codec import decode
from tests.simulation.case import Case, Report
from tests.simulation.run import Simulation
from tests.simulation.world.checker import Checker
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.node import SimNode
from tests.simulation.world.oracle.disk_oracle import DurableBatch
from tests.simulation.world.registers import Register, merge_registers

TICK_US = MS // 10
SAMPLE_US = 50 * MS
DOWN, UP, FROZEN = range(3)
UNKNOWN_KIND = "Strange"
"""The kind of all frames that only a later version understands."""

TEMPLATE = Path(__file__).with_name("watch.html")
_PLACEHOLDER = '<script id="data" type="application/json">null</script>'


@dataclass(slots=True)
class Recording:
    """The recorded events of one run. ``watch.html`` reads these fields by name."""

    seed: int
    duration: int = 0
    healed: int = 0
    """When the last faults ended."""
    settled: int = 0
    """When all nodes had converged after that."""
    broken: str = ""
    """The violation message, or empty if all invariants held."""
    trace: str = ""
    """The hash of all events, which identifies the run."""
    nodes: list[str] = field(default_factory=list)
    kinds: list[str] = field(default_factory=list)
    frames: list[int] = field(default_factory=list)
    states: list[tuple[int, int, int]] = field(default_factory=list)
    """(time, node, state)"""
    roots: list[tuple[int, int, int]] = field(default_factory=list)
    """(time, node, root)"""
    cuts: list[tuple[int, list[int]]] = field(default_factory=list)
    """(time, the links that are blocked from then on, flattened as from, to, from, to, ...)"""
    faults: list[tuple[str, int, int]] = field(default_factory=list)
    """(kind, begin, end)"""
    residue: list[tuple[int, int]] = field(default_factory=list)
    """(time, how many thousandths of all rows of all nodes are out of date)"""
    events: list[tuple[int, int, str]] = field(default_factory=list)
    """(time, node, what it logged)"""

    def as_dict(self) -> dict[str, object]:
        return asdict(self)


def record(seed: int) -> Recording:
    simulation = Simulation(Case(seed))
    recorder = _Recorder(simulation.cluster, seed)
    simulation.cluster.checkers.append(recorder)
    simulation.cluster.network.on_frame = recorder.on_frame
    recorder.sample()
    return recorder.finish(simulation.run(), simulation.healed_us)


def page(recording: Recording) -> str:
    """Embed a recording in the template, so that the page works offline. The output is deterministic."""
    data = json.dumps(recording.as_dict(), separators=(",", ":"))
    data = data.replace("<", "\\u003c")  # so that no string can close the script element
    before, after = TEMPLATE.read_text().split(_PLACEHOLDER)
    return f"{before}{_PLACEHOLDER.replace('null', data)}{after}"


class _Recorder(Checker):
    def __init__(self, cluster: Cluster, seed: int) -> None:
        super().__init__(cluster.history, cluster.oracle)
        self._cluster = cluster
        self._recording = Recording(seed)
        self._index_by_name: dict[str, int] = {}
        self._index_by_address: dict[Address, int] = {}
        self._index_by_kind: dict[str, int] = {}
        self._index_by_root: dict[int, int] = {0: 0}
        self._last_frame = 0
        self._last_states: dict[int, int] = {}
        self._last_roots: dict[int, int] = {}
        self._last_blocked: list[int] = []
        self._last_residue: int | None = None
        self._stale_counts: dict[Key, int] = {}
        """For each key, the number of nodes whose entry differs from the merge of all entries."""
        self._dirty: set[Key] = set()

    # -- notifications

    def on_frame(self, source: Address, target: Address, data: bytes, at_us: int | None) -> None:
        self._register_new_nodes()
        now = self._now()
        kind = self._index_by_kind.setdefault(_kind_of(data), len(self._index_by_kind))
        delay = -1 if at_us is None else at_us // TICK_US - now
        pair = self._index_by_address[source], self._index_by_address[target]
        self._recording.frames += (now - self._last_frame, *pair, kind, delay)
        self._last_frame = now

    def on_durable(self, durable: DurableBatch) -> None:
        self._register_new_nodes()
        self._dirty.update(change.key for change in durable.changes)
        self._dirty.update(removal.key for removal in durable.removals)
        self._record_root(self._cluster.nodes[self._index_by_name[durable.node]])

    def on_disk_replaced(self, node: str) -> None:
        self._dirty.update(self._stale_counts)

    def on_event(self, node: str, event: Event) -> None:
        self._register_new_nodes()
        fields = event.fields
        detail = fields.get("member") or fields.get("reason") or fields.get("peer") or ""
        self._recording.events.append(
            (self._now(), self._index_by_name[node], f"{event.name} {detail}".strip())
        )

    # -- periodic sampling

    def sample(self) -> None:
        """Record the changes since the last sample, and schedule the next one."""
        self._register_new_nodes()
        for number, node in enumerate(self._cluster.nodes):
            state = _state_of(node)
            if self._last_states.get(number, DOWN) != state:
                self._last_states[number] = state
                self._recording.states.append((self._now(), number, state))
            self._record_root(node)
        self._record_partitions()
        if self._dirty:
            self._record_residue()
        self._cluster.scheduler.after(SAMPLE_US, self.sample)

    def _register_new_nodes(self) -> None:
        for node in self._cluster.nodes[len(self._index_by_name) :]:
            self._index_by_name[node.name] = self._index_by_address[node.address] = len(self._index_by_name)
            self._recording.nodes.append(node.name)
            self._dirty.update(self._stale_counts)

    def _record_root(self, node: SimNode) -> None:
        number, root_hash = self._index_by_name[node.name], self._oracle.disks[node.name].root
        root = self._index_by_root.setdefault(root_hash, len(self._index_by_root))
        if self._last_roots.get(number, 0) != root:
            self._last_roots[number] = root
            self._recording.roots.append((self._now(), number, root))

    def _record_partitions(self) -> None:
        links = self._cluster.network.blocked_links()
        blocked = [self._index_by_address[end] for link in links for end in link]
        if blocked != self._last_blocked:
            self._last_blocked = blocked
            self._recording.cuts.append((self._now(), blocked))

    def _record_residue(self) -> None:
        for key in sorted(self._dirty):
            self._stale_counts[key] = self._count_stale(key)
        self._dirty.clear()
        rows = len(self._stale_counts) * len(self._cluster.nodes)
        residue = sum(self._stale_counts.values()) * 1_000 // rows
        if residue != self._last_residue:
            self._last_residue = residue
            self._recording.residue.append((self._now(), residue))

    def _count_stale(self, key: Key) -> int:
        entries = [self._oracle.disks[node.name].rows.get(key) for node in self._cluster.nodes]
        merged: Register | None = None
        for entry in entries:
            if entry is not None:
                merged = merge_registers(merged, entry)
        return sum(entry != merged for entry in entries)

    # -- the end

    def finish(self, report: Report, healed_us: int) -> Recording:
        recording = self._recording
        recording.kinds = list(self._index_by_kind)
        recording.duration = self._now()
        recording.healed = healed_us // TICK_US
        recording.settled = (healed_us + int(report.settled_s * SECOND)) // TICK_US
        recording.trace = report.trace
        recording.broken = "" if report.violation is None else str(report.violation)
        for window in report.windows:
            end_us = min(window.at_us + window.duration_us, healed_us)
            recording.faults.append((window.kind.value, window.at_us // TICK_US, end_us // TICK_US))
        recording.faults.sort(key=itemgetter(1))
        return recording

    def _now(self) -> int:
        return self._cluster.scheduler.now_us // TICK_US


def _state_of(node: SimNode) -> int:
    if not node.is_up:
        return DOWN
    return FROZEN if node.is_frozen else UP


def _kind_of(data: bytes) -> str:
    try:
        return type(decode(data)).__name__
    except EncodingError:
        return UNKNOWN_KIND
