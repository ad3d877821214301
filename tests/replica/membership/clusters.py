"""Clusters of manual replicas whose members come and go."""

from kvgossip.config import Tuning
from kvgossip.replica.interface.results import LeaveResult
from kvgossip.replica.quorums.write_acks import AckGoal
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, roots, run, start_cluster, table_of
from tests.replica.quorums.requests import query_acks, report_of

LATER_MS = WALL_MS + 60_000


def settled_cluster(count: int, tuning: Tuning | None = None) -> list[ManualReplica]:
    """Return nodes whose member tables have converged."""
    nodes = start_cluster(count, 6_000, tuning=tuning)
    for node in nodes:
        assert len(list(table_of(node).live())) == count - 1
    return nodes


def cluster_ids(nodes: list[ManualReplica]) -> set[str]:
    return {node.replica.status().cluster_id for node in nodes}


def named_cluster(
    *names: str, start: int, wall_ms: int = WALL_MS, seeds: tuple[str, ...] | None = None
) -> list[ManualReplica]:
    """Return a converged cluster that stores one key, named after its first node."""
    seeds = names[:1] if seeds is None else seeds
    nodes = [
        ManualReplica(name, seeds=[seed for seed in seeds if seed != name], start=start + i, wall_ms=wall_ms)
        for i, name in enumerate(names)
    ]
    run(nodes, 3_000)
    nodes[0].write(kv(names[0]), b"1")
    run(nodes, 1_500)
    assert len(roots(nodes)) == len(cluster_ids(nodes)) == 1
    return nodes


def has_keys(node: ManualReplica, *names: str) -> list[bool]:
    return [node.bodies(kv(name)) == [b"1"] for name in names]


def restart(node: ManualReplica, *seeds: str, start: int) -> ManualReplica:
    name = node.address.split(":")[0]
    return ManualReplica(
        name, seeds=seeds, store=node.store.reopen(), start=start, wall_ms=node.wall_ms + node.ms
    )


def depart(node: ManualReplica, others: list[ManualReplica], *, will_return: bool = True) -> None:
    ticket = node.leave(will_return=will_return)
    run([node, *others], 1_500)
    assert isinstance(node.results[ticket], LeaveResult)


def counted(node: ManualReplica) -> list[str]:
    node.replica.check_invariants()
    return sorted(peer.member.name for peer in table_of(node).counted_members())


def copies(nodes: list[ManualReplica], goal: AckGoal) -> tuple[bool, int, int]:
    """Write at the first node. Return whether the goal is reached, the copies, and the counted members."""
    ticket = query_acks(nodes[0], nodes[0].write(kv("k"), b"1").dot, goal, wait_ms=200)
    run(nodes, 201)
    report = report_of(nodes[0], ticket)
    return report.is_goal_reached, report.count, len(report.members)
