"""A read with ``copies`` waits until the node has what enough members had stored when the read began."""

import pytest
from msgspec import structs

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.causality.dot import Dot, first_counter
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.writes.clock_omissions import META_OMISSIONS
from kvgossip.wire import messages
from tests.replica.manual_replica import WALL_MS, ManualReplica, carries_data, is_a, is_gossip, kv, run
from tests.replica.quorums.requests import MAJORITY, begin_read, quiet_cluster, run_until_done

WRITER = ReplicaId(7)


def stop_vouching(node: ManualReplica) -> None:
    node.replica.group_commit._open_batch.record_omitted(WRITER, [(5, 5)])
    node.write(kv("commit"), b"1")


def test_idle_read_takes_one_round_trip() -> None:
    nodes = quiet_cluster()
    ticket = begin_read(nodes[0])
    run(nodes, 2)
    assert nodes[0].results[ticket].is_goal_reached


@pytest.mark.parametrize("vouches", [True, False])
@pytest.mark.parametrize("zones", ["", "abb", "aab"])
def test_read_fetches_a_write_that_gossip_has_missed(vouches: bool, zones: str) -> None:
    _, reader, writer = nodes = quiet_cluster(zones=zones)
    if not vouches:
        stop_vouching(writer)
    writer.write(kv("k"), b"new")
    ticket = begin_read(reader, AckGoal(Quorum.ALL))
    assert run_until_done(nodes, reader, ticket, drops=is_gossip).is_goal_reached
    assert reader.bodies(kv("k")) == [b"new"]


def test_report_tells_a_node_that_is_behind_from_one_that_is_cut_off() -> None:
    n1, n2, _ = quiet_cluster()
    n2.write(kv("k"), b"new")
    behind = run_until_done([n1, n2], n1, begin_read(n1), drops=carries_data)
    assert (behind.is_behind, behind.response_count, behind.synced_count, behind.silent) == (
        True,
        2,
        1,
        ("n3",),
    )
    alone = run_until_done([n1], n1, begin_read(n1))
    assert (alone.is_goal_reached, alone.is_behind, alone.silent) == (False, False, ("n2", "n3"))
    assert not n1.replica._components.clock_polls._polls.keys() - {
        probe.poll.number for probe in n1.replica._components.freshness._probes.values()
    }


@pytest.mark.parametrize(
    ("goal", "is_reached"), [(AckGoal(1), True), (AckGoal(4), False), (AckGoal(1, "x"), False)]
)
def test_trivial_and_impossible_goals_finish_at_once(goal: AckGoal, is_reached: bool) -> None:
    n1 = quiet_cluster()[0]
    ticket = begin_read(n1, goal)
    assert n1.results[ticket].is_goal_reached == is_reached


def test_node_that_has_not_found_its_cluster_is_no_majority() -> None:
    node = ManualReplica("n1", seeds=("n2",))
    ticket = begin_read(node)
    assert not node.results[ticket].is_goal_reached


def test_concurrent_reads_share_a_round_but_not_one_that_has_begun() -> None:
    n1, n2 = quiet_cluster(2)
    n1.sends = []
    early = begin_read(n1)
    n2.receive(n1, *n1.take_messages())
    (old_response,) = [m for m in n2.take_messages() if isinstance(m, messages.HandoverTold)]
    n2.write(kv("k"), b"new")
    late = [begin_read(n1) for _ in range(20)]
    assert n1.sends == []
    n1.receive(n2, old_response)
    assert early in n1.results
    assert n1.results.keys().isdisjoint(late)
    assert sum(map(is_a(messages.HandoverAsk), n1.sends)) == 1
    run_until_done([n1, n2], n1, late[0])
    assert all(n1.results[ticket].is_goal_reached for ticket in late)
    assert n1.bodies(kv("k")) == [b"new"]


@pytest.mark.slow
def test_rounds_do_not_pile_up_in_a_partition_and_short_waits_still_end_on_time() -> None:
    n1 = quiet_cluster()[0]
    for _ in range(2_000):
        begin_read(n1, wait_ms=60_000)
        n1.advance(10)
    assert len(n1.replica.read_quorum._queues[MAJORITY].rounds) < 80
    ticket = begin_read(n1, wait_ms=100)
    n1.advance(100)
    assert ticket in n1.results


