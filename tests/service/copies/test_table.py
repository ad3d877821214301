"""The states of a cluster, and the outcome of each request in them.

No outcome depends on speed. A request that must succeed may wait for a minute, and one that must fail needs a
message that never arrives.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from kvgossip.wire import messages
from kvgossip.wire.handling import Traffic
from tests.runtime.nodes import alive_count
from tests.service.copies.cells import ALL, Cells
from tests.service.copies.cluster import NAMES, empty_cluster
from tests.service.copies.front_ends import Goal, Outcome
from tests.service.copies.requests import Role
from tests.suites import slow
from tests.waiting import until

MAJORITY = Goal("majority")
SHORT_WAIT_S = 0.2

GOAL_MET = {
    Role.READ: Outcome.SUCCESS,
    Role.WRITE: Outcome.SUCCESS,
    Role.DELETE: Outcome.SUCCESS,
    Role.DEPENDENT: Outcome.SUCCESS,
    Role.CONFLICT: Outcome.CONFLICT,
    Role.MISS: Outcome.NOT_FOUND,
}
GOAL_MISSED = dict.fromkeys(Role, Outcome.REFUSED) | {Role.WRITE: Outcome.UNCONFIRMED}
STOPPED_BEFORE_WRITING = dict.fromkeys(Role, Outcome.REFUSED)
STOPPED_AFTER_WRITING = dict.fromkeys(Role, Outcome.UNCONFIRMED)


@pytest.fixture
def cluster(tmp_path):
    with empty_cluster(tmp_path) as cluster:
        yield cluster


# -- selections of cells


def every_cell(cell):
    return True


def sample(cell):
    return cell.request.name in ("get", "put", "put-if-absent")


def is_plain_write(cell):
    return cell.request.role is Role.WRITE and not cell.is_batch


def needs_no_backlog(cell):
    return is_plain_write(cell) or (cell.request.is_for_one_key and not cell.is_batch)


def changes_data(cell):
    return cell.request.changes_data


# -- selections of messages


def is_anti_entropy(message):
    return message.traffic is Traffic.EXCHANGE


def is_replication(message):
    return isinstance(message, messages.RumorPush) or is_anti_entropy(message)


def is_acknowledgment(message):
    return isinstance(message, messages.RumorAnswer | messages.WriteTold)


# -- steps that several states share


def start_with_data(cluster, select=every_cell, **options):
    cluster.start_three(**options)
    cells = Cells(cluster, select)
    cells.write_data()
    return cells


def start_behind(cluster, select):
    """Keep the latest writes and an unrelated one from ``own``, as a backlog on a slow link does."""
    cluster.start_three()
    cells = Cells(cluster, select)
    cells.write_old()
    cluster.inboxes["own"].holds = is_replication
    assert cluster.call("a", "PUT", f"/v1/kv/unrelated?{MAJORITY.query}").headers["kv-copies"] == "2/3"
    cells.write_latest(goal=MAJORITY)
    return cells


def is_behind(cluster):
    return cluster.call("own", "GET", "/v1/kv/unrelated").status == 404


def current_writer_id(cluster, name):
    dot = cluster.call(name, "PUT", f"/v1/kv/unrelated?{ALL.query}").headers["kv-dot"]
    return int(dot.partition("-")[0], 16)


def stop_peer(cluster):
    cluster.stop(cluster.servers["b"])
    until(lambda: cluster.inspect("own", alive_count) == 2, "the peer is known to be gone")
    assert cluster.call("own", "PUT", f"/v1/kv/unrelated?{MAJORITY.query}").headers["kv-copies"] == "2/3"


def check_explanations(cells):
    """Each write that is refused says that it has stored nothing."""
    refused = cells.keys(lambda cell: cell.request.role not in (Role.READ, Role.WRITE))
    assert refused <= cells.mentioning("nothing was stored")


# -- the states


@pytest.mark.slow
@pytest.mark.parametrize(
    ("copies", "stored_on"), [("majority", 2), pytest.param("all", 3, marks=pytest.mark.nightly)]
)
def test_a_healthy_cluster_meets_the_goal(cluster, copies, stored_on):
    cells = start_with_data(cluster)
    cells.send(Goal(copies))
    cells.check(GOAL_MET, stored_on=stored_on, reachable=3)


@pytest.mark.slow
@pytest.mark.parametrize("writer", ["own", pytest.param("b", marks=pytest.mark.nightly)])
def test_the_goal_is_met_after_the_writer_has_restarted(cluster, writer):
    cluster.start_three(on_disk=writer)
    cells = Cells(cluster)
    cells.write_old(writer)
    writer_id = current_writer_id(cluster, writer)
    cluster.stop(cluster.servers[writer])
    cluster.join(writer, is_on_disk=True)
    cluster.wait_until_connected()
    until(lambda: current_writer_id(cluster, writer) == writer_id, "the node reuses its writer ID")
    ranges = cluster.inspect(writer, lambda node: node.replica.group_commit.committed_clock.ranges[writer_id])
    assert len(ranges) == 2, "the restart has skipped counters"
    cells.write_latest(writer)
    cells.send(MAJORITY)
    cells.check(GOAL_MET, stored_on=2, reachable=3)


@pytest.mark.parametrize("select", [sample, slow(every_cell)])
def test_a_node_that_is_behind_serves_single_keys_before_its_backlog(cluster, select):
    cells = start_behind(cluster, lambda cell: select(cell) and needs_no_backlog(cell))
    cells.send(MAJORITY)
    assert is_behind(cluster)
    cells.check(GOAL_MET, stored_on=2, reachable=3)


@pytest.mark.slow
def test_a_node_that_is_behind_meets_the_goal_of_other_requests_after_its_backlog(cluster):
    cells = start_behind(cluster, lambda cell: not needs_no_backlog(cell))
    with cells.sending(MAJORITY):
        cells.wait_until_blocked()
        assert is_behind(cluster)
        cluster.release()
    cells.check(GOAL_MET, stored_on=2, reachable=3)


@pytest.mark.slow
def test_a_node_that_stays_behind_misses_the_goal_of_other_reads_and_deletes(cluster):
    cells = start_behind(
        cluster, lambda cell: cell.request.role in (Role.READ, Role.DELETE) and not needs_no_backlog(cell)
    )
    cells.send(Goal("majority", SHORT_WAIT_S))
    assert is_behind(cluster)
    cells.check(GOAL_MISSED, stored_on=1, reachable=3)


@pytest.mark.slow
def test_a_node_that_is_far_away_meets_the_goal(cluster):
    cells = start_with_data(cluster, own_zone="far")
    for name in NAMES:
        cluster.inboxes[name].delay_s = 0.275
    cells.send(MAJORITY)
    assert all(cluster.inboxes[name].delayed_count for name in NAMES)
    cells.check(GOAL_MET, stored_on=2, reachable=3)


@pytest.mark.slow
def test_a_majority_is_met_while_a_peer_is_down(cluster):
    cells = start_with_data(cluster, on_disk="b")
    stop_peer(cluster)
    cells.send(MAJORITY)
    cells.check(GOAL_MET, stored_on=2, reachable=2)


@pytest.mark.slow
def test_all_is_missed_while_a_peer_is_down(cluster):
    cells = start_with_data(cluster, on_disk="b")
    stop_peer(cluster)
    cells.send(Goal("all", SHORT_WAIT_S))
    cells.check(GOAL_MISSED, stored_on=1, reachable=2)
    check_explanations(cells)


@pytest.mark.slow
@pytest.mark.parametrize("select", [sample, slow(every_cell)])
def test_a_majority_is_missed_while_both_peers_are_silent(cluster, select):
    cells = start_with_data(cluster, select)
    cluster.inboxes["own"].holds = lambda message: True
    cells.send(Goal("majority", SHORT_WAIT_S))
    until(lambda: cluster.inboxes["own"].held, "a message is held")
    cells.check(GOAL_MISSED, stored_on=1, reachable=1)
    check_explanations(cells)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("goal", "ends_during_copy"), [(MAJORITY, every_cell), (ALL, is_plain_write)], ids=["majority", "all"]
)
def test_the_goal_is_met_while_a_node_joins(cluster, goal, ends_during_copy):
    cells, inbox = start_with_data(cluster), cluster.inboxes["joiner"]
    inbox.holds = is_anti_entropy
    with ThreadPoolExecutor(1) as thread:
        joined = thread.submit(cluster.join, "joiner")
        until(lambda: inbox.held and cluster.inspect("own", alive_count) == 4, "the copy has begun")
        with cells.sending(goal):
            cells.wait_for_results(ends_during_copy)
            cells.wait_until_blocked()
            assert not joined.done()
            cluster.release()
        joined.result()
    # The joiner may be one of the copies, but serves no reads yet.
    cells.check(GOAL_MET, stored_on=3 if goal is ALL else 2, reachable=4)


@pytest.mark.slow
def test_a_request_fails_if_its_node_stops_while_it_catches_up(cluster):
    cells = start_with_data(cluster, lambda cell: cell.request.role is not Role.WRITE)
    cluster.inboxes["own"].holds = lambda message: True
    with cells.sending(MAJORITY):
        cells.wait_until_blocked()
        assert cluster.wait_count
        cluster.stop_with_open_port("own")
    cells.check(STOPPED_BEFORE_WRITING, stored_on=0, reachable=1)


@pytest.mark.slow
def test_a_write_is_no_success_if_its_node_stops_before_the_acknowledgments(cluster):
    cells = start_with_data(cluster, changes_data)
    cluster.inboxes["own"].holds = is_acknowledgment
    with cells.sending(MAJORITY):
        cells.wait_until_stored("own")  # so a large job keeps writing while its first writes are unconfirmed
        assert cluster.wait_count
        cluster.stop_with_open_port("own")
    cells.check(STOPPED_AFTER_WRITING, stored_on=0, reachable=1)
