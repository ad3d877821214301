"""The simulator tells a replica about its connections as the runtime does."""

import pytest

from kvgossip.replica.replica import Replica
from tests.simulation.experiments.harness import Harness
from tests.simulation.faults.deployment import Deployment, Seeds, Storage


@pytest.mark.parametrize(("fault", "count"), [("partition", 2), ("restart", 0)])
def test_only_the_same_two_processes_reconnect(monkeypatch, fault: str, count: int) -> None:
    calls, original = [], Replica.handle_reconnected
    monkeypatch.setattr(Replica, "handle_reconnected", lambda *call: (calls.append(call), original(*call)))
    harness = Harness(2, 1)
    first, second = harness.nodes
    heal = harness.partition([first], [second])
    key = harness.write(first, "key")
    harness.run(3_000)
    if fault == "restart":
        harness.cluster.crash(second, is_power_loss=False)
        harness.cluster.start(second)
    heal()
    assert harness.wait(lambda: harness.has_key(second, key), 20_000) is not None
    assert len(calls) == count


def test_a_late_timeout_spares_the_connection_that_replaced_the_failed_one() -> None:
    harness = Harness(2, 1)
    first, second = harness.nodes
    events: list[str] = []
    harness.cluster.log = lambda _node, message: events.append(message)
    heal = harness.partition([first], [second])
    for node in harness.nodes:
        harness.write(node, node.name)
        harness.run(200)
    heal()
    for number in range(100):  # these reconnect between the timeouts of the two ends
        harness.write(first, f"k{number}")
        harness.run(10)
    assert sum(event.startswith("reconnected") for event in events) == 1, "not one reconnection"


def test_a_displaced_process_is_refused_only_while_the_newer_one_runs() -> None:
    deployment = Deployment(0, [Storage.DURABLE] * 2, Seeds.FIRST, checkers=())
    peer, owner = deployment.nodes
    deployment.start(peer)
    deployment.start(owner)
    deployment.harness.run(3_000)
    copy = deployment.start_copy(owner)
    deployment.harness.run(3_000)
    key = deployment.harness.write(owner, "key")
    deployment.harness.run(12_000)
    assert deployment.cluster.read_process(peer).refused_ms > 10_000
    assert not deployment.harness.has_key(peer, key)
    deployment.crash(copy)
    assert deployment.harness.wait(lambda: deployment.harness.has_key(peer, key), 20_000) is not None
