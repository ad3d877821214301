"""The disk space of deleted values is reclaimed automatically."""

import os

import pytest

from kvgossip.store.directory.files import used_bytes
from tests.faults.calls import ACKNOWLEDGED, Client, check_writes_survive, put
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

VALUE_BYTES = 1_000_000
DELETED = 150


def test_idle_node_reclaims_90_percent_of_deleted_space(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_TUNING_COMPACTION_QUIET_MS", "1000")  # default: three minutes
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    kept = {f"kept{number}": f"value {number}" for number in range(100)}
    for key, value in kept.items():
        assert put(node, key, value).status == 201
    client = Client(node)
    for number in range(DELETED):
        assert client.call("PUT", f"/v1/kv/{number}", os.urandom(VALUE_BYTES)).status in ACKNOWLEDGED
    before_bytes = used_bytes(node.data_dir)
    assert before_bytes > DELETED * VALUE_BYTES
    for number in range(DELETED):
        assert client.call("DELETE", f"/v1/kv/{number}").status == 204
    client.close()
    wanted_bytes = before_bytes - 0.9 * DELETED * VALUE_BYTES
    until(lambda: used_bytes(node.data_dir) < wanted_bytes, "nine tenths are free")
    check_writes_survive(node, kept)
