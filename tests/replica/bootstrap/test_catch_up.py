"""After a restart or a pause, a node catches up with a ready peer, and some node always ends up ready."""

import pytest
from msgspec import structs

from kvgossip.model.health import ClockStep, HealthProblem
from kvgossip.replica.bootstrap.catch_up import CONTACT_MS, SILENCE_MS
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.membership.handshake import MEMBER_MESSAGES
from kvgossip.wire import messages
from tests.replica.bootstrap.scenarios import WAIT_MS_MAX, catch_up_cluster, is_catching_up
from tests.replica.manual_replica import ManualReplica, carries_data, is_a, kv, run


def restart(node: ManualReplica) -> ManualReplica:
    restarted = node.crash_and_restart(start=100 + int(node.address[1]))
    restarted.replica.begin_catch_up(HealthProblem.CATCHING_UP, restarted.now)
    return restarted


def test_a_restarted_node_catches_up_until_it_has_the_writes_that_it_missed() -> None:
    n1, n2 = catch_up_cluster(2)
    n1.write(kv("login"), b"valid")
    run([n1, n2], 1_000)
    n1.write(kv("login"), None)
    n2 = restart(n2)
    run([n1, n2], 2 * CONTACT_MS, drops=carries_data)
    assert n2.replica.catch_up.cause is HealthProblem.CATCHING_UP
    assert n2.replica.health_problems == (), "peers would stop repairing it"
    for _ in range(1_000):
        run([n1, n2], 10)
        assert is_catching_up(n2) == bool(n2.bodies(kv("login")))
    assert n2.event_names("catch-up-") == ["catch-up-ended"]


def test_writes_after_the_first_contact_do_not_prolong_the_wait() -> None:
    n1, n2 = catch_up_cluster(2)
    n2.replica.begin_catch_up(HealthProblem.PAUSED, n2.now)
    for number in range(100):
        n1.write(kv(f"k{number}"), b"v")
        run([n1, n2], 1)
    assert not n2.replica.group_commit.committed_clock.includes(n1.replica.group_commit.committed_clock)
    assert n2.event_names("catch-up-") == ["catch-up-ended"]


@pytest.mark.parametrize(("size", "wait_ms_max"), [(1, WAIT_MS_MAX), (2, 0)])
def test_a_single_node_never_waits_and_nor_does_one_with_a_limit_of_zero(size: int, wait_ms_max: int) -> None:
    assert not is_catching_up(restart(catch_up_cluster(size, wait_ms_max)[0]))


def test_a_node_that_reaches_nobody_waits_only_for_the_first_contact() -> None:
    node = restart(catch_up_cluster(2)[0])
    run([node], CONTACT_MS - 1)
    assert is_catching_up(node)
    run([node], 1)
    assert node.event_names("catch-up-") == ["catch-up-abandoned"]


def test_the_wait_has_a_limit_if_the_writes_never_arrive() -> None:
    n1, n2 = catch_up_cluster(2)
    n1.write(kv("missed"), b"v")
    n2 = restart(n2)
    run([n1, n2], WAIT_MS_MAX - 1, drops=carries_data)
    assert is_catching_up(n2)
    run([n1, n2], 1, drops=carries_data)
    assert n2.event_names("catch-up-") == ["catch-up-abandoned"]


def test_after_a_restart_of_all_nodes_the_one_with_the_newest_data_is_ready_first() -> None:
    nodes = catch_up_cluster(3)
    nodes[2].write(kv("last"), b"v")
    nodes = [restart(node) for node in nodes]
    run(nodes, CONTACT_MS - 1, drops=carries_data)
    assert [is_catching_up(node) for node in nodes] == [True, True, False]
    run(nodes, CONTACT_MS, drops=carries_data)
    assert [is_catching_up(node) for node in nodes] == [True, True, False]
    run(nodes, 10_000)
    assert [node.event_names("catch-up-") for node in nodes] == [["catch-up-ended"]] * 3


def test_nodes_that_all_lack_writes_do_not_wait_for_each_other() -> None:
    nodes = catch_up_cluster(3)
    for node in nodes:
        node.write(kv(node.address), b"v")
    nodes = [restart(node) for node in nodes]
    run(nodes, CONTACT_MS, drops=carries_data)
    assert not all(map(is_catching_up, nodes))


@pytest.mark.parametrize("ending", ["the data arrives", "the source crashes"])
def test_a_catch_up_that_has_timed_out_is_overdue_while_its_data_can_still_arrive(ending: str) -> None:
    n1, n2 = catch_up_cluster(2)
    n1.write(kv("missed"), b"v")
    n2 = restart(n2)
    run([n1, n2], WAIT_MS_MAX + 1_000, drops=carries_data)
    assert (n2.replica.catch_up.cause, n2.replica.catch_up.overdue_cause) == (None, HealthProblem.CATCHING_UP)
    run([n1, n2] if ending == "the data arrives" else [n2], 60_000)
    assert n2.replica.catch_up.overdue_cause is None


