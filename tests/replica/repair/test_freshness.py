"""Staleness grows while a node sleeps or cannot store writes, but not because of housekeeping."""

from dataclasses import replace

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.model.health import HealthProblem
from kvgossip.replica.gc import scanner, tombstone_collector
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica, is_gossip, kv, run, with_tuning
from tests.simulation.scenarios import reads as read_scenarios
from tests.suites import cases

HOUR_MS = 3_600_000
ROW_COUNT = 100
TUNING = with_tuning(frontier_interval_ms=6_000, expired_kept_ms=1_000, clock_drift_ms_max=500)


class Sleeper(ManualReplica):
    suspended_ms = stepped_ms = 0

    @property
    def now(self) -> Now:
        wall_ms = self.wall_ms + self.ms + self.suspended_ms + self.stepped_ms
        return Now(self.ms, wall_ms, self.suspended_ms, self.stepped_ms)


def cluster(size: int) -> list[Sleeper]:
    nodes = [Sleeper(f"n{n}", seeds=["n1"] * (n > 1), tuning=TUNING, start=n) for n in range(1, size + 1)]
    run(nodes, 2_000)
    return nodes


def staleness_ms(node: ManualReplica) -> int:
    age_ms = node.replica.staleness_ms(node.now)
    assert age_ms is not None
    return age_ms


def is_collecting(node: ManualReplica) -> bool:
    return node.replica._components.tombstone_collector.is_collecting


@pytest.fixture(autouse=True)
def slow_scans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanner, "STEP_ROWS", 1)
    monkeypatch.setattr(tombstone_collector, "STEP_MS", 500)


def start_scan(nodes: list[Sleeper], kind: str = "gc") -> None:
    """Give the nodes enough tombstones or expired values for 50 s, and run until they scan them."""
    writer = nodes[0]
    value = None if kind == "gc" else Value(b"v", "", writer.now.wall_ms + 100)
    writer.submit([Write(kv(f"old/{n}"), value) for n in range(ROW_COUNT)])
    while not all(map(is_collecting, nodes)):
        assert writer.ms < 30_000
        run(nodes, 100)


def finish_scan(node: ManualReplica) -> None:
    scans = node.replica._components.tombstone_collector._scanner
    while scans.has_scans:
        scans.step(0, node.now)
    node.replica.handle_timer(node.now)
    node.perform_effects()


# -- housekeeping


@cases("kind", ["gc", "sweep", "gc at the peer", "gc at the reader"], quick=1)
def test_reads_pass_during_a_long_scan_while_clients_write(kind: str) -> None:
    reader, writer = nodes = cluster(2)
    start_scan(nodes, kind.split()[0])
    if " at " in kind:
        finish_scan(reader if kind.endswith("peer") else writer)
    for number in range(8):
        reader.request_anti_entropy()
        for step in range(4):
            writer.write(kv("hot"), b"%d %d" % (number, step))
            writer.write(kv(f"new/{number}/{step}"), b"v")
            run(nodes, 125)
        assert staleness_ms(reader) <= 500
        reader.replica.check_invariants()
    assert any(map(is_collecting, nodes))


def test_staleness_stays_low_without_reads_and_no_sync_is_claimed() -> None:
    n1, _ = nodes = cluster(2)
    start_scan(nodes)
    began_ms = n1.ms
    run(nodes, 20_000)
    assert all(map(is_collecting, nodes))
    assert max(map(staleness_ms, nodes)) <= 1_100
    assert not n1.replica.convergence_checks.synchronized_since(began_ms)


def test_a_write_that_gossip_missed_is_repaired_during_a_pass() -> None:
    n1, n2 = nodes = cluster(2)
    start_scan(nodes)
    n1.write(kv("missed"), b"v")
    written_ms = n2.ms
    while not n2.bodies(kv("missed")):
        assert staleness_ms(n2) >= n2.ms - written_ms
        assert n2.ms < written_ms + 5_000
        n2.request_anti_entropy()
        run(nodes, 100, drops=is_gossip)
    assert all(map(is_collecting, nodes))


def test_repair_during_a_pass_brings_back_nothing_that_was_collected() -> None:
    n1, n2 = nodes = cluster(2)
    start_scan(nodes)
    finish_scan(n2)
    n1.write(kv("from n1"), b"v")
    n2.write(kv("from n2"), b"v")
    n1.request_anti_entropy()
    run(nodes, 5_000, drops=is_gossip)
    assert is_collecting(n1)
    assert n1.bodies(kv("from n2")) == n2.bodies(kv("from n1")) == [b"v"]
    assert n2.store.tree.root.row_count == 2


