"""``bench partition --simulate``: it is deterministic, obeys the link flags, and agrees with real nodes."""

import asyncio
import csv
import json
import multiprocessing
from collections import Counter
from collections.abc import Coroutine
from concurrent.futures import Future
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvgossip.cli.lab import partition
from kvgossip.cli.main import main
from kvgossip.config import Mechanism, Tuning
from kvgossip.lab.partition import tasks
from kvgossip.lab.partition.clock import SimulatedLoop, now_s
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.measurements import ExperimentPlan, RunMeasurements
from kvgossip.lab.partition.metrics import (
    Figures,
)
from kvgossip.lab.partition.replication import Replication
from kvgossip.lab.partition.result import figures_of
from kvgossip.lab.partition.sides import Split
from kvgossip.lab.partition.simulated.network import Network
from kvgossip.lab.partition.simulated.nodes import SimulatedNode
from kvgossip.lab.partition.simulated.target import SimulatedTarget, simulate
from kvgossip.lab.partition.simulated.workers import simulate_all
from kvgossip.lab.partition.tasks import Progress
from kvgossip.lab.partition.workload import Digests, TypedKey
from kvgossip.lab.sim.hosts import address_of
from kvgossip.lab.sim.scheduler import SECOND, Scheduler
from kvgossip.model.ids import make_key
from kvgossip.replica.interface.effects import Send
from kvgossip.runtime.transport.link import IDLE_TIMEOUT_S
from kvgossip.runtime.transport.peer_state import REDIAL_WINDOW_S
from kvgossip.wire.handling import Lane
from tests.cli.commands import Captured
from tests.lab.partition.results import outcome
from tests.suites import cases

PLAN = ExperimentPlan(100, 100, 0.2)


def figures(shape: LinkShape | None, seed: int = 1) -> Figures:
    return figures_of(simulate(SimulatedTarget(2, shape, 2 if shape else 1, Tuning()), PLAN, seed))


def benchmark(flags: str, capsys: Captured) -> dict[str, Any]:
    assert main(["bench", "partition", *flags.split(), "-o", "json"]) == 0
    document: dict[str, Any] = json.loads(capsys.readouterr().out)
    return document