@pytest.mark.parametrize(
    ("change", "is_exchange_enough"), [({"is_vouched": False}, True), ({"gc_horizon_id": 9 << 32}, False)]
)
def test_covered_clock_is_no_proof_unless_it_is_vouched_for_and_the_horizon_is_reached(
    change, is_exchange_enough: bool
) -> None:
    n1, n2 = quiet_cluster(2)
    n1.sends = []
    ticket = begin_read(n1)
    n2.receive(n1, *n1.take_messages())
    (response,) = [m for m in n2.take_messages() if isinstance(m, messages.HandoverTold)]
    n1.receive(n2, structs.replace(response, **change))
    assert ticket not in n1.results
    assert run_until_done([n1, n2], n1, ticket).is_goal_reached == is_exchange_enough


def test_exchange_is_no_proof_without_the_response_that_names_the_horizon() -> None:
    n1, n2 = quiet_cluster(2)
    ticket = begin_read(n1)
    n1.advance(1)
    n1.request_anti_entropy()
    run([n1, n2], 100, drops=is_a(messages.HandoverTold))
    assert ticket not in n1.results
    assert run_until_done([n1, n2], n1, ticket).is_goal_reached, "the request is repeated"


def test_exchange_that_began_before_the_read_does_not_count() -> None:
    n1, n2 = quiet_cluster(2)
    stop_vouching(n2)
    run([n1, n2], 100)
    n1.request_anti_entropy()
    run([n1, n2], 1)  # n2 has compared the roots
    n2.write(kv("k"), b"new")
    n1.ms -= 1  # the read begins within the same millisecond as the exchange
    assert run_until_done([n1, n2], n1, begin_read(n1), drops=is_gossip).is_goal_reached
    assert n1.bodies(kv("k")) == [b"new"]


# -- when a node vouches for its clock


def commit_dots(node: ManualReplica, counters, *, many: bool = False) -> bool:
    """Commit these dots of ``WRITER``, and return whether the clock is then complete."""
    group_commit = node.replica.group_commit
    (group_commit.stage_many_dots if many else group_commit.stage_dots)([Dot(WRITER, c) for c in counters])
    node.write(kv("commit"), b"1")
    return group_commit.is_clock_complete


@pytest.mark.parametrize("many", [False, True])
def test_clock_is_incomplete_until_it_covers_what_it_dropped_even_after_a_restart(many: bool) -> None:
    node, top = ManualReplica(), 10 * CLOCK_RANGES_MAX
    assert commit_dots(node, [*range(1, 2 * CLOCK_RANGES_MAX - 1, 2), top])
    assert not commit_dots(node, [top - 100], many=many)
    assert not commit_dots(node, range(1, 2 * CLOCK_RANGES_MAX))
    assert len(node.replica.group_commit.committed_clock.ranges[WRITER]) == 2, "far below the limit"
    node = node.crash_and_restart(start=2)
    assert not commit_dots(node, [])
    assert commit_dots(node, [top - 100]), "gaps that were never stored here do not matter"


def test_counters_that_a_restart_skipped_are_not_awaited() -> None:
    node, resumed = ManualReplica(), first_counter(0, WALL_MS)
    before, after = range(1, 1_000), range(resumed, resumed + 1_000)
    assert not commit_dots(node, [*before[::2], *after[::2]])
    assert commit_dots(node, [*before, *after])


@pytest.mark.parametrize(("counters", "is_complete"), [([1, 2], True), ([1, 3], False)])
def test_directory_of_the_last_release_is_trusted_only_without_gaps(counters, is_complete: bool) -> None:
    node = ManualReplica()
    commit_dots(node, counters)
    del node.store._meta[META_OMISSIONS]
    assert commit_dots(node.crash_and_restart(start=2), []) == is_complete


def test_clock_is_incomplete_while_it_is_rebuilt() -> None:
    node = ManualReplica()
    node.write(kv("k"), b"1")
    node = ManualReplica(store=node.store.reopen(), start=2, lost_rows=True)
    group_commit = node.replica.group_commit
    assert not group_commit.is_clock_complete
    run([node], 3_000)
    assert group_commit.is_clock_complete
