"""A node with a slow or hung disk, or a frozen one, does not delay replication between the others."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.health import HealthProblem
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal
from tests.replica.gossip.zones.sites import Sites
from tests.replica.manual_replica import counter_values, kv
from tests.suites import cases

HUNG_MS = 3_600_000
SIZES = [3_000, 10_000, 60_000, 300_000]
SICKNESSES = [300, 5_000, HUNG_MS, None]
"""The duration of a sync, or None for a frozen node."""


def make_sick(sites: Sites, name: str, sync_ms: int | None) -> Callable[[], None]:
    """Return the cure."""
    node = sites[name]
    if sync_ms is None:
        sites.stop(name)
        return lambda: sites.nodes.update({name: node})
    started_ms: list[int] = []

    def commit_slowly() -> None:
        if started_ms and node.ms >= started_ms[0] + sync_ms:
            started_ms.clear()
            batch = node.commits.pop(0)
            if batch.needs_prepare:
                node.store.prepare(batch)
            node.store.write(batch)
            node.replica.handle_committed(batch, node.now)
            node.perform_effects()
        if node.commits and not started_ms:
            started_ms.append(node.ms)

    def cure() -> None:
        del vars(node)["commit"], vars(node)["idle_ms"]

    vars(node).update(commit=commit_slowly, idle_ms=lambda: 10)
    return cure


def delay_of_write(sites: Sites, writer: str, reader: str, name: str, size: int) -> int:
    key = kv(name)
    sites.write(writer, [name], size)
    return sites.wait(lambda: sites[reader].store.get(key) == sites[writer].store.get(key))


@pytest.mark.slow
@pytest.mark.parametrize("sync_ms", SICKNESSES)
@cases("size", SIZES, ci=1)
@cases("key_count", [1, 30], ci=1)
def test_sick_peer_does_not_delay_the_others(sync_ms: int | None, size: int, key_count: int) -> None:
    sites = Sites("n1 n2 n3")
    cure = make_sick(sites, "n3", sync_ms)
    delays = [delay_of_write(sites, "n1", "n2", str(index % key_count), size) for index in range(30)]
    assert max(delays) <= 150
    assert sum(delay > 50 for delay in delays) <= 1
    cure()
    sites.wait(sites.have_converged, 15_000)


@pytest.mark.slow
@pytest.mark.parametrize("sync_ms", [300, HUNG_MS])
def test_sick_peer_does_not_delay_a_second_copy(sync_ms: int) -> None:
    sites = Sites("n1 n2 n3")
    make_sick(sites, "n3", sync_ms)
    writer = sites["n1"]
    for counter, size in enumerate(SIZES * 4):
        writer.write(kv(str(counter)), bytes(size))
        replica = writer.replica.status().replica
        dot = Dot(replica, writer.replica.group_commit.committed_clock.max_counter(replica))
        ticket = writer.replica.find_copies(dot, writer.now, goal=AckGoal(2), wait_ms=50)
        writer.perform_effects()
        sites.run(50)
        report = writer.results[ticket]
        assert isinstance(report, WriteAckReport)
        assert report.is_goal_reached


@pytest.mark.parametrize("problem", [HealthProblem.DISK_STALLED, HealthProblem.DISK_FULL])
def test_writer_ignores_the_backlog_of_a_peer_that_cannot_store(problem: HealthProblem) -> None:
    sites = Sites("n1 n2 n3")
    table = sites["n3"].replica.peers.membership.table
    member = table.local_member
    table.set_local_member(replace(member, version=member.version + 1, health_problems=(problem.value,)))
    writer = sites["n1"]
    sites.wait(lambda: not all(status.member.is_healthy for status in writer.replica.members(writer.now)))
    make_sick(sites, "n3", HUNG_MS)
    assert max(delay_of_write(sites, "n1", "n2", str(index), 10_000) for index in range(10)) <= 50
    assert counter_values([writer], "transfer_messages_sent") == [0], "the entries were offered by key"


@pytest.mark.slow
@pytest.mark.parametrize("sync_ms", SICKNESSES)
@cases("size", [100, *SIZES], ci=1)
def test_sick_gateway_does_not_delay_its_zone(sync_ms: int | None, size: int) -> None:
    sites = Sites("a1 b1 b2", delay_ms=10, bytes_per_ms=12_500)
    healthy_ms = delay_of_write(sites, "a1", "b2", "before", size)
    cure = make_sick(sites, "b1", sync_ms)
    delays = [delay_of_write(sites, "a1", "b2", str(index), size) for index in range(10)]
    assert max(delays) <= 2 * healthy_ms + 350
    assert sum(delay > healthy_ms + 50 for delay in delays) <= 2
    cure()
    sites.wait(sites.have_converged, 30_000)


@pytest.mark.slow
@pytest.mark.parametrize(("delay_ms", "bytes_per_ms"), [(300, 1_250), (75, 40)])
def test_distant_or_narrow_link_keeps_its_gateway(delay_ms: int, bytes_per_ms: int) -> None:
    sites = Sites("a1 b1 b2", delay_ms=delay_ms, bytes_per_ms=bytes_per_ms)
    for index, size in enumerate([100, 30_000, 100, 30_000]):
        delay_of_write(sites, "a1", "b2", str(index), size)
        sites.run(1_000)
    assert sites["a1"].replica.disseminator._cross_zone.sent_count == 4