@pytest.mark.parametrize("failure", ["crash", "disk"])
def test_a_node_stops_waiting_for_a_source_that_has_failed(failure: str) -> None:
    n1, n2 = catch_up_cluster(2, catch_up_ms_max=600_000)
    n1.write(kv("missed"), b"v")
    n2 = restart(n2)
    run([n1, n2], 2 * CONTACT_MS, drops=carries_data)
    assert is_catching_up(n2)
    if failure == "disk":
        n1.replica.handle_vitals(Vitals(0, 0, 0, (HealthProblem.DISK_FULL,)), n1.now)
    run([n2] if failure == "crash" else [n1, n2], 30_000, drops=carries_data)
    assert n2.event_names("catch-up-") == ["catch-up-abandoned"]


@pytest.mark.parametrize(("poll", "is_accepted"), [("earlier", False), ("latest", True)])
def test_a_response_from_before_a_pause_does_not_count(poll: str, is_accepted: bool) -> None:
    n1, n2 = catch_up_cluster(2)
    n1.receive(n2, messages.HandoverAsk(1))
    (response,) = [message for message in n1.take_messages() if isinstance(message, messages.HandoverTold)]
    numbers = {}
    for name in ("earlier", "latest"):
        n2.replica.begin_catch_up(HealthProblem.PAUSED, n2.now)
        n2.advance(0)
        (numbers[name],) = [m.number for m in n2.take_messages() if isinstance(m, messages.HandoverAsk)]
    n2.receive(n1, structs.replace(response, number=numbers[poll]))
    assert is_catching_up(n2) != is_accepted


@pytest.mark.parametrize("departure", ["left", "crashed"])
def test_nodes_that_were_paused_together_skip_a_member_that_both_regard_as_gone(departure: str) -> None:
    n1, n2, n3 = nodes = catch_up_cluster(3)
    if departure == "left":
        n3.replica.leave(n3.now)
        run(nodes, 100)
    run([n1, n2], 20_000)
    for node in (n1, n2):
        node.replica.begin_catch_up(HealthProblem.PAUSED, node.now)
    run([n1, n2], 10)
    assert n1.event_names("catch-up-") == n2.event_names("catch-up-") == ["catch-up-ended"]


def test_a_member_that_has_left_is_awaited_if_the_peer_has_seen_it_return() -> None:
    n1, n2, n3 = nodes = catch_up_cluster(3)
    n3.replica.leave(n3.now)
    run(nodes, 100)
    run([n2, n3.crash_and_restart(start=103)], 2_000)
    for node in (n1, n2):
        node.replica.begin_catch_up(HealthProblem.PAUSED, node.now)
    run([n1, n2], 100, drops=is_a(MEMBER_MESSAGES))
    assert is_catching_up(n1)


def step_clock(*nodes: ManualReplica) -> None:
    for node in nodes:
        node.replica.begin_catch_up(HealthProblem.PAUSED, node.now, is_clock_step=True)


@pytest.mark.parametrize(("stepped_count", "running_count"), [(1, 3), (3, 3), (2, 2)])
def test_a_clock_step_is_harmless_if_a_peer_responds(stepped_count: int, running_count: int) -> None:
    nodes = catch_up_cluster(3)[:running_count]
    stepped = nodes[:stepped_count]
    step_clock(*stepped, *stepped)
    assert {node.replica.catch_up.clock_step for node in stepped} == {ClockStep.UNANSWERED}
    for duration_ms in (10, CONTACT_MS):
        run(nodes, duration_ms)
        assert {node.replica.catch_up.clock_step for node in stepped} == {ClockStep.HARMLESS}


@pytest.mark.parametrize(("size", "wait_ms_max"), [(1, WAIT_MS_MAX), (2, WAIT_MS_MAX), (2, 0)])
def test_a_clock_step_is_harmless_if_there_is_nobody_to_ask(size: int, wait_ms_max: int) -> None:
    node = catch_up_cluster(size, wait_ms_max)[0]
    run([node], 60_000 if wait_ms_max else 0)
    step_clock(node)
    assert node.replica.catch_up.clock_step is ClockStep.HARMLESS
    run([node], CONTACT_MS)
    assert node.replica.catch_up.clock_step is ClockStep.HARMLESS


def test_a_clock_step_was_a_pause_if_the_peers_stay_silent() -> None:
    node = catch_up_cluster(2)[0]
    step_clock(node)
    run([node], SILENCE_MS - 1)
    assert node.replica.catch_up.clock_step is ClockStep.UNANSWERED
    run([node], 10)
    assert node.replica.catch_up.clock_step is ClockStep.PAUSE


def test_a_clock_step_was_a_pause_if_the_peers_have_given_the_node_up() -> None:
    guest, *peers = catch_up_cluster(3)
    run(peers, 60_000)
    step_clock(guest)
    run([guest, *peers], 10)
    assert guest.replica.catch_up.clock_step is ClockStep.PAUSE


def test_a_clock_step_was_a_pause_if_the_node_stays_behind() -> None:
    n1, n2 = catch_up_cluster(2)
    n1.write(kv("missed"), b"v")
    step_clock(n2)
    run([n1, n2], 2 * CONTACT_MS, drops=carries_data)
    assert n2.replica.catch_up.clock_step is ClockStep.PAUSE


def test_a_clock_step_does_not_hide_a_restart() -> None:
    node = restart(catch_up_cluster(2)[0])
    step_clock(node)
    assert node.replica.catch_up.clock_step is ClockStep.PAUSE
