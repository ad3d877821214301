"""Nodes share a master with the last release."""

import pytest
from redis import ConnectionError as RedisConnectionError
from redis import ResponseError

from tests.releases.redis_values import connect, redis_flags
from tests.releases.release import CURRENT, LAST
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

ERRORS = (ResponseError, RedisConnectionError)


def named_by(node):
    with connect(node) as redis:
        return int(redis.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster")[1])


def test_nodes_share_a_master_and_channels_with_the_last_release(shared, cluster):
    cluster.add("old", LAST.build(shared), flags=[*redis_flags(), "--redis-master", "shared"])
    cluster.add("new", CURRENT, flags=redis_flags())
    cluster.wait_converged()
    old, new = cluster.nodes
    until(lambda: named_by(old) == named_by(new), "both releases agree", ignoring=ERRORS)
    with connect(old) as first, connect(new) as second:
        for channel, publisher, subscriber in (("to-new", first, second), ("to-old", second, first)):
            with subscriber.pubsub() as listener:
                listener.subscribe(channel)
                assert listener.get_message(timeout=DEADLINE_S)["type"] == "subscribe"
                publisher.publish(channel, "hello")
                assert listener.get_message(timeout=DEADLINE_S)["data"] == b"hello"


def test_upgraded_nodes_share_a_master_beside_a_node_that_names_itself(shared, cluster):
    cluster.add("old", LAST.build(shared), flags=[*redis_flags(), "--redis-master", "self"])
    for name in ("first", "second"):
        cluster.add(name, CURRENT, flags=redis_flags())
    cluster.wait_converged()
    old, first, second = cluster.nodes
    until(lambda: named_by(first) == named_by(second) != named_by(old), "two agree", ignoring=ERRORS)
