"""Every cell of the health table holds during its condition, and all observers recover afterward."""

from contextlib import closing

import pytest

from tests.faults.calls import converged
from tests.faults.conftest import MakeCluster
from tests.faults.health.cluster import three_nodes
from tests.faults.health.conditions import CONDITIONS
from tests.faults.health.observers import Observers
from tests.faults.health.table import HEALTHY, TABLE
from tests.releases.nodes import check_no_errors
from tests.waiting import until

pytestmark = pytest.mark.faults


@pytest.mark.parametrize("condition", TABLE, ids=lambda name: name.replace(" ", "-"))
def test_every_observer_reacts_as_the_table_says_and_recovers(
    make_cluster: MakeCluster, condition: str
) -> None:
    with three_nodes(make_cluster(3)) as cluster, closing(CONDITIONS[condition](cluster)) as steps:
        next(steps)  # configures the nodes
        cluster.start()
        with Observers(cluster) as observers:
            observers.connect()

            next(steps)  # begins the condition
            assert observers.observe(TABLE[condition])._asdict() == TABLE[condition]._asdict()

            next(steps, None)  # ends it
            cluster.wait_healthy()
            until(lambda: converged(cluster.nodes), "the nodes converge", pause_s=0.5)
            observers.check_clients_work()
        with Observers(cluster) as observers:
            observers.connect()
            assert observers.observe(HEALTHY)._asdict() == HEALTHY._asdict()
        check_no_errors(cluster.nodes)
