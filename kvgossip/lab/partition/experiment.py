"""One run of the benchmark: time ordinary writes, fill, partition, write on each side, heal, verify.

The steps from the partition on may be repeated on the same nodes and keys.

Time zero is the moment at which healing begins. The nodes have *converged* when their Merkle roots are equal.
Roots may never be equal while other clients are writing, so the nodes also count as converged once the node
clock of each covers every write that existed at time zero. Clients read from all nodes throughout the
partition and the heal. ``measurements`` defines the phases of the heal.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Protocol

from kvgossip.formats.text import pluralize
from kvgossip.lab.partition.clock import now_s
from kvgossip.lab.partition.cluster_setup import HistoryPolicy
from kvgossip.lab.partition.link import EmulatedLink
from kvgossip.lab.partition.load import HostLoadMeter
from kvgossip.lab.partition.measurements import (
    HEAL_READS_S_MIN,
    ExperimentPlan,
    HealSample,
    RunMeasurements,
    has_crossed,
)
from kvgossip.lab.partition.node_client import (
    MeasuredNode,
    NodeStatus,
    received_between,
    statuses_of,
    total_of,
)
from kvgossip.lab.partition.polling import REAL_BACKOFF, Backoff
from kvgossip.lab.partition.replication import measure_replication
from kvgossip.lab.partition.sides import Sides, format_sizes
from kvgossip.lab.partition.tasks import Progress, gather_all, run_shielded
from kvgossip.lab.partition.verification import batches, read_conflicts, verify
from kvgossip.lab.partition.workload import PlannedWrite, Workload
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import format_id
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.concurrency import task_group

READS_HZ = 100.0
WRITES_HZ_MAX = 1_000.0
PAUSE_JITTER = 0.2
"""Pauses vary by this share, so that the partitions cannot keep step with the nodes' periodic timers."""
POLL_S = 0.05
HEAL_POLL_S_PER_NODE = 0.003
"""When the heal begins, the nodes are polled as often as their number allows."""


class Partition(Protocol):
    async def cut(self, sides: Sides) -> None:
        """Start dropping the messages between the sides."""

    async def hold(self) -> None:
        """Do whatever keeps the partition in place. It runs in the background, and may return at once."""

    async def heal(self) -> float:
        """End the partition, and return the monotonic time at which that began."""


@dataclass(frozen=True, slots=True)
class Cluster:
    """The nodes to measure, and how to partition them."""

    nodes: Sequence[MeasuredNode]
    sides: Sides
    partition: Partition
    prefix: str
    link: EmulatedLink | None = None
    history: HistoryPolicy | None = None
    """The version history for ``prefix``, which ``ExperimentPlan.reports_conflicts`` requires.

    The run switches history on. Whoever creates this ``Cluster`` must switch it off afterwards.
    """
    pids: Sequence[int] = ()
    """The process IDs of the nodes, if they are known to run on this host."""
    heal_poll_s: float | None = None
    """How often to poll the nodes during the heal, if that does not depend on their number."""
    backoff: Backoff = REAL_BACKOFF
    has_crossed: Callable[[], bool] | None = None
    """Tells whether a message has crossed since the heal, which saves listing the members of every node."""


async def run_experiment(
    cluster: Cluster, plan: ExperimentPlan, rng: Random, progress: Progress
) -> RunMeasurements:
    """Run the benchmark once. Incorrect keys are reported in the result.

    Raises ``CommandError``, and may then leave the cluster partitioned.
    """
    return await _Experiment(cluster, plan, rng, progress).run()