def test_tasks_and_events_share_the_simulated_time() -> None:
    scheduler = Scheduler()
    loop = SimulatedLoop(scheduler)

    async def wait() -> list[float]:
        await asyncio.sleep(3_600)
        slept_s, event = now_s(), asyncio.Event()
        scheduler.after(SECOND // 4, event.set)
        scheduler.after(SECOND // 4, loop.wake)
        await event.wait()
        return [slept_s, now_s()]

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        assert runner.run(wait()) == [3_600, 3_600.25]


@pytest.mark.slow
def test_the_traffic_before_and_after_compression_covers_the_same_frames() -> None:
    """Frames wait for a connection at the heal, and these nodes compress nothing."""
    for seed in (1, 2, 3):
        run = figures_of(simulate(SimulatedTarget(3, None, 1, Tuning()), ExperimentPlan(40, 40, 4.0), seed))
        assert run["sent_bytes"] == run["uncompressed_bytes"]


def test_simulated_run_verifies_every_key(monkeypatch: pytest.MonkeyPatch) -> None:
    read_all = SimulatedNode.read_all

    async def lose_first_key(node: SimulatedNode, names: list[TypedKey]) -> list[Digests]:
        found = await read_all(node, names)
        return [frozenset({0}), *found[1:]] if node.url == "n2" else found

    monkeypatch.setattr(SimulatedNode, "read_all", lose_first_key)
    run = simulate(SimulatedTarget(2, None, 1, Tuning()), ExperimentPlan(10, 10, 0.1), 1)
    assert (run.verification.key_count, run.verification.wrong_count) == (11, 1)


@pytest.mark.parametrize("sizes", [(1, 1), (1, 1, 1)])
def test_the_lost_writes_are_the_acknowledged_ones_that_no_node_holds(sizes, monkeypatch):
    write, acknowledged = SimulatedNode.write, []

    async def record(node, operation):
        dot, timestamp = await write(node, operation)
        acknowledged.append((node, make_key(operation.name.kind, operation.name.key.encode()), dot))
        return dot, timestamp

    monkeypatch.setattr(SimulatedNode, "write", record)
    run = simulate(SimulatedTarget(len(sizes), None, 1, Tuning(), split=Split(sizes)), PLAN, 1)
    lost = [dot for node, key, dot in acknowledged if dot not in node.replica.rows.get(key).dots()]
    assert figures_of(run)["lost_writes"] == len(lost) == 20


def test_duplicates_of_ordinary_writes_are_also_reported_per_receiving_node() -> None:
    run = simulate(SimulatedTarget(3, None, 1, Tuning()), ExperimentPlan(10, 10, 0.1), 1)
    run.replication = Replication([1.0, 2.0], Counter({("rumor", "duplicates"): 6}))
    reported = figures_of(run)
    assert (reported["duplicates_per_write"], reported["duplicates_per_write_per_node"]) == (3, 1.5)


def test_interrupted_sweep_keeps_runs_that_overtook_a_longer_one(monkeypatch: pytest.MonkeyPatch) -> None:
    unfinished: Future[RunMeasurements] = Future()
    finished: Future[RunMeasurements] = Future()
    finished.set_result(outcome())
    pool = SimpleNamespace(
        submit=lambda _, target, *__: unfinished if target.node_count == 3 else finished,
        shutdown=unfinished.cancel,
    )
    monkeypatch.setattr("kvgossip.lab.partition.simulated.workers.ProcessPoolExecutor", lambda *_, **__: pool)
    scenarios = [(SimulatedTarget(count, None, 1, Tuning()), PLAN, {}) for count in (2, 3)]
    outcomes: list[list[RunMeasurements]] = [[], []]

    async def interrupt() -> None:
        task = asyncio.create_task(simulate_all(scenarios, [1], outcomes, Progress()))
        asyncio.get_running_loop().call_soon(task.cancel)
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(interrupt())
    assert outcomes == [[finished.result()], []]


@pytest.mark.slow
def test_run_depends_only_on_its_seed() -> None:
    shape = LinkShape(0.05, 100_000, 0.05)
    assert figures(shape) == figures(shape) != figures(shape, seed=2)


@pytest.mark.slow
def test_link_delays_limits_compresses_and_loses() -> None:
    assert figures(LinkShape(0.4))["converged_s"] > 0.2
    narrow = figures(LinkShape(bytes_per_s=8_000))
    assert narrow["converged_s"] > narrow["link_bytes"] / 2 / 8_000 / 2 > 0.1
    assert narrow["sent_bytes"] < narrow["uncompressed_bytes"]
    assert narrow["link_lost_segments"] == 0 < figures(LinkShape(0.05, None, 0.5))["link_lost_segments"]


@pytest.mark.slow
@pytest.mark.parametrize(("zone_count", "partition_s"), [(2, 10.0), (2, 2.0), (1, 10.0)])
def test_handshakes_do_not_crowd_out_the_heal_of_a_narrow_link(zone_count: int, partition_s: float) -> None:
    target = SimulatedTarget(16, LinkShape(0.08, 64_000), zone_count, Tuning())
    heal = figures_of(simulate(target, ExperimentPlan(500, 50, partition_s), 1))
    assert heal["link_bytes"] < (150_000 if zone_count > 1 else 75_000)
    assert heal["converged_s"] < 2, "in simulated time"


@pytest.mark.slow
def test_sweep_says_that_it_is_simulated_and_ends_its_workers(capsys: Captured) -> None:
    children = set(multiprocessing.active_children())
    sweep = benchmark("--simulate --vary nodes=2,3 --runs 1 --keys 20 --duration 1s --fanout 1", capsys)
    assert set(multiprocessing.active_children()) <= children
    assert (sweep["source"], sweep["is_complete"], sweep["is_correct"]) == ("simulated", True, True)
    for node_count, point in zip((2, 3), sweep["points"], strict=True):
        assert (point["parameters"]["nodes"], point["parameters"]["tuning"]["fanout"]) == (node_count, 1)
        assert "does not model CPU time" in point["parameters"]["note"]
        assert [run["replication_writes"] for run in point["runs"]] == [200]
        assert not {"read_p50_ms", "write_p50_ms", "load_average"} & point["median"].keys()


@pytest.mark.slow
def test_real_and_simulated_nodes_agree_on_entries_and_bytes(capsys: Captured) -> None:
    flags = "--nodes 2 --keys 400 --differences 200 --duration 500ms --runs 3 --mechanism anti-entropy"
    flags += " --anti-entropy-interval 500ms"
    real, simulated = (benchmark(each, capsys)["runs"] for each in (flags, f"{flags} --simulate"))
    for one, other in zip(real, simulated, strict=True):
        for name in ("differing_keys", "writes", "verified_keys", "missing_entries", "anti_entropy_entries"):
            assert one[name] == other[name], name
        # A write that wins on one cluster may lose on the other, and a delete is smaller than a put.
        assert one["lacked_bytes"] == pytest.approx(other["lacked_bytes"], rel=0.1)

    def bytes_per_arrival(run: Figures) -> float:
        return run["anti_entropy_bytes"] / (run["missing_entries"] + run["superseded"] + run["duplicates"])

    # Timing decides whether both nodes start an exchange. That only adds bytes, so compare the best runs.
    assert min(map(bytes_per_arrival, real)) == pytest.approx(min(map(bytes_per_arrival, simulated)), rel=0.2)


@pytest.mark.parametrize(
    ("flags", "counts"),
    [
        ("--simulate", (1, 200)),
        ("--simulate --vary nodes=2,32", (10, 200)),
        ("--simulate --vary nodes=2,64", (5, 50)),
        ("--keys 500 --vary nodes=2,3", (5, 50)),
    ],
)
def test_the_default_numbers_of_runs_and_timed_writes(flags, counts, monkeypatch):
    def check(scenarios, run_count, **_):
        assert {(run_count, each.plan.timed_write_count) for each in scenarios} == {counts}
        return []

    monkeypatch.setattr(partition, "run_partition", check)
    assert main(["bench", "partition", *flags.split()]) == 0


@pytest.mark.slow
def test_a_seed_has_the_same_wait_for_a_redial_at_every_point() -> None:
    targets = [SimulatedTarget(2, None, 1, Tuning(exchange_interval_ms=ms)) for ms in (500, 10_000)]
    for seed in (1, 2):
        often, seldom = (simulate(target, ExperimentPlan(20, 20, 6), seed).reconnect_s for target in targets)
        assert often == pytest.approx(seldom, abs=0.02)


@pytest.mark.slow
def test_the_link_carries_the_handshakes_of_a_reconnection() -> None:
    run = simulate(SimulatedTarget(2, LinkShape(0.1), 2, Tuning()), ExperimentPlan(20, 20, 6), 1)
    assert run.link_bytes == pytest.approx(run.frame_bytes + 9_600, rel=0.1), "both nodes dial"


@pytest.mark.slow
def test_a_row_of_the_csv_can_be_repeated_from_its_seed(capsys):
    def rows(flags):
        assert main(f"bench partition --simulate --nodes 2 --duration 1s -o csv {flags}".split()) == 0
        return list(csv.DictReader(capsys.readouterr().out.splitlines()))

    swept = rows("--vary keys=20,30 --runs 2 --seed 7")
    assert [f"{row['keys']} {row['seed']}" for row in swept] == ["20 7", "20 8", "30 7", "30 8"]
    assert rows("--keys 30 --seed 8") == swept[-1:]


@pytest.mark.slow
def test_markdown_leaves_everything_but_the_table_to_stderr(capsys):
    flags = "--simulate --nodes 2 --keys 100 --duration 1s --profile wan -o markdown --metrics lost_writes"
    assert main(["bench", "partition", *flags.split()]) == 0
    out, err = capsys.readouterr()
    assert out == "| Lost a conflict |\n| --: |\n| 2 |\n"
    assert "the wan profile" in err


@pytest.mark.slow
def test_a_long_run_reports_its_steps(capsys, monkeypatch):
    monkeypatch.setattr(tasks, "REPORT_INTERVAL_S", 0)
    assert main(["bench", "partition", "--simulate", "--nodes", "2", "--keys", "20", "--duration", "1s"]) == 0
    assert "nodes, 100%\n" in capsys.readouterr().err


@pytest.mark.slow
def test_the_timed_writes_are_not_sent_again_in_the_heal() -> None:
    target = SimulatedTarget(2, None, 1, Tuning(mechanism=Mechanism.ANTI_ENTROPY))
    plan = ExperimentPlan(2_000, 20, 5, times_replication=True)
    assert [figures_of(simulate(target, plan, seed))["duplicates"] for seed in (1, 2)] == [0, 0]


@pytest.mark.slow
def test_rumors_take_part_only_in_a_tiny_heal() -> None:
    target = SimulatedTarget(9, None, 1, Tuning(mechanism=Mechanism.RUMORS, fanout=2, own_fanout=2))
    tiny, larger = (figures_of(simulate(target, ExperimentPlan(100, count, 10), 1)) for count in (50, 100))
    assert tiny["rumors_entries"] > tiny["missing_entries"] / 4
    assert larger["rumors_entries"] < larger["missing_entries"] / 10


@pytest.mark.slow
@cases(("duration_s", "limit_s"), [(0.5, 0.15), (2.0, 0.15), (5.0, 0.35)], ci=2)
def test_a_heal_waits_for_the_next_dial_but_for_no_timeout(duration_s: float, limit_s: float) -> None:
    outcome = simulate(SimulatedTarget(2, None, 1, Tuning()), replace(PLAN, partition_s=duration_s), seed=1)
    assert 0.02 < outcome.reconnect_s < outcome.converged_s < limit_s


def run_simulated(coroutine: Coroutine[Any, Any, None], scheduler: Scheduler) -> None:
    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(scheduler)) as runner:
        runner.run(coroutine)


class TwoHosts:
    """A network on which one mock host sends to another."""

    def __init__(self) -> None:
        self.scheduler, self.sides = Scheduler(), Split().sides(2)
        hosts = [Mock(address=address_of(n), frame_bytes_sent=0, frame_bytes_saved=0) for n in range(2)]
        self.source, self.target = hosts
        for host in hosts:
            host.is_dial_optional.return_value = False
        self.network = Network(self.scheduler, Random(1), None, has_zones=False)
        self.network.attach(hosts, self.sides)

    @property
    def received(self) -> list[bytes]:
        return [call.args[1] for call in self.target.receive.call_args_list]

    def send(self, frame: bytes, *, then_wait_s: float = 0) -> None:
        self.network.send(self.source.address, Send(self.target.address, frame, Lane.WRITES))
        self.scheduler.run_until(self.scheduler.now_us + round(then_wait_s * SECOND))

    def send_during_partition(self, frame: bytes, cut_s: float) -> None:
        async def partition_and_heal() -> None:
            await self.network.cut(self.sides)
            self.send(frame, then_wait_s=cut_s)
            assert frame not in self.received
            assert not self.network.has_crossed()
            await self.network.heal()
            await asyncio.sleep(10)

        run_simulated(partition_and_heal(), self.scheduler)


@pytest.mark.parametrize("is_open", [True, False])
@pytest.mark.parametrize(("cut_s", "is_delivered"), [(0.5, True), (10.0, False)])
def test_a_frame_that_a_partition_held_up_is_delivered_unless_it_timed_out(
    cut_s: float, is_delivered: bool, is_open: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Network, "_redial_delay_us", lambda *_: 5 * SECOND)  # no side dial comes first
    hosts = TwoHosts()
    if is_open:
        hosts.send(b"first", then_wait_s=1)
    hosts.send_during_partition(b"held", cut_s)
    assert (b"held" in hosts.received) == hosts.network.has_crossed() == is_delivered


@pytest.mark.parametrize(("cut_s", "connection_count"), [(REDIAL_WINDOW_S - 1, 1), (REDIAL_WINDOW_S + 1, 0)])
def test_a_lost_peer_is_redialed_only_while_it_is_needed(cut_s: float, connection_count: int) -> None:
    hosts = TwoHosts()
    hosts.send_during_partition(b"lost", cut_s)
    assert hosts.target.handle_connected.call_count == connection_count


@pytest.mark.parametrize(("pause_s", "connection_count"), [(IDLE_TIMEOUT_S - 1, 1), (IDLE_TIMEOUT_S + 1, 3)])
def test_an_idle_connection_is_closed_and_reopens_on_demand(pause_s: float, connection_count: int) -> None:
    hosts = TwoHosts()
    for frame in (b"1", b"2", b"3"):
        hosts.send(frame, then_wait_s=pause_s)
    assert hosts.received == [b"1", b"2", b"3"]
    assert hosts.target.handle_connected.call_count == connection_count


def test_nodes_publish_their_merkle_roots_in_their_member_records() -> None:
    async def write_and_wait() -> None:
        async with SimulatedTarget(2, None, 1, Tuning()).open(Progress()) as cluster:
            writer, other = cluster.nodes
            await writer.put("key", b"value")
            await asyncio.sleep(15)
            assert [each.member.entries for each in other.replica.members(other._now())] == [1, 1]

    run_simulated(write_and_wait(), Scheduler())


def test_an_optional_dial_is_not_repeated_after_a_partition() -> None:
    hosts = TwoHosts()
    hosts.source.is_dial_optional.return_value = True
    hosts.send_during_partition(b"anyone there?", 10.0)
    assert not hosts.target.handle_connected.call_count
