"""``KeysAdvance`` accepts skipped versions, and fails as soon as a node is further behind than its bound."""

import pytest

from kvgossip.lab.sim.scheduler import MS, SECOND
from tests.simulation.checkers.progress import Path
from tests.simulation.clients.hot_keys import DATA_TYPES, HotKey, HotKeyClients
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.checker import Violation


def test_bound_follows_from_the_transfer_time_of_one_version() -> None:
    path = Path(hop_count=2, round_trip_us=500 * MS, bytes_per_s=1_000, sharing_count=3, wait_us=15 * SECOND)
    assert path.lag_us_max(10_000) == (15 + 2 * 2 * (4 + 30)) * SECOND
    assert path._replace(bytes_per_s=None).lag_us_max(10_000) == (15 + 2 * 2 * 4) * SECOND


@pytest.mark.slow
@pytest.mark.parametrize("data_type", sorted(set(DATA_TYPES)))
def test_a_key_that_stops_advancing_is_reported_while_it_is_written(data_type: str) -> None:
    harness = Harness(2, seed=0)
    writer, reader = harness.nodes
    path = Path(hop_count=1, round_trip_us=0, bytes_per_s=None, sharing_count=1, wait_us=2 * SECOND)
    hot, cold = HotKey(data_type, 10, (writer,), 200 * MS), HotKey("kv", 10, (writer,), 0)
    clients = HotKeyClients(harness.cluster, [hot], cold, path)
    clients.run_until(lambda: clients.checker.advance_count >= 2)
    assert clients.checker.version_count >= 10

    harness.partition([writer], [reader])
    end_us = harness.scheduler.now_us + 3 * SECOND
    with pytest.raises(Violation, match=rf"KeysAdvance: n1 is .* behind on .*hot/{data_type}0"):
        clients.run_until(lambda: harness.scheduler.now_us >= end_us)
