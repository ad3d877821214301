"""Takes three nodes through the manual's rotation of a secret that is wrapped or binary."""

from base64 import b64encode
from functools import partial
from itertools import permutations
from pathlib import Path
from random import Random

import pytest

from kvgossip.lab.local_cluster import LocalCluster
from tests.faults.calls import converged, has_key, put
from tests.faults.failover_clients import FailoverLoad
from tests.faults.forked_nodes import ForkedNode
from tests.faults.peers.restarts import REJECTION_EVENTS, events, know_each_other, restart
from tests.secret_rotation import check_tokens_are_accepted, rotation_files, wrap
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


def test_nine_restarts_keep_all_links_writes_and_tokens(tmp_path: Path) -> None:
    old = wrap(b64encode(Random(1).randbytes(64)), 64).strip()
    new = wrap(b64encode(Random(2).randbytes(1_000)), 76, b"\r\n")
    with LocalCluster(3) as cluster:
        nodes = cluster.nodes = [ForkedNode.like(node) for node in cluster.nodes]
        file = cluster.directory / "secret"
        file.write_bytes(old)
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        until(partial(know_each_other, nodes), "all know each other")
        with FailoverLoad(nodes) as load:
            for step, content in enumerate(rotation_files(tmp_path, old, new), start=1):
                file.write_bytes(content)
                for node in nodes:
                    restart(node)
                    until(partial(know_each_other, nodes), f"step {step}: {node.name} is back")
                    for issuer, receiver in permutations(nodes, 2):
                        check_tokens_are_accepted(issuer, receiver)
                    load.wait_for_writes(6)
        assert not load.failed
        assert load.failover_count, "no client noticed a restart"
        until(lambda: converged(nodes), "all have the same data")
        for node in nodes:
            assert not events(node, *REJECTION_EVENTS)
            assert not load.lost_at(node)


def test_a_binary_secret_is_replaced_by_restarting_all_nodes_at_once() -> None:
    with LocalCluster(2) as cluster:
        nodes = cluster.nodes = [ForkedNode.like(node) for node in cluster.nodes]
        for index, secret in enumerate((b"\xff\0" * 5 + b"\r" + b"\xfe" * 21, b"the new secret of all\n")):
            (cluster.directory / "secret").write_bytes(secret)
            for node in nodes:
                node.start()
            cluster.wait_ready(DEADLINE_S)
            until(partial(know_each_other, nodes), "all know each other")
            assert put(nodes[0], f"key-{index}", "v").status == 201
            until(partial(has_key, nodes[1], f"key-{index}"), "the write is replicated")
            assert has_key(nodes[1], "key-0")
            assert [node.stop() for node in nodes] == [0, 0]
