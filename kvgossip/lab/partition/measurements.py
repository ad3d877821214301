"""The plan of one run, and what was measured in it, on real nodes or in the simulator.

A heal has three phases, which are derived from samples of all nodes (``HealSample``):

1. *Reconnecting* ends when the first frame crosses the former partition.
2. The second phase ends when the first difference arrives. It is the *wait for anti-entropy*
   if that delivers it, and otherwise the *wait for the first write* (``gossip_wait_s``). The wait for
   anti-entropy is called ``search_s``, but includes the time until an exchange starts, which can be far
   longer than the descent of the Merkle tree.
3. *Transferring* ends when the nodes have converged. Other pairs of nodes may still reconnect and search
   during it.

The first two phases end at the last sample that does not show their end yet, so a phase that is shorter than
the interval between two samples may be reported as zero.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from random import Random
from typing import NamedTuple

from kvgossip.lab.partition.load import HostLoad, RequestStats
from kvgossip.lab.partition.metrics import (
    SAMPLES_MIN,
    WAITS,
)
from kvgossip.lab.partition.node_client import Received, total_of
from kvgossip.lab.partition.replication import Replication
from kvgossip.lab.partition.sides import Sides
from kvgossip.lab.partition.verification import Conflicts, Verification
from kvgossip.lab.partition.workload import SurvivingWrite, Workload, json_record
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock

HEAL_READS_S_MIN = 0.2
"""Reads count as part of the heal for at least this long, because a very fast heal may overlap none."""
RECORDED_KEYS_PER_S_MIN = 100
"""A low estimate of how fast keys are changed and their history is read, for the retention period."""


@dataclass(frozen=True, slots=True)
class ExperimentPlan:
    """The parameters of one run. ``difference_count`` keys are changed during the partition."""

    key_count: int
    difference_count: int
    partition_s: float
    """The minimum duration of the partition. It lasts longer if the writes need more time."""
    convergence_timeout_s: float = 300.0
    make_value: Callable[[Random], bytes] = json_record
    reports_conflicts: bool = False
    """Whether to switch history on after the load, and read from it which writes lost."""
    times_replication: bool = False
    """Whether to measure ``RunMeasurements.replication`` first."""
    write_rate_hz: int | None = None
    """The rate from which ``difference_count`` was derived, if it was."""
    timed_writes_min: int = SAMPLES_MIN["p50"]
    partition_count: int = 1
    pause_s: float = 0.0
    """The minimum time from convergence to the next partition, which includes the verification."""

    @property
    def timed_write_count(self) -> int:
        """The ordinary writes to time: a tenth of the keys, but no more than a p99 needs."""
        return min(SAMPLES_MIN["p99"], max(self.timed_writes_min, self.key_count // 10))

    @property
    def history_keep_s(self) -> int:
        """A retention period that outlasts the partition, the heal and the reading of the conflicts."""
        return round(
            self.partition_s + self.convergence_timeout_s + self.difference_count / RECORDED_KEYS_PER_S_MIN
        )


class HealSample(NamedTuple):
    """What all nodes had received by ``at_s`` seconds after the heal."""

    at_s: float
    received: Received
    is_reconnected: bool = False
    """Whether a frame had crossed the former partition (``has_crossed``)."""
    new_by_node: Sequence[int] = ()
    """The new entries in ``received``, for each node."""
    exchange_message_count: int | None = None
    """The anti-entropy messages that all nodes had sent since they started."""

    @property
    def difference_count(self) -> int:
        """The entries that had arrived for the first time, whether they were new or superseded."""
        return sum(total_of(self.received, unit) or 0 for unit in ("entries", "superseded"))


@dataclass(slots=True)
class RunMeasurements:
    """The results of one partition and its heal. The first of a run also holds the ``later`` ones.

    Times named ``*_at_s`` are monotonic; durations start at the heal.
    """

    workload: Workload
    sides: Sides
    names: list[str] = field(default_factory=list)
    zones: list[str | None] = field(default_factory=list)
    tunings: list[Mapping[str, object] | None] = field(default_factory=list)
    releases: list[str] = field(default_factory=list)
    replication: Replication = field(default_factory=Replication)
    partitioned_at_s: float = 0.0
    healed_at_s: float = 0.0
    converged_s: float = 0.0
    members_alive_s: float = 0.0
    """The time until every node saw all the others as alive again."""
    sent: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The messages from the heal to convergence, keyed by kind and unit (``bytes``, ``messages``)."""
    traffic: list[tuple[float, int]] = field(default_factory=list)
    """Monotonic times from the partition to convergence, and the bytes that all nodes had sent by then."""
    frame_bytes: int = 0
    """What the connections sent in that time, after compression.

    ``sent`` counts a message when it is queued, so it omits those that were waiting at the heal, and includes
    those that never left.
    """
    saved_bytes: int = 0
    """What compression saved in ``frame_bytes``."""
    link_bytes: int | None = None
    """The bytes that crossed the emulated link in that time, if there is a link."""
    lost_segment_count: int = 0
    host_load: HostLoad = field(default_factory=HostLoad)
    """How busy this host was from the heal to convergence."""
    missing: list[tuple[float, float]] = field(default_factory=list)
    """Seconds since the heal, and the share of the differences that had not been replicated by then."""
    samples: list[HealSample] = field(default_factory=list)
    """The readings of the nodes' counters, from the heal to convergence."""
    reads: RequestStats = field(default_factory=RequestStats)
    writes: RequestStats = field(default_factory=RequestStats)
    verification: Verification = field(default_factory=Verification)
    conflicts: Conflicts | None = None
    lacked: list[list[SurvivingWrite]] = field(default_factory=list)
    """The writes that each node lacked at the heal."""
    acknowledged_at_s: dict[Dot, float] = field(default_factory=dict)
    """When each write during the partition was acknowledged."""
    seed: int = 1
    later: list[RunMeasurements] = field(default_factory=list)

    @property
    def heals(self) -> list[RunMeasurements]:
        """This heal and the later ones. Only the last can be incorrect, because that ends the run."""
        return [self, *self.later]

    def find_lacked_writes(self) -> None:
        """Set ``lacked`` to the surviving writes of each node's other sides."""
        writes, sides = self.workload.surviving_writes(), self.sides
        by_side = [[each for each in writes if each.side != side] for side in range(len(sides.groups))]
        self.lacked = [by_side[sides.side_of[node]] for node in sorted(sides.side_of)]

    def discount_arrived_writes(self, clocks: Sequence[NodeClock]) -> None:
        """Remove from ``lacked`` what has crossed a one-way partition, according to each node's clock."""
        self.lacked = [
            [write for write in writes if not clock.covers(write.dot)]
            for writes, clock in zip(self.lacked, clocks, strict=True)
        ]

    def estimate_missing(self) -> None:
        """Set ``missing`` from the estimates for all nodes."""
        by_node = [self.lacked_after_heal(node) for node in range(len(self.lacked))]
        total = self.missing_entry_count
        self.missing = [
            (sample.at_s, sum(counts) / total) for sample, *counts in zip(self.samples, *by_node, strict=True)
        ]

    def lacked_after_heal(self, node: int) -> list[float]:
        """Estimate the writes that a node lacked at each sample, from its count of new entries."""
        counts = [sample.new_by_node[node] for sample in self.samples]
        # What arrived before the reconnection came from other clients on the same side.
        reconnect_s = self.reconnect_s
        unrelated = max(sample.new_by_node[node] for sample in self.samples if sample.at_s <= reconnect_s)
        total = counts[-1] - unrelated
        shares = [min(1.0, (counts[-1] - count) / total) if total > 0 else 1.0 for count in counts[:-1]]
        return [len(self.lacked[node]) * share for share in (*shares, 0.0)]

    @property
    def is_correct(self) -> bool:
        return not (self.verification.wrong_count or (self.conflicts and self.conflicts.wrong_count))

    @property
    def received(self) -> Received:
        """What the nodes received from the heal to convergence."""
        return self.samples[-1].received

    @property
    def reconnect_s(self) -> float:
        return self._phase_ends()[0].at_s

    @property
    def phases_s(self) -> dict[str, float]:
        """The duration of every phase by its metric's name. All but one of the ``WAITS`` are zero."""
        reconnected, found = self._phase_ends()
        following = next((sample for sample in self.samples if sample.at_s > found.at_s), found)
        arrived = following.received - found.received
        # Rumors that arrive together with the entries of anti-entropy are passing those on.
        is_search = arrived["anti-entropy", "entries"] + arrived["anti-entropy", "superseded"] > 0
        wait = "search_s" if is_search else "gossip_wait_s"
        return {
            "reconnect_s": self.reconnect_s,
            **dict.fromkeys(WAITS, 0.0),
            wait: found.at_s - reconnected.at_s,
            "transfer_s": self.transfer_s,
        }

    @property
    def transfer_s(self) -> float:
        return self.converged_s - self._phase_ends()[1].at_s

    @property
    def stall_s(self) -> float:
        """The longest time during the transfer in which no node received a missing write."""
        start_s = self._phase_ends()[1].at_s
        return _longest_constant_s(
            [(each.at_s, each.difference_count) for each in self.samples if each.at_s >= start_s]
        )

    @property
    def anti_entropy_silence_s(self) -> float:
        """The longest time during the second phase in which no node sent an anti-entropy message."""
        start, end = self._phase_ends()
        return _longest_constant_s(
            [
                (each.at_s, each.exchange_message_count)
                for each in self.samples
                if start.at_s <= each.at_s <= end.at_s and each.exchange_message_count is not None
            ]
        )

    @property
    def message_bytes(self) -> int:
        """The size of all messages in ``sent``, before compression and encryption."""
        return total_of(self.sent, "bytes") or 0

    @property
    def heal_read_latencies_ms(self) -> list[float]:
        """The latencies of the reads that began between the heal and convergence."""
        span_s = max(self.converged_s, HEAL_READS_S_MIN)
        timed = zip(self.reads.started_at_s, self.reads.latencies_ms, strict=True)
        return [latency_ms for at_s, latency_ms in timed if 0 <= at_s - self.healed_at_s <= span_s]

    @property
    def missing_bytes(self) -> int:
        """The size of the entries that the nodes lacked, counted once for each node that lacked them."""
        return sum(write.size for writes in self.lacked for write in writes)

    @property
    def differing_bytes(self) -> int:
        """The size of the entries that any node lacked, counted once."""
        return sum({write.dot: write.size for writes in self.lacked for write in writes}.values())

    @property
    def missing_entry_count(self) -> int:
        """The entries that the nodes lacked, counted once for each node that lacked them."""
        return sum(map(len, self.lacked))

    @property
    def errors(self) -> Counter[str]:
        return self.reads.errors + self.writes.errors

    def describe_sides(self) -> str:
        return " | ".join(" ".join(self.names[node] for node in side) for side in self.sides.groups)

    def _phase_ends(self) -> tuple[HealSample, HealSample]:
        """Return the samples at which the first two phases end."""
        # Nodes that have converged were connected, if only through a node that was not sampled.
        earlier = self.samples[:-1] or self.samples
        start = max(0, sum(not sample.is_reconnected for sample in earlier) - 1)
        # What arrived before the reconnection came from other clients on the same side.
        reconnected = earlier[start]
        searching = [
            each for each in earlier[start:] if each.difference_count == reconnected.difference_count
        ]
        return reconnected, searching[-1]


def has_crossed(heard_ms_ago: Sequence[Mapping[int, int | None]], sides: Sides, at_s: float) -> bool:
    """Return whether a message has taken a blocked direction in the ``at_s`` seconds since the heal.

    ``heard_ms_ago[a][b]`` is that field of node ``b`` in the member list of node ``a``. Both are indexes.
    """
    return any(
        ms_ago is not None and ms_ago < at_s * 1_000 and sides.drops(source=peer, target=node)
        for node, peers in enumerate(heard_ms_ago)
        for peer, ms_ago in peers.items()
    )


def _longest_constant_s(readings: Sequence[tuple[float, int]]) -> float:
    """Return the longest time for which a counter stood still. Each reading is a time and a count."""
    spans = ([at_s for at_s, _ in equal] for _, equal in groupby(readings, key=lambda each: each[1]))
    return max((times_s[-1] - times_s[0] for times_s in spans), default=0.0)