class _Experiment:
    def __init__(self, cluster: Cluster, plan: ExperimentPlan, rng: Random, progress: Progress) -> None:
        self._cluster = cluster
        self._nodes = cluster.nodes
        self._plan = plan
        self._progress = progress
        self._workload = Workload(cluster.prefix, plan.key_count, rng, plan.make_value)
        self._rng = Random(rng.random())  # separate from the workload: its draws depend on timing
        self._outcome = RunMeasurements(self._workload, cluster.sides)
        self._sides = [[cluster.nodes[index] for index in side] for side in cluster.sides.groups]
        self._replicas: dict[str, int] = {}
        """The index of each node, by its replica ID."""
        self._is_measuring = True
        self._history = cluster.history if plan.reports_conflicts else None
        assert self._history or not plan.reports_conflicts

    async def run(self) -> RunMeasurements:
        plan, first = self._plan, self._outcome
        if self._history is not None:
            await self._history.check_possible(plan.history_keep_s)
        await self._meet_nodes()
        if plan.times_replication:
            await self._time_replication()
        await self._load_keys()
        if self._history is not None:
            self._progress.begin("Switching history on; the times will include its records")
            await run_shielded(self._history.switch_on(plan.history_keep_s))
            await self._wait_for_agreement(self._nodes, "the history policy did not reach every node")
        if self._cluster.link is not None:
            self._cluster.link.start_shaping()
        await self._partition_and_verify()
        while self._outcome.is_correct and len(first.heals) < plan.partition_count:
            pause_s = plan.pause_s * self._rng.uniform(1, 1 + PAUSE_JITTER)
            await asyncio.sleep(max(0.0, self._outcome.converged_s + pause_s - self._since_heal_s()))
            self._workload = self._workload.for_next_partition()
            self._outcome = RunMeasurements(
                self._workload, first.sides, first.names, first.zones, first.tunings, first.releases
            )
            first.later.append(self._outcome)
            await self._partition_and_verify()
        return first

    async def _partition_and_verify(self) -> None:
        plan, partition, outcome = self._plan, self._cluster.partition, self._outcome
        operations = self._workload.draw_operations(
            plan.difference_count, side_count=len(self._sides), must_conflict=plan.reports_conflicts
        )
        self._is_measuring = True
        await self._read_traffic()
        async with task_group() as group:
            group.create_task(outcome.reads.send(self._keys_to_read(), READS_HZ, self._read))
            outcome.partitioned_at_s = now_s()
            await run_shielded(partition.cut(self._cluster.sides))  # no rule may arrive after the cleanup
            holding = group.create_task(partition.hold())
            await self._diverge(operations)
            await self._heal()
            holding.cancel()
            await asyncio.sleep(max(0.0, HEAL_READS_S_MIN - self._since_heal_s()))
            self._is_measuring = False
        if self._history is not None:
            self._progress.begin(f"Reading the conflicts from the history of all {len(self._nodes)} nodes")
            outcome.conflicts = await read_conflicts(
                self._history.nodes, self._cluster.prefix, self._workload
            )
        self._progress.begin(f"Verifying every key on all {len(self._nodes)} nodes")
        outcome.verification = await verify(
            self._nodes, self._workload, lambda count: self._progress.advance(count / plan.key_count)
        )

    async def _meet_nodes(self) -> None:
        statuses = await statuses_of(self._nodes)
        self._replicas = {status.replica: index for index, status in enumerate(statuses)}
        await self._wait_until_all_alive("the nodes did not see each other as alive")
        zone_of = {member["replica"]: member["zone"] for member in await self._nodes[0].members()}
        self._outcome.names = [status.name for status in statuses]
        self._outcome.zones = [zone_of.get(status.replica) for status in statuses]
        self._outcome.tunings = [status.tuning for status in statuses]
        self._outcome.releases = [status.release for status in statuses]

    async def _time_replication(self) -> None:
        self._progress.begin("Timing the replication of ordinary writes")
        plan, link = self._plan, self._cluster.link
        if link is not None:
            link.start_shaping()
        self._outcome.replication = await measure_replication(
            self._nodes,
            f"{self._cluster.prefix}timed/",
            plan.timed_write_count,
            lambda: plan.make_value(self._rng),
            plan.convergence_timeout_s,
            self._progress.advance,
        )
        if link is not None:
            link.stop_shaping()

    async def _load_keys(self) -> None:
        self._progress.begin(f"Loading {pluralize(self._plan.key_count, 'key')}")
        loaded = 0
        for batch in batches(self._workload.initial_values()):
            await run_shielded(self._nodes[0].put_all(batch))
            loaded += len(batch)
            self._progress.advance(loaded / self._plan.key_count)
        await self._wait_for_agreement(self._nodes, "the loaded keys did not reach every node")

    async def _diverge(self, operations: list[PlannedWrite]) -> None:
        """Send the writes to all sides, and wait until each side has converged internally."""
        sizes = format_sizes(self._cluster.sides.sizes)
        changed = pluralize(self._plan.difference_count, "key")
        count = self._plan.partition_count
        position = f" ({self._workload.partition_number} of {count})" if count > 1 else ""
        self._progress.begin(f"Changing {changed} during a {sizes} partition{position}")
        sent_count = 0

        async def write(operation: PlannedWrite) -> float:
            nonlocal sent_count
            sent_count += 1
            self._progress.advance(sent_count / len(operations))
            node, name, started_s = self._rng.choice(self._sides[operation.side]), operation.name, now_s()
            try:
                if self._cluster.sides.is_one_way and self._workload.is_written(name):
                    self._workload.record_overwritten(name, *await node.read_all([name]))
                untimed_s = now_s() - started_s
                dot, timestamp = await node.write(operation)
            except CommandError:
                self._workload.uncertain.add(name)
                raise
            self._workload.record(operation, dot, timestamp)
            self._outcome.acknowledged_at_s[dot] = now_s()
            return untimed_s

        deadline_s = now_s() + self._plan.partition_s
        rate_hz = len(operations) / max(self._plan.partition_s, len(operations) / WRITES_HZ_MAX)
        await self._outcome.writes.send(operations, rate_hz, write)
        if not self._workload.differing_count:
            raise CommandError(f"every write failed: {next(iter(self._outcome.writes.errors))}")
        await asyncio.sleep(max(0.0, deadline_s - now_s()))
        for side in self._sides:
            await self._wait_for_agreement(
                side,
                "the nodes on one side of the partition did not agree",
                own_only=self._cluster.sides.is_one_way,
            )

    async def _heal(self) -> None:
        outcome = self._outcome
        self._progress.begin("Healing the partition")
        outcome.find_lacked_writes()
        before = await self._read_traffic()
        if outcome.sides.is_one_way:
            outcome.discount_arrived_writes([status.clock for status in before])
        # True if every node already has every write that any other node has.
        if _agree(before, before) or not any(outcome.lacked):
            raise CommandError("the partition had no effect: all sides hold the same data before the heal")
        link = self._cluster.link
        link_bytes, lost_segment_count = (link.sent_bytes, link.lost_segment_count) if link else (0, 0)
        meter = HostLoadMeter(self._cluster.pids)
        outcome.healed_at_s = await self._cluster.partition.heal()
        outcome.samples.append(
            HealSample(0.0, received_between(before, before), new_by_node=[0] * len(before))
        )
        async with task_group() as group:
            group.create_task(self._time_membership())
            after = await self._follow_heal(before)
            outcome.converged_s = outcome.samples[-1].at_s
            outcome.host_load = meter.read()
            outcome.estimate_missing()
            outcome.sent = _sent_totals(after) - _sent_totals(before)
            outcome.frame_bytes = _increase("frame_bytes_sent", before, after)
            outcome.saved_bytes = _increase("frame_bytes_saved", before, after)
            if link is not None:
                outcome.link_bytes = link.sent_bytes - link_bytes
                outcome.lost_segment_count = link.lost_segment_count - lost_segment_count

    async def _follow_heal(self, before: Sequence[NodeStatus]) -> list[NodeStatus]:
        """Sample the nodes' counters until the nodes converge, and return their last statuses."""
        latest: list[NodeStatus] = []
        samples = self._outcome.samples

        async def have_converged() -> bool:
            nonlocal latest
            latest = await self._read_traffic()
            at_s = self._since_heal_s()
            # The members are read last, so that no entry seems to cross before the first frame.
            is_reconnected = samples[-1].is_reconnected or await self._has_crossed()
            new = [now.new_entry_count - old.new_entry_count for old, now in zip(before, latest, strict=True)]
            exchanged = sum(status.counters.get("exchange_messages_sent", 0) for status in latest)
            samples.append(HealSample(at_s, received_between(before, latest), is_reconnected, new, exchanged))
            self._progress.advance(min(1.0, sum(new) / self._outcome.missing_entry_count))
            return _agree(latest, before)

        def count_missing() -> int:
            if not samples[-1].is_reconnected:  # timing the reconnection takes frequent polls
                return 0
            counts = zip(self._outcome.lacked, samples[-1].new_by_node, strict=True)
            return max(len(lacked) - new_count for lacked, new_count in counts)

        poll_s = self._cluster.heal_poll_s or min(POLL_S, HEAL_POLL_S_PER_NODE * len(self._nodes))
        await self._wait(have_converged, "the nodes did not converge", poll_s, count_missing)
        return latest

    async def _has_crossed(self) -> bool:
        if self._cluster.has_crossed is not None:
            return self._cluster.has_crossed()
        indexes = self._replicas
        heard_ms_ago = [
            {indexes[each["replica"]]: each["heard_ms_ago"] for each in members if each["replica"] in indexes}
            for members in await gather_all(node.members() for node in self._nodes)
        ]
        return has_crossed(heard_ms_ago, self._cluster.sides, self._since_heal_s())

    async def _read_traffic(self) -> list[NodeStatus]:
        """Read the status of all nodes, and record what they have sent so far."""
        statuses = await statuses_of(self._nodes)
        self._outcome.traffic.append((now_s(), total_of(_sent_totals(statuses), "bytes") or 0))
        return statuses

    async def _time_membership(self) -> None:
        await self._wait_until_all_alive("the nodes did not see each other as alive after the heal")
        self._outcome.members_alive_s = self._since_heal_s()

    def _keys_to_read(self) -> Iterator[int]:
        while self._is_measuring:
            yield self._rng.randrange(self._plan.key_count)

    async def _read(self, index: int) -> None:
        await self._rng.choice(self._nodes).read(self._workload.name_at(index))

    async def _wait_for_agreement(
        self, nodes: Sequence[MeasuredNode], failure: str, *, own_only: bool = False
    ) -> None:
        """Wait until all ``nodes`` have every write that any of them has now, or that it made itself."""
        earlier = await statuses_of(nodes)
        if own_only:
            earlier = list(map(_with_own_writes_only, earlier))

        async def agree() -> bool:
            return _agree(await statuses_of(nodes), earlier)

        await self._wait(agree, failure)

    async def _wait_until_all_alive(self, failure: str) -> None:
        """Poll only one node that misses a member, and all nodes once it has recovered."""
        lagging = list(self._nodes)

        async def are_all_alive() -> bool:
            if await self._sees_all_alive(lagging[0]):
                views = await gather_all(map(self._sees_all_alive, self._nodes))
                lagging[:] = [node for node, sees_all in zip(self._nodes, views, strict=True) if not sees_all]
            return not lagging

        await self._wait(are_all_alive, failure)

    async def _sees_all_alive(self, node: MeasuredNode) -> bool:
        alive = {member["replica"] for member in await node.members() if member["state"] == "alive"}
        return self._replicas.keys() <= alive

    async def _wait(
        self,
        is_done: Callable[[], Awaitable[bool]],
        failure: str,
        poll_s: float = POLL_S,
        count_missing: Callable[[], int] = lambda: 0,
    ) -> None:
        """Poll with the cluster's backoff, but pause for at least ``poll_s``."""
        started_s = polled_at_s = now_s()
        while not await is_done():
            if (waited_s := now_s() - started_s) > self._plan.convergence_timeout_s:
                raise CommandError(
                    f"{failure} within {self._plan.convergence_timeout_s:.0f} s", ExitCode.UNHEALTHY
                )
            pause_s = self._cluster.backoff.pause_s(
                waited_s, polled_s=now_s() - polled_at_s, missing_count=count_missing()
            )
            await asyncio.sleep(max(poll_s, pause_s))
            polled_at_s = now_s()

    def _since_heal_s(self) -> float:
        return now_s() - self._outcome.healed_at_s


