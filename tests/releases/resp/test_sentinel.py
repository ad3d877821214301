"""Nodes share a master with the last release, and beside 0.6.0, which drops the offer from their records."""

import pytest
from redis import ConnectionError as RedisConnectionError
from redis import ResponseError

from tests.releases.nodes import MixedCluster
from tests.releases.redis_values import connect, redis_flags
from tests.releases.release import CURRENT, LAST, SIXTH
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.long

ERRORS = (ResponseError, RedisConnectionError)


def named_by(node):
    with connect(node) as redis:
        return int(redis.execute_command("SENTINEL", "get-master-addr-by-name", "mymaster")[1])


def test_nodes_share_a_master_and_channels_with_the_last_release(shared, tmp_path):
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("sentinel", tmp_path, tmp_path / "secret") as cluster:
        for name, code in (("old", LAST.build(shared)), ("new", CURRENT)):
            cluster.add(name, code, flags=[*redis_flags(), "--redis-master", "shared"])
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


@pytest.mark.extended
def test_new_nodes_share_a_master_and_drop_the_announcements_of_an_old_nodes_clients(shared, tmp_path):
    (tmp_path / "secret").write_text("a secret for this test")
    with MixedCluster("sentinel", tmp_path, tmp_path / "secret") as cluster:
        cluster.add("old", SIXTH.build(shared), flags=redis_flags())
        for name in ("b", "c"):
            cluster.add(name, CURRENT, flags=[*redis_flags(), "--redis-master", "shared"])
        cluster.wait_converged()
        old, b, c = cluster.nodes
        until(lambda: named_by(b) == named_by(c) != named_by(old), "the new nodes agree", ignoring=ERRORS)
        with connect(old) as publisher, connect(b) as redis, redis.pubsub() as listener:
            listener.subscribe("+switch-master", "end")
            until(lambda: publisher.pubsub_numsub("end")[0][1], "the old node knows the subscriber")
            publisher.publish("+switch-master", "forged")
            publisher.publish("end", "end")
            for message in listener.listen():
                assert message["data"] != b"forged"
                if message["data"] == b"end":
                    break
