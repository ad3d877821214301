"""The simulator requires no session guarantee across clusters, and no trimmed history before its cleanup."""

from dataclasses import replace
from random import Random
from unittest.mock import Mock, call

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Kind, ReplicaId, make_key
from tests.simulation.clients.session_clients import SessionClients
from tests.simulation.experiments.harness import Harness
from tests.simulation.run import Simulation


def count_sessions(*, is_foreign: bool = True, is_node_later: bool = True, lacks_writes: bool = True) -> int:
    cluster = Harness(1, 0).cluster
    (node,) = cluster.nodes
    horizon = replace(INITIAL_HORIZON, number=2)
    cluster.feed(node, lambda replica, _: replica.horizon_state.observe(horizon))
    clients = SessionClients(
        cluster, node.secret, Random, keys=[make_key(Kind.KV, b"k")], count=0, reader_count=1
    )
    (client,) = clients._clients
    seen = NodeClock({ReplicaId(1): ((1, 1),)} if lacks_writes else {})
    client.gc_horizon = replace(INITIAL_HORIZON, number=1 if is_node_later else 3, seen=seen)
    cluster_ids = cluster.cluster_id_by_horizon
    cluster_ids[client.gc_horizon.id] = "another" if is_foreign else cluster_ids[horizon.id]
    clients._act(client)
    return client.session_count


def test_session_ends_only_at_a_later_horizon_of_another_cluster_that_lacks_its_writes() -> None:
    assert count_sessions() == 2, "the session went on"
    assert count_sessions(is_foreign=False) == 1
    assert count_sessions(is_node_later=False) == 1
    assert count_sessions(lacks_writes=False) == 1


def test_final_check_waits_for_the_history_cleanup_after_the_last_collection() -> None:
    simulation = Mock(_scheduler=Mock(now_us=0), _find_garbage=list)
    Simulation._wait_for_gc(simulation)
    assert simulation.method_calls[-2:] == [call._wait_for_cleanup(), call._check_final_state()], "no cleanup"
