"""Clusters of manual replicas in which only gossip replicates."""

from kvgossip.config import Tuning
from tests.replica.manual_replica import ManualReplica, new_nodes, run, with_tuning
from tests.replica.slow_links import SlowLinks

NO_ANTI_ENTROPY = Tuning(exchange_interval_ms=3_600_000)


def idle_cluster(count: int = 3, *, last_zone: str = "", **changes: int) -> list[ManualReplica]:
    """Return a converged cluster in which periodic anti-entropy is effectively disabled."""
    tuning = with_tuning(exchange_interval_ms=600_000, **changes)
    nodes = new_nodes(count, tuning=tuning)
    if last_zone:
        nodes[-1].announce(zone=last_zone)
    run(nodes, 3_000)
    return nodes


def linked(
    count: int, *, mbit: float, round_trip_ms: int = 0, tuning: Tuning | None = None
) -> tuple[list[ManualReplica], SlowLinks]:
    nodes = new_nodes(count, tuning=tuning)
    links = SlowLinks(nodes, mbit=mbit, round_trip_ms=round_trip_ms)
    links.run(4_000)
    return nodes, links