def _agree(statuses: Sequence[NodeStatus], earlier: Sequence[NodeStatus]) -> bool:
    """Return whether the Merkle roots are equal, or every node clock covers all the ``earlier`` ones."""
    if len({status.root for status in statuses}) == 1:
        return True
    required = _distinct_clocks(earlier)
    return all(clock.includes(old) for clock in _distinct_clocks(statuses) for old in required)


def _with_own_writes_only(status: NodeStatus) -> NodeStatus:
    own = {
        writer: each for writer, each in status.clock.ranges.items() if format_id(writer) == status.replica
    }
    return replace(status, clock=NodeClock(own))


def _distinct_clocks(statuses: Sequence[NodeStatus]) -> list[NodeClock]:
    """Most nodes of a large cluster have the same clock, so this saves comparing every pair of nodes."""
    return list({frozenset(status.clock.ranges.items()): status.clock for status in statuses}.values())


def _sent_totals(statuses: Sequence[NodeStatus]) -> Counter[tuple[str, str]]:
    sent: Counter[tuple[str, str]] = Counter()
    for status in statuses:
        for name, count in status.counters.items():
            if (kind := name.removesuffix("_messages_sent")) != name:
                sent[kind, "messages"] += count
                sent[kind, "bytes"] += status.counters.get(f"{kind}_bytes_sent", 0)
    return sent


def _increase(counter: str, before: Sequence[NodeStatus], after: Sequence[NodeStatus]) -> int:
    """Sum the growth of a counter over all nodes."""
    return sum(
        new.counters.get(counter, 0) - old.counters.get(counter, 0)
        for old, new in zip(before, after, strict=True)
    )
