"""The simulator requires no session guarantee across clusters, and no trimmed history before its cleanup."""

from dataclasses import replace
from random import Random
from unittest.mock import Mock, call

import pytest

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Kind, ReplicaId, make_key
from kvgossip.sim.clients.session_clients import SessionClients
from kvgossip.sim.experiments.harness import Harness
from kvgossip.sim.run import Simulation


@pytest.mark.parametrize(
    ("is_foreign", "is_node_later", "lacks_writes", "session_count"),
    [(True, True, True, 2), (False, True, True, 1), (True, False, True, 1), (True, True, False, 1)],
)
def test_session_ends_only_at_a_later_horizon_of_another_cluster_that_lacks_its_writes(
    is_foreign: bool, is_node_later: bool, lacks_writes: bool, session_count: int
) -> None:
    cluster = Harness(1, 0).cluster
    (node,) = cluster.nodes
    horizon = replace(INITIAL_HORIZON, number=2)
    cluster.feed(node, lambda replica, _: replica._components.horizon_state.observe(horizon))
    clients = SessionClients(
        cluster, node.secret, Random, keys=[make_key(Kind.KV, b"k")], count=0, reader_count=1
    )
    (client,) = clients._clients
    seen = NodeClock({ReplicaId(1): ((1, 1),)} if lacks_writes else {})
    client.gc_horizon = replace(INITIAL_HORIZON, number=1 if is_node_later else 3, seen=seen)
    cluster_ids = cluster.cluster_id_by_horizon
    cluster_ids[client.gc_horizon.id] = "another" if is_foreign else cluster_ids[horizon.id]
    clients._act(client)
    assert client.session_count == session_count


def test_final_check_waits_for_the_history_cleanup_after_the_last_collection() -> None:
    simulation = Mock(_scheduler=Mock(now_us=0), _find_garbage=list)
    Simulation._wait_for_gc(simulation)
    assert simulation.method_calls[-2:] == [call._wait_for_cleanup(), call._check_final_state()]