def test_repair_waits_for_elements_whose_ttl_the_peers_may_have_removed() -> None:
    n1, _ = nodes = cluster(2)
    start_scan(nodes)
    run(nodes, tombstone_collector.STRICT_PAUSE_MS + 500)
    components = n1.replica._components
    collector, state = components.tombstone_collector, components.horizon_state
    assert collector.allows_repair(n1.ms)
    wall_ms = n1.now.wall_ms
    state.observe(
        replace(state.latest, number=state.latest.number + 1, expired_ms=wall_ms, cleared_ms=wall_ms)
    )
    assert not collector.allows_repair(n1.ms)
    n1.perform_effects()
    n1.commit()
    n1.advance(1_000)
    assert collector._scanner.has_collection_scans
    assert not collector.allows_repair(n1.ms)


# -- pauses


@pytest.mark.parametrize("clock", ["suspended_ms", "stepped_ms"])
def test_time_asleep_counts_until_the_next_exchange(clock: str) -> None:
    n1, _ = nodes = cluster(2)
    setattr(n1, clock, HOUR_MS)
    assert staleness_ms(n1) >= HOUR_MS
    n1.replica.handle_timer(n1.now)
    assert HOUR_MS <= staleness_ms(n1) < 2 * HOUR_MS
    run(nodes, 500)
    n1.request_anti_entropy()
    run(nodes, 100)
    assert staleness_ms(n1) <= 100


def test_exchanges_that_peers_open_count_again_after_a_round_trip() -> None:
    n1, n2 = nodes = cluster(2)
    n1.replica.begin_catch_up(HealthProblem.PAUSED, n1.now)
    for initiator in (n1, n2):
        run(nodes, 500)
        initiator.request_anti_entropy()
        run(nodes, 100)
        assert staleness_ms(n1) <= 100


@pytest.mark.parametrize("pause", ["freeze", "suspend", "unreported suspend"])
@pytest.mark.parametrize("frame", ["request", "response", "clock"])
def test_a_frame_that_waited_through_a_pause_proves_nothing(pause: str, frame: str) -> None:
    n1, n2 = nodes = cluster(2)
    if frame == "clock":
        start_scan(nodes)
    (n2 if frame == "request" else n1).request_anti_entropy()
    if frame == "clock":
        n1.advance(300)
    n1.deliver_to(n2)
    expected = {"request": messages.ExchangeOpen, "response": messages.ExchangeOpened}
    waiting = [codec.decode(send.data) for send in n2.sends]
    assert any(isinstance(message, expected.get(frame, messages.HandoverTold)) for message in waiting)
    if pause == "freeze":
        n1.ms += HOUR_MS
    else:
        n1.suspended_ms += HOUR_MS
    if pause != "unreported suspend":
        n1.replica.begin_catch_up(HealthProblem.PAUSED, n1.now)
    n1.ms += 1
    n2.deliver_to(n1)
    assert staleness_ms(n1) >= HOUR_MS


# -- disks


@pytest.mark.slow
@cases("fault", ["disk-stalled", "disk-full"], quick=1)
@cases("is_in_pass", [False, True], quick=1)
def test_nodes_that_cannot_store_a_write_grow_stale(
    fault: str, is_in_pass: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    healthy, *sick = nodes = cluster(3)
    if is_in_pass:
        start_scan(nodes)
    for node in sick:
        if fault == "disk-full":
            monkeypatch.setattr(type(node.replica.group_commit), "disk_full_reason", _full_unless(healthy))
        else:
            monkeypatch.setattr(node, "commit", lambda: None)
        node.replica.handle_vitals(Vitals(0, 0, 0, (fault,)), node.now)
    run(nodes, 1_000)
    healthy.write(kv("new"), b"v")
    written_ms = healthy.ms
    for _ in range(8):
        for node in sick:
            node.replica.exchanges.scheduler.request(sick[node is sick[0]].address, node.ms)
            node.request_anti_entropy()
        run(nodes, 500)
    for node in sick:
        assert not node.bodies(kv("new"))
        assert staleness_ms(node) >= node.ms - written_ms


def _full_unless(healthy: ManualReplica) -> property:
    return property(lambda self: None if self is healthy.replica.group_commit else "no space")


@pytest.mark.slow
def test_an_exchange_that_rejected_an_entry_counts_as_no_sync():
    """Both clocks omit the write, so they are equal, and the exchange completes without it."""
    scenario = read_scenarios._Scenario(0)
    harness, reader = scenario.harness, scenario.reader
    key = scenario.write_beyond_clock()
    reader.disk.store.full_reason = "simulated: no space is left"
    scenario.lose(messages.RumorPush)
    began_ms = reader.now(harness.scheduler.now_us).monotonic_ms
    harness.run(60_000)
    assert not harness.has_key(reader, key)
    assert not reader.running.convergence_checks.synchronized_since(began_ms)
    assert reader.running.staleness_ms(reader.now(harness.scheduler.now_us)) >= 60_000
    reader.disk.store.full_reason = None
    harness.run(60_000)
    assert harness.has_key(reader, key)
    assert reader.running.staleness_ms(reader.now(harness.scheduler.now_us)) < 30_000
