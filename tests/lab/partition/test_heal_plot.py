"""The curves of one run agree with what the nodes really hold."""

import pytest

from kvgossip.cli.lab.reporting.heal_plot import lacked_during_partition
from kvgossip.config import Mechanism, Tuning
from kvgossip.lab.partition import experiment
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.measurements import ExperimentPlan
from kvgossip.lab.partition.sides import Split
from kvgossip.lab.partition.simulated.target import SimulatedTarget, simulate
from kvgossip.lab.partition.workload import SurvivingWrite
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import ReplicaId, make_key
from tests.lab.partition.results import outcome


@pytest.mark.slow
@pytest.mark.parametrize(
    "target",
    [
        SimulatedTarget(3, None, 1, Tuning(), split=Split((1, 1, 1))),
        SimulatedTarget(3, None, 1, Tuning(), split=Split(is_one_way=True)),
        SimulatedTarget(3, LinkShape(0.02, 100_000), 2, Tuning(mechanism=Mechanism.RUMORS)),
    ],
    ids=["three sides", "one way", "slow link"],
)
def test_the_estimate_is_within_a_tenth_of_the_peak(target, monkeypatch):
    read_traffic, actual = experiment._Experiment._read_traffic, []

    def is_held(node, write):
        entry = node.replica.rows.get(make_key(write.name.kind, write.name.key.encode()))
        return entry is not None and write.dot in entry.dots()

    async def read_stores_too(self):
        pairs = zip(self._nodes, self._outcome.lacked, strict=False)
        actual.append([sum(not is_held(node, write) for write in writes) for node, writes in pairs])
        return await read_traffic(self)

    monkeypatch.setattr(experiment._Experiment, "_read_traffic", read_stores_too)
    run = simulate(target, ExperimentPlan(100, 100, 4.0), 1)
    for node in range(3):
        expected = [counts[node] for counts in actual[-len(run.samples) :]]
        assert run.lacked_after_heal(node) == pytest.approx(expected, abs=expected[0] / 10)
        assert lacked_during_partition(run, node, [0, run.healed_at_s - run.partitioned_at_s]) == [
            0,
            expected[0],
        ]
    assert lacked_during_partition(run, 2, [2.0]) == pytest.approx([len(run.lacked[2]) / 2], rel=0.3)


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        ([0, 0, 0, 0, 4, 10, 10], [10, 10, 10, 10, 6, 0, 0]),
        ([0, 30, 50, 50, 54, 60, 60], [10, 10, 10, 10, 6, 0, 0]),
        ([0] * 7, [10] * 6 + [0]),
    ],
    ids=["alone", "other clients before the reconnection", "nothing counted"],
)
def test_the_fall_follows_the_new_entries_of_the_node(counts: list[int], expected: list[int]) -> None:
    run = outcome()
    run.lacked[1] = [SurvivingWrite(0, run.workload.name_at(0), Dot(ReplicaId(1), 1), 100)] * 10
    run.samples = [
        each._replace(new_by_node=[0, count]) for each, count in zip(run.samples, counts, strict=True)
    ]
    assert run.lacked_after_heal(1) == pytest.approx(expected)
