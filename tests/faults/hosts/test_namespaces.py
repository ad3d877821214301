"""Tests the network namespace helper that the fault tests use."""

import pytest

from tests.faults.conftest import MakeCluster
from tests.faults.namespaces import network

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_a_network_can_follow_another_at_once(make_cluster: MakeCluster) -> None:
    for _ in range(20):
        with network(make_cluster(2, joined=False).nodes) as net:
            assert len(net.sent_bytes()) == 2
