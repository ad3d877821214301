"""A node whose disk was replaced serves nothing until it has copied the data."""

import shutil

import pytest

from tests.faults.calls import Client, call, get
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

KEYS = 20_000


def test_node_with_a_new_disk_never_reports_an_existing_key_as_missing(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    start_and_wait(cluster)
    new = cluster.nodes[2]
    lines = b"".join(b'{"op":"put","key":"k%05d","value":"real"}\n' % i for i in range(KEYS))
    assert call(cluster.nodes[0], "POST", "/v1/batch", lines).status == 200
    assert new.stop() == 0
    shutil.rmtree(new.data_dir)
    new.start()
    statuses: list[int] = []

    def has_served_enough() -> bool:
        new.check_alive()
        response = get(new, f"k{KEYS - 1:05d}")
        created = Client(new).call("PUT", "/v1/kv/k00000", b"default", {"If-None-Match": "*"})
        assert response.status in (200, 503)
        assert created.status in (412, 503)
        statuses.append(response.status)
        return statuses.count(200) == 100

    until(has_served_enough, "it serves the last key", ignoring=OSError, pause_s=0.002)
    assert get(cluster.nodes[0], "k00000").body == b"real"
