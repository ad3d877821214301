"""The final checks judge a watch client only after it has had the chance to see the last write."""

from random import Random

from tests.simulation.clients.watch_clients import WatchClients
from tests.simulation.experiments.harness import Harness


def test_watcher_is_caught_up_only_after_it_has_read_the_last_write() -> None:
    harness = Harness(1, seed=0)
    (node,) = harness.nodes
    watchers = WatchClients(harness.cluster, node.secret, Random, count=1)
    watchers.start()
    for number in range(5):  # a poll may follow a single write by chance
        key = harness.write(node, f"k{number}")
        assert harness.wait(lambda key=key: harness.has_key(node, key), 1_000, step_ms=1) is not None
        watchers.pin_to_nodes()
        assert harness.wait(lambda: watchers.are_caught_up, 30_000) is not None
        ((_, _, received, _),) = watchers.views()
        assert key in received, "the watcher lacks the last write"
