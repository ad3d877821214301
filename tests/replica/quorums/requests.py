"""Quorum reads and acknowledgment queries on manual replicas."""

from kvgossip.model.causality.dot import Dot
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from tests.replica.manual_replica import QUIET, ManualReplica, kv, run

MAJORITY, ALL = AckGoal(Quorum.MAJORITY), AckGoal(Quorum.ALL)


def quiet_cluster(count: int = 3, zones: str = "") -> list[ManualReplica]:
    nodes = [
        ManualReplica(f"n{i}", seeds=("n1",), start=i, tuning=QUIET, zone=zones[i - 1 : i])
        for i in range(1, count + 1)
    ]
    run(nodes, 2_000)
    nodes[0].write(kv("first"), b"1")
    run(nodes, 3_000)
    return nodes


def begin_read(node: ManualReplica, goal: AckGoal = MAJORITY, wait_ms: int = 1_000):
    ticket = node.replica.catch_up_with(goal, node.now, wait_ms=wait_ms)
    node.perform_effects()
    return ticket


def run_until_done(nodes, reader, ticket, **options):
    for _ in range(1_100):
        if ticket in reader.results:
            return reader.results[ticket]
        run(nodes, 1, **options)
    raise AssertionError("the read has outlasted its wait")


def query_acks(node: ManualReplica, dot: Dot, goal: AckGoal | None = None, wait_ms: int = 1_000) -> int:
    ticket = node.replica.find_copies(dot, node.now, goal=goal, wait_ms=wait_ms)
    node.perform_effects()
    return ticket


def report_of(node: ManualReplica, ticket: int) -> WriteAckReport:
    report = node.results[ticket]
    assert isinstance(report, WriteAckReport)
    return report
