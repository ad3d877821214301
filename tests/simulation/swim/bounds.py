"""Experiments that check that membership overhead stays bounded under continuous faults.

Each experiment samples the cluster once per simulated second. To detect unbounded growth, it compares the
last third of the run with the middle third.

A node raises its incarnation number whenever it refutes a suspicion, so a flapping link must not make that
number run away.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.model.member import Load
from tests.simulation.swim.cluster import MemberCluster
from tests.simulation.swim.experiments import (
    TIMEOUT_MS,
    WARMUP_MS,
    Metrics,
    check_no_false_down,
    check_within,
    wait_all_alive,
)
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault
from tests.simulation.world.network import links_between

MESSAGE_BYTES_MAX = 8 << 10
GROWTH_MAX = 1.5
"""The factor by which a metric's mean may grow from the middle third of a run to the last."""
BYTES_SLACK = 250.0
"""Bytes/s allowed on top of ``GROWTH_MAX``, because the last third may happen to have more crashes."""
LOAD_INTERVAL_MS = Tuning().vitals_interval_ms
FLAP_MS = 3_000
QUIET_MS = 5_000
"""How long a healed cluster is observed to confirm that it is idle."""
INITIAL_NODES = 10
MASS_JOIN_MS_MAX = 20_000
AGE_MS_MAX = 60_000
"""How outdated a node's view of another node's load may be."""
DOWNTIME_MS = (5_000, 40_000)
"""Minimum and maximum time before a stopped node restarts."""


@dataclass(slots=True)
class Series:
    incarnation: list[int] = field(default_factory=list)
    """The highest incarnation number of any member."""
    news: list[int] = field(default_factory=list)
    """The length of the longest queue of membership updates."""
    bytes_per_s: list[float] = field(default_factory=list)
    """The mean send rate per node."""

    def sample(self, cluster: MemberCluster, sent_before: int) -> None:
        """Append one sample. ``sent_before`` is the total of bytes that had been sent a second ago."""
        running = cluster.running
        self.incarnation.append(max(node.incarnation for node in running))
        self.news.append(max(len(node.membership.updates) for node in running))
        self.bytes_per_s.append((cluster.sent_bytes() - sent_before) / len(running))

    def metrics(self, cluster: MemberCluster) -> Metrics:
        return {
            "highest incarnation": max(self.incarnation),
            "longest update queue": max(self.news),
            "bytes/s per node": sum(self.bytes_per_s) / len(self.bytes_per_s),
            "bytes/s per node, worst second": max(self.bytes_per_s),
            "largest message, B": cluster.frame_bytes_max,
        }


def run_and_sample(
    cluster: MemberCluster,
    seconds: int,
    series: Series | None = None,
    each_second: Callable[[], None] = lambda: None,
) -> Series:
    """Sample the cluster once per second. Raises ``Violation`` if a metric keeps growing.

    A caller that wants to keep the samples of an experiment passes an empty ``series``.
    """
    series = series or Series()
    for _ in range(seconds):
        sent_before = cluster.sent_bytes()
        each_second()
        cluster.run(1_000)
        series.sample(cluster, sent_before)
    third = seconds // 3
    for name, values, slack in (("news", series.news, 10.0), ("bytes", series.bytes_per_s, BYTES_SLACK)):
        middle_third, last_third = values[third : 2 * third], values[-third:]
        before, last = sum(middle_third) / third, sum(last_third) / third
        if last > GROWTH_MAX * before + slack:
            raise Violation("Bounded", f"{name} a node grow from {before:.0f} to {last:.0f}")
    if cluster.frame_bytes_max > MESSAGE_BYTES_MAX:
        raise Violation("Bounded", f"a message of {cluster.frame_bytes_max} bytes")
    return series


def check_returns_to_idle(cluster: MemberCluster) -> None:
    """Check that a healed cluster falls silent: nodes only probe, and compare tables with the seeds."""
    cluster.run(TIMEOUT_MS)
    before = cluster.sent_frames()
    cluster.run(QUIET_MS)
    sent = set(cluster.sent_frames() - before)
    queued = max(len(node.membership.updates) for node in cluster.running)
    # ``MemberSyn`` opens a comparison of member tables. Any further message would mean that they differ.
    if queued or sent - {"Ping", "Ack", "MemberSyn"}:
        raise Violation("IdleIsSilent", f"half a minute later {queued} items are queued and {sent} sent")


