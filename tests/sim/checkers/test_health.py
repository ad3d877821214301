"""The health problems that ``NodesAreHealthy`` accepts in a recovered cluster."""

from contextlib import nullcontext

import pytest

from kvgossip.model.health import HealthProblem
from kvgossip.replica.health.reporter import Vitals
from tests.simulation.checkers.recovery import NodesAreHealthy
from tests.simulation.clients.recovery import read_groups
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.checker import Violation


@pytest.mark.parametrize("is_clock_wrong", [True, False])
def test_only_a_node_with_a_wrong_clock_may_report_one(is_clock_wrong: bool) -> None:
    harness = Harness(3, seed=1)
    cluster, (node, other, _) = harness.cluster, harness.nodes
    (node if is_clock_wrong else other).clock.wall_offset_ms += 10_000
    vitals = Vitals(0, 0, 0, (HealthProblem.CLOCK_WRONG,))
    cluster.feed(node, lambda replica, now: replica.handle_vitals(vitals, now))
    with nullcontext() if is_clock_wrong else pytest.raises(Violation, match="reports clock-wrong"):
        NodesAreHealthy(cluster.history, cluster.oracle).on_recovered(read_groups(cluster))
