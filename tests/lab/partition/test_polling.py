"""The benchmark polls sparingly, but still sees the end of a heal in time."""

import asyncio
from collections import Counter
from functools import partial
from random import Random
from unittest.mock import AsyncMock, Mock

import pytest

from kvgossip.lab.partition.clock import SimulatedLoop, now_s
from kvgossip.lab.partition.effects import compare_points
from kvgossip.lab.partition.experiment import Cluster, _Experiment
from kvgossip.lab.partition.measurements import ExperimentPlan, HealSample
from kvgossip.lab.partition.node_client import NodeStatus, statuses_of
from kvgossip.lab.partition.polling import REAL_BACKOFF, SIMULATED_BACKOFF
from kvgossip.lab.partition.sides import Split
from kvgossip.lab.partition.tasks import Progress
from kvgossip.lab.sim.scheduler import Scheduler
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import ReplicaId


@pytest.mark.parametrize("busy_response_s", [0.001, 0.06])
@pytest.mark.parametrize("heal_s", [0.05, 1.0, 30.0])
def test_few_polls_see_the_end_of_a_heal_within_100_ms(heal_s: float, busy_response_s: float) -> None:
    cluster = Cluster([Mock(), Mock()], Split().sides(2), Mock(), "bench/")
    experiment = _Experiment(cluster, ExperimentPlan(1, 1, 1.0), Random(1), Progress())
    polls_s = []

    async def has_healed() -> bool:
        polls_s.append(now_s())
        is_healed = now_s() >= heal_s
        await asyncio.sleep(0.01 if is_healed else busy_response_s)
        return is_healed

    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(Scheduler())) as runner:
        runner.run(experiment._wait(has_healed, "no heal", 0.015))
        assert runner.get_loop().time() - polls_s[-2] <= 0.1
    assert len(polls_s) <= 20 + 12 * heal_s


@pytest.mark.parametrize(("missing_count", "polls_min", "polls_max"), [(100, 15, 25), (100_000, 6, 8)])
def test_a_large_heal_is_polled_less_often_once_the_sides_have_reconnected(
    missing_count: int, polls_min: int, polls_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    reconnected_s, healed_s = 0.1, 0.6

    def status_of(index: int) -> NodeStatus:
        root = "equal" if now_s() >= healed_s else str(index)
        return NodeStatus("", "", "", root, NodeClock({ReplicaId(index): ((1, 1),)}), {}, 0, {}, {})

    nodes = [Mock(status=AsyncMock(side_effect=partial(status_of, index))) for index in range(5)]
    cluster = Cluster(nodes, Split().sides(5), Mock(), "bench/")
    experiment = _Experiment(cluster, ExperimentPlan(1, 1, 1.0), Random(1), Progress())
    monkeypatch.setattr(experiment, "_has_crossed", AsyncMock(side_effect=lambda: now_s() >= reconnected_s))
    outcome = experiment._outcome
    outcome.lacked = [[], [], [], [], [Mock()] * missing_count]
    outcome.samples.append(HealSample(0.0, Counter()))

    async def follow_heal() -> None:
        await experiment._follow_heal(await statuses_of(nodes))

    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(Scheduler())) as runner:
        runner.run(follow_heal())
    assert outcome.reconnect_s == pytest.approx(reconnected_s, abs=0.015)
    assert healed_s <= outcome.samples[-1].at_s <= healed_s + 0.1
    assert polls_min <= sum(sample.is_reconnected for sample in outcome.samples) <= polls_max


def test_a_difference_of_one_poll_is_no_effect() -> None:
    times_s = [[1.0] * 3, [1.08] * 3]
    assert not compare_points(times_s, [(0, 1)], REAL_BACKOFF)[0].is_effect
    assert compare_points(times_s, [(0, 1)], SIMULATED_BACKOFF)[0].is_effect
