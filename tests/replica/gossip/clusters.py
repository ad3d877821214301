"""Clusters of manual replicas in which only gossip replicates."""

from dataclasses import replace

from kvgossip.config import Tuning
from tests.replica.manual_replica import ManualReplica, run, with_tuning
from tests.replica.slow_links import SlowLinks

NO_ANTI_ENTROPY = Tuning(exchange_interval_ms=3_600_000)


def idle_cluster(count: int = 3, *, last_zone: str = "", **changes: int) -> list[ManualReplica]:
    """Return a converged cluster in which periodic anti-entropy is effectively disabled."""
    tuning = with_tuning(exchange_interval_ms=600_000, **changes)
    nodes = [
        ManualReplica(f"n{n}", seeds=("n1",) * (n > 1), tuning=tuning, start=n) for n in range(1, count + 1)
    ]
    if last_zone:
        table = nodes[-1].replica.peers.membership.table
        table.set_local_member(replace(table.local_member, zone=last_zone))
    run(nodes, 3_000)
    return nodes


def linked(
    count: int, *, mbit: float, round_trip_ms: int = 0, tuning: Tuning | None = None
) -> tuple[list[ManualReplica], SlowLinks]:
    nodes = [
        ManualReplica(f"n{number}", seeds=["n1"] if number > 1 else [], start=number, tuning=tuning)
        for number in range(1, count + 1)
    ]
    links = SlowLinks(nodes, mbit=mbit, round_trip_ms=round_trip_ms)
    links.run(4_000)
    return nodes, links
