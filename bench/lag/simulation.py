"""Runs a load on a simulated cluster, and measures these figures.

* ``lag_ms``: the longest time from a write's acknowledgment, or from a heal, until every node has stored it.
* ``kB``: what all nodes sent.
* ``latency_ms`` and ``unconfirmed``: the slowest majority write, and the number of those that timed out.
* ``stop_ms`` and ``lost``: the duration of a clean stop, and the acknowledged keys that no peer got.
* ``check_ms``: the time from a heal until a convergence check passes, or ``WAIT_MS_MAX`` if none does.

Disks become slow only after the cluster has run for a while, so the nodes have to adapt.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import cycle, product

from bench.lag.combinations import CLUSTERS, DISKS, LINKS, LOADS, Link, Load
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, make_key
from kvgossip.replica.interface.results import LeaveResult, WriteOutcomes, Written
from kvgossip.replica.interface.status import ConvergenceReport, WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.writes.operations import Write
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.network import WanLink
from tests.simulation.world.node import SimNode

Figures = dict[str, int]

STEP_MS = 20
"""The resolution of the lag."""
WAIT_MS_MAX = 30_000
"""How long to wait for replication after the last write."""
MAJORITY_WAIT_MS = 5_000
CHECK_RETRY_MS = 200
"""As in ``kvgossip check --wait``."""
SEND_QUEUE_BYTES = 8 << 20
REROUTED_ROUND_TRIP_MS = 700
LAN_BITS_PER_S = 1_000_000_000
PARTITION_COUNT = 6
MANY_PARTITIONS_COUNT = 40
"""For three nodes with fast disks, which are cheap to simulate. Every seed then meets even a rare stall."""
PARTITION_PAUSE_MS = 3_000
"""Heals are 6 s or more apart, so a node still remembers whose exchanges it refused in the previous one."""


class Simulation:
    """A cluster that has formed and replicated a few writes. It can run one load."""

    def __init__(self, cluster: str, link: str, seed: int) -> None:
        self._harness = harness = Harness(
            len(CLUSTERS[cluster]), seed, zones=CLUSTERS[cluster], warmup_ms=2_000
        )
        self._writer, *self._peers = self._nodes = harness.nodes
        self._keys: list[Key] = []
        self._acknowledged_keys: list[Key] = []
        self._open_request_count = 0
        self._unreplicated: deque[tuple[Dot, int]] = deque()
        """Acknowledged writes that some node lacks, and since when in microseconds."""
        self._lag_ms = 0
        self._sent_bytes = 0
        self._disable_recording()
        if shape := LINKS[link]:
            self._set_link(shape)
        self._bits_per_s = shape.bits_per_s if shape else LAN_BITS_PER_S
        for node in self._nodes:
            harness.write(node, "warm" + node.name)
        harness.run(1_000)
        harness.network.on_frame = self._count_frame

    def measure(self, disk: str, load: str) -> Figures:
        if slow := DISKS[disk]:
            for node in self._nodes[slow.nodes]:
                node.disk.sync_us = (slow.sync_ms * 900, slow.sync_ms * 1_100)
        partition_count = PARTITION_COUNT if slow or len(self._nodes) > 3 else MANY_PARTITIONS_COUNT
        scenarios: dict[str, Callable[[Load], Figures]] = {
            "heals": partial(self._run_heals, partition_count),
            "majority": self._run_majority_writes,
            "overtake": self._run_beside_import,
            "stop": self._run_stop,
            "busy-heal": self._run_busy_heal,
            "reroute": self._run_on_longer_route,
        }
        figures = scenarios.get(load, self._run_writes)(LOADS[load])
        self._run(300)  # to count the last acknowledgments and duplicates
        return figures | {"kB": self._sent_bytes // 1_000}

    # -- scenarios

    def _run_writes(self, load: Load) -> Figures:
        for _ in range(load.request_count):
            self._write(self._writer, load, self._track)
        return {"lag_ms": self._wait_for_replication()}

    def _run_on_longer_route(self, load: Load) -> Figures:
        self._set_link(Link(REROUTED_ROUND_TRIP_MS, self._bits_per_s))
        return self._run_writes(load)

    def _run_heals(self, partition_count: int, load: Load) -> Figures:
        """Partition the cluster repeatedly, and write on both sides."""
        for partition in range(partition_count):
            self._run(PARTITION_PAUSE_MS if partition else 0)
            self._write_in_partition(load)
            self._wait_for_replication()
        return {"lag_ms": self._lag_ms}

    def _run_busy_heal(self, load: Load) -> Figures:
        """Keep writing after a heal until a check passes. Rows, not clocks, show whether it was right."""
        self._write_in_partition(load)
        harness, figures = self._harness, {}
        healed_us = harness.scheduler.now_us

        def check() -> None:
            if self._elapsed_ms(healed_us) < WAIT_MS_MAX:
                harness.cluster.requests.check(self._writer, partial(judge, list(self._acknowledged_keys)))

        def judge(earlier_keys: list[Key], report: ConvergenceReport) -> None:
            if not report.converged:
                harness.scheduler.after(CHECK_RETRY_MS * MS, check)
                return
            for node, key in product(self._nodes, earlier_keys):
                assert harness.has_key(node, key), f"a check passed too early: {node.name} lacks {key!r}"
            figures["check_ms"] = self._elapsed_ms(healed_us)

        check()
        writers = cycle((self._writer, self._peers[-1]))
        while not figures and self._elapsed_ms(healed_us) < WAIT_MS_MAX:
            self._write(next(writers), load, self._track)
        check_ms = figures.get("check_ms", WAIT_MS_MAX)  # a check that passes after the writes does not count
        return {"lag_ms": self._wait_for_replication(), "check_ms": check_ms}

    def _run_majority_writes(self, load: Load) -> Figures:
        latencies_ms: list[int] = []
        confirmations: list[bool] = []

        def wait_for_majority(sent_us: int, dots: list[Dot]) -> None:
            self._track(dots)
            self._open_request_count += 1
            goal = AckGoal(Quorum.MAJORITY, first_counter=dots[0].counter)
            requests = self._harness.cluster.requests
            requests.find_copies(self._writer, dots[-1], goal, MAJORITY_WAIT_MS, partial(record, sent_us))

        def record(sent_us: int, report: WriteAckReport) -> None:
            self._open_request_count -= 1
            latencies_ms.append(self._elapsed_ms(sent_us))
            confirmations.append(report.is_goal_reached)

        for _ in range(load.request_count):
            self._write(self._writer, load, partial(wait_for_majority, self._harness.scheduler.now_us))
        return {
            "lag_ms": self._wait_for_replication(),
            "latency_ms": max(latencies_ms, default=WAIT_MS_MAX),
            "unconfirmed": load.request_count - sum(confirmations),
        }

    def _run_beside_import(self, load: Load) -> Figures:
        """Measure the lag of the writes that follow an import, and the traffic of both."""
        imported: list[Dot] = []
        self._write(self._writer, LOADS["import"], imported.extend)
        self._wait(lambda: bool(imported))
        self._run(load.interval_ms)
        figures = self._run_writes(load)
        self._track(imported)
        self._wait_for_replication()
        return figures

    def _run_stop(self, load: Load) -> Figures:
        """Stop the writer as soon as it has acknowledged an import."""
        harness, figures = self._harness, {}

        def stop(_: list[Dot]) -> None:
            on_left = partial(exit_process, harness.scheduler.now_us)
            harness.cluster.requests.leave(self._writer, on_left, will_return=True)

        def exit_process(began_us: int, _: LeaveResult) -> None:
            figures["stop_ms"] = self._elapsed_ms(began_us)
            harness.cluster.crash(self._writer, is_power_loss=False)
            # Frames on the wire still arrive, but those in the send queue do not.
            harness.scheduler.after(50 * MS, partial(harness.partition, [self._writer], self._peers))

        self._write(self._writer, load, stop)
        has_stopped = self._wait(lambda: not self._writer.is_up)
        assert has_stopped, "the writer did not stop"
        self._run(2_000)  # for the peers to commit what they have received
        lost_count = sum(not any(harness.has_key(peer, key) for peer in self._peers) for key in self._keys)
        return figures | {"lost": lost_count}

    # -- writing and waiting

    def _write(self, node: SimNode, load: Load, on_acknowledged: Callable[[list[Dot]], None]) -> None:
        """Send one request, and run until the next is due."""
        harness = self._harness
        first = 0 if load.is_one_key else len(self._keys)
        keys = [make_key(Kind.KV, b"k/%d" % (first + index)) for index in range(load.keys_per_request)]
        writes = [Write(key, Value(harness.rng.randbytes(load.value_bytes))) for key in keys]

        def finish(outcomes: WriteOutcomes) -> None:
            dots = [outcome.dot for outcome in outcomes.per_change if isinstance(outcome, Written)]
            assert len(dots) == len(writes), "a write was rejected"
            self._acknowledged_keys += keys
            self._open_request_count -= 1
            harness.scheduler.after(0, partial(on_acknowledged, dots))

        self._keys += keys
        self._open_request_count += 1
        harness.cluster.requests._request(node, lambda replica, now: replica.write(writes, now), finish)
        self._run(load.interval_ms)

    def _write_in_partition(self, load: Load) -> None:
        """Partition the cluster, write on both sides, and heal it. The lag counts from the heal."""
        half = len(self._nodes) // 2
        sides = self._nodes[:half], self._nodes[half:]
        heal = self._harness.partition(*sides)
        for request in range(load.request_count):
            self._write(self._peers[-1] if request % 2 else self._writer, load, self._track)
        heal()
        # The real transport redials. This network would wait for the next frame, such as a random probe.
        for pair in product(*sides):
            if not self._harness.cluster._connections.is_open(*pair):
                self._harness.cluster.connect(*pair)
        self._unreplicated = deque((dot, self._harness.scheduler.now_us) for dot, _ in self._unreplicated)

    def _track(self, dots: list[Dot]) -> None:
        self._unreplicated.extend((dot, self._harness.scheduler.now_us) for dot in dots)

    def _wait_for_replication(self) -> int:
        """Return the longest lag so far, which is at least ``WAIT_MS_MAX`` if a write does not arrive."""
        if not self._wait(lambda: not self._unreplicated and not self._open_request_count):
            self._lag_ms = max(self._lag_ms, WAIT_MS_MAX)
        return self._lag_ms

    def _wait(self, is_done: Callable[[], bool]) -> bool:
        for _ in range(WAIT_MS_MAX // STEP_MS):
            if is_done():
                break
            self._run(STEP_MS)
        return is_done()

    def _run(self, duration_ms: int) -> None:
        for _ in range(duration_ms // STEP_MS):
            self._harness.run(STEP_MS)
            while self._unreplicated and self._is_replicated(self._unreplicated[0][0]):
                _, since_us = self._unreplicated.popleft()
                self._lag_ms = max(self._lag_ms, self._elapsed_ms(since_us))

    def _is_replicated(self, dot: Dot) -> bool:
        return all(node.running.group_commit.committed_clock.covers(dot) for node in self._nodes)

    def _elapsed_ms(self, since_us: int) -> int:
        return (self._harness.scheduler.now_us - since_us) // MS

    def _set_link(self, shape: Link) -> None:
        network = self._harness.network
        delay_us, bytes_per_s = shape.round_trip_ms * MS // 2, shape.bits_per_s // 8
        queue_us = SEND_QUEUE_BYTES * SECOND // bytes_per_s
        network.wan_link = WanLink(delay_us, bytes_per_s, queue_us, has_send_queue=True)
        network.zones.update({node.address: node.zone or node.name for node in self._nodes})

    def _count_frame(self, source: Address, target: Address, data: bytes, arrival_us: int | None) -> None:
        if arrival_us is not None:
            self._sent_bytes += len(data)

    def _disable_recording(self) -> None:
        """Skip the checkers, and the trace, the disk oracle and the reads of changed keys that they need."""
        cluster = self._harness.cluster
        cluster.checkers.clear()
        for owner, method in (
            (cluster.trace, "record"),
            (cluster.oracle, "apply"),
            (cluster, "_handle_visible"),
        ):
            setattr(owner, method, lambda *_: None)