def flap(seed: int, nodes: int = 10, seconds: int = 60, series: Series | None = None) -> Metrics:
    """One node's links fail and recover every three seconds. Its incarnation number stays bounded."""
    cluster = MemberCluster(nodes, seed)
    flapping, others = cluster.nodes[0], cluster.nodes[1:]
    links = links_between([flapping], others)
    period_s = FLAP_MS // 1_000
    for cycle in range(seconds // (2 * period_s)):
        at_us = (2 * cycle + 1) * FLAP_MS * 1_000
        cluster.scheduler.at(at_us, lambda: cluster.network.partition(links, Fault.FLAP))
        cluster.scheduler.at(at_us + FLAP_MS * 1_000, lambda: cluster.network.heal(links, Fault.FLAP))
    series = run_and_sample(cluster, seconds, series)
    assert cluster.injected[Fault.FLAP]
    # Allow two refutations for each time that the links fail or recover.
    if series.incarnation[-1] > 2 * seconds // period_s:
        raise Violation(
            "Bounded", f"incarnation {series.incarnation[-1]} after {seconds} s of a flapping link"
        )
    cluster.run(2 * FLAP_MS)
    alive_ms = wait_all_alive(cluster, TIMEOUT_MS)
    check_returns_to_idle(cluster)
    return {**series.metrics(cluster), "all alive after the faults end, s": alive_ms / 1_000}


def one_way(seed: int, nodes: int = 10, seconds: int = 60, series: Series | None = None) -> Metrics:
    """One link fails in one direction. Another node can receive from all others, but cannot send to any."""
    cluster = MemberCluster(nodes, seed)
    first, second, mute, *_ = cluster.nodes
    links = [(first.address, second.address)]
    links += [(mute.address, node.address) for node in cluster.nodes if node is not mute]
    heal = cluster.network.partition(links, Fault.ONE_WAY)
    series = run_and_sample(cluster, seconds, series)
    assert cluster.injected[Fault.ONE_WAY]
    # The mute node and the others rightly declare each other down, because no probe between them completes.
    false_downs = [
        change for change in cluster.false_downs() if mute.replica not in (change.subject, change.observer)
    ]
    if false_downs:
        raise Violation("NoFalseDown", f"across a link that works one way: {false_downs[0]}")
    heal()
    alive_ms = wait_all_alive(cluster, TIMEOUT_MS)
    check_returns_to_idle(cluster)
    return {**series.metrics(cluster), "all alive after the faults end, s": alive_ms / 1_000}


def churn(
    seed: int, nodes: int = 20, seconds: int = 120, percent: int = 10, series: Series | None = None
) -> Metrics:
    """Every minute, some nodes crash or leave. They return later, some with a new address."""
    cluster = MemberCluster(nodes, seed)
    rng = cluster.rng
    restart_count = 0

    def stop_node(index: int) -> None:
        node = cluster.nodes[index]
        if node.is_running:
            if rng.random() < 0.3:
                cluster.leave(node)
            else:
                cluster.crash(node)
            cluster.scheduler.after(rng.randrange(*DOWNTIME_MS) * 1_000, partial(restart_node, index))

    def restart_node(index: int) -> None:
        nonlocal restart_count
        restart_count += 1
        new_address = Address(f"10.9.{restart_count >> 8}.{restart_count & 255}:7001")
        cluster.restart(cluster.nodes[index], new_address if rng.random() < 0.3 else None)

    def each_second() -> None:
        # ``percent`` is the share of the nodes that stop per minute.
        expected = nodes * percent / 100 / 60
        # Round up or down at random, so that the mean number of stops per second is ``expected``.
        stop_count = int(expected)
        if rng.random() < expected % 1:
            stop_count += 1
        for _ in range(stop_count):
            stop_node(rng.randrange(nodes))

    series = run_and_sample(cluster, seconds, series, each_second)
    cluster.run(max(DOWNTIME_MS))
    alive_ms = wait_all_alive(cluster, TIMEOUT_MS)
    agree_ms = cluster.run_until(cluster.all_agree, TIMEOUT_MS)
    check_within("TablesAgree", "calm, all tables equal", agree_ms, TIMEOUT_MS)
    check_returns_to_idle(cluster)
    metrics = series.metrics(cluster)
    metrics["restarts"] = restart_count
    metrics["live nodes declared down"] = len(cluster.false_downs())
    metrics["all alive after the faults end, s"] = alive_ms / 1_000
    return metrics


def traffic(seed: int, nodes: int = 10, seconds: int = 60) -> Metrics:
    """In an idle cluster, the traffic per node does not depend on the number of nodes."""
    cluster = MemberCluster(nodes, seed)
    series = run_and_sample(cluster, seconds)
    frames = cluster.sent_frames()
    if set(frames) - {"Ping", "Ack"}:
        raise Violation("IdleIsSilent", f"an idle cluster sends {dict(frames)}")
    busiest = max(node.sent_bytes for node in cluster.nodes) / seconds
    return {
        **series.metrics(cluster),
        "frames/s per node": frames.total() / nodes / seconds,
        "bytes/s of the busiest node": busiest,
    }


def mass_join(seed: int, nodes: int = 30) -> Metrics:
    """Many new nodes join ten others at once, through three seeds. No live node is declared down."""
    cluster = MemberCluster(INITIAL_NODES, seed)
    cluster.run(WARMUP_MS)
    before, started_ms = cluster.sent_bytes(), cluster.now_ms
    for _ in range(nodes):
        cluster.join()
    alive_ms = wait_all_alive(cluster, MASS_JOIN_MS_MAX, "joined, all alive everywhere")
    agree_ms = cluster.run_until(cluster.all_agree, MASS_JOIN_MS_MAX)
    check_within("TablesAgree", "joined, all tables equal", agree_ms, MASS_JOIN_MS_MAX)
    sent = cluster.sent_bytes() - before
    check_no_false_down(cluster)
    check_returns_to_idle(cluster)
    if cluster.frame_bytes_max > MESSAGE_BYTES_MAX:
        raise Violation("Bounded", f"a message of {cluster.frame_bytes_max} bytes")
    return {
        "all alive everywhere after, s": alive_ms / 1_000,
        "suspicions of live nodes": sum(
            change.kind == "suspect" for change in cluster.table_changes if change.at_ms >= started_ms
        ),
        "bytes per node until all tables are equal": sent / len(cluster.nodes),
        "bytes per pair of nodes": sent / len(cluster.nodes) ** 2,
        "largest message, B": cluster.frame_bytes_max,
    }


def busy(seed: int, nodes: int = 10, seconds: int = 60) -> Metrics:
    """Each node's reported load changes every five seconds, as under writes. All others learn it in time."""
    cluster = MemberCluster(nodes, seed)

    def change_load(index: int) -> None:
        # Report the current time as the key count, so that the age of each report can be read from it.
        cluster.set_load(cluster.nodes[index], Load(keys=cluster.now_ms))
        cluster.scheduler.after(LOAD_INTERVAL_MS * 1_000, partial(change_load, index))

    for index in range(nodes):
        cluster.scheduler.after(cluster.rng.randrange(LOAD_INTERVAL_MS) * 1_000, partial(change_load, index))
    series = run_and_sample(cluster, seconds)
    check_no_false_down(cluster)
    now_ms = cluster.now_ms
    ages: list[int] = []
    for observer in cluster.nodes:
        ages += [now_ms - peer.member.load.keys for peer in observer.membership.table.peers.values()]
    if max(ages) > AGE_MS_MAX:
        raise Violation("LoadsAreKnown", f"a load is {max(ages)} ms old")
    metrics = series.metrics(cluster)
    metrics["mean age of load reports, s"] = sum(ages) / len(ages) / 1_000
    metrics["maximum age of load reports, s"] = max(ages) / 1_000
    return metrics
