"""Partitions of the peer network: both sides stay available, and converge after healing."""

import base64
import json
from itertools import cycle

import pytest

from tests.docker.api import Api
from tests.docker.cluster import NODES, Cluster, wait_value
from tests.docker.engine import DOCKER, attempt, run
from tests.docker.load import load
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.docker]

LEFT, RIGHT = ("n1", "n2"), ("n3", "n4", "n5")


def test_both_sides_of_a_partition_serve_and_converge_after_healing(cluster: Cluster) -> None:
    apis = cluster.apis()
    apis["n1"].put("cut/deleted-left", "old")
    apis["n1"].put("cut/deleted-right", "old")
    apis["n1"].put("cut/cart", "base", kind="mv")
    for api in apis.values():
        wait_value(api, "cut/deleted-left", "old")
        wait_value(api, "cut/deleted-right", "old")
    cluster.wait_converged()
    with load(list(apis.values()), "cut-load", retries=False) as written:
        cluster.partition("cut", ",".join(LEFT), ",".join(RIGHT))
        left, right = apis["n1"], apis["n4"]
        left.put("cut/left", "written on the left")
        right.put("cut/right", "written on the right")
        wait_value(apis["n2"], "cut/left", "written on the left")  # each side gossips within itself
        wait_value(apis["n5"], "cut/right", "written on the right")
        left.put("cut/both", "left")
        right.put("cut/both", "right, later")
        left.delete("cut/deleted-left")
        right.delete("cut/deleted-right")
        for side in (left, right):
            side.put("cut/cart", f"from {side is left}", kind="mv", context=_context(side, "cut/cart"))
        _wait_partition_detected(cluster)
        for name in LEFT:
            assert apis[name].value("cut/right") is None
            assert apis[name].value("cut/both") == "left"
            assert apis[name].value("cut/deleted-right") == "old"
        for name in RIGHT:
            assert apis[name].value("cut/left") is None
            assert apis[name].value("cut/both") == "right, later"
            assert apis[name].value("cut/deleted-left") == "old"
        status_lines = cluster.partition("status").splitlines()
        assert [line.partition(" (")[0] for line in status_lines] == [
            "n1: drops packets from n3 n4 n5",
            "n2: drops packets from n3 n4 n5",
            "n3: drops packets from n1 n2",
            "n4: drops packets from n1 n2",
            "n5: drops packets from n1 n2",
        ]
        assert all("(0 packets" not in line for line in status_lines), status_lines
        until(lambda: len(written.acknowledged) > 100, "the writers have written enough keys")
        cluster.partition("heal")
    assert not written.errors
    cluster.wait_converged()
    for api in apis.values():
        assert api.value("cut/left") == "written on the left"
        assert api.value("cut/right") == "written on the right"
        assert api.value("cut/both") == "right, later"
        assert api.value("cut/deleted-left") is None
        assert api.value("cut/deleted-right") is None
        assert _siblings(api.get("cut/cart", kind="mv").body) == {"from True", "from False"}
        for key in written.acknowledged:
            written.expect(key, api.value(key))


def test_one_way_partition_does_not_stop_replication(cluster: Cluster) -> None:
    """n2 drops packets from n1, so they cannot connect, and their writes travel through other nodes."""
    cluster.partition("cut", "--one-way", "n1", "n2")
    for number in range(20):
        cluster.api("n1").put(f"one-way/{number}", "to n2")
        cluster.api("n2").put(f"one-way/back/{number}", "to n1")
    wait_value(cluster.api("n2"), "one-way/19", "to n2")
    wait_value(cluster.api("n1"), "one-way/back/19", "to n1")
    until(lambda: "(0 packets" not in cluster.partition("status"), "packets were dropped", pause_s=0.5)
    (dropping,) = (line for line in cluster.partition("status").splitlines() if "drops packets from" in line)
    assert dropping.startswith("n2: drops packets from n1 (")


def test_a_node_without_its_network_serves_clients_and_comes_back(cluster: Cluster) -> None:
    cluster.partition("cut", "--disconnect", "n3")
    assert "n3: disconnected" in cluster.partition("status")
    cluster.wait_state("n3", "down", seen_by=("n1",))
    cluster.api("n3").put("alone/n3", "written alone")
    cluster.api("n1").put("alone/others", "written meanwhile")
    assert cluster.api("n3").value("alone/n3") == "written alone"
    assert cluster.api("n3").value("alone/others") is None
    cluster.partition("heal")
    cluster.wait_converged()
    for api in cluster.apis().values():
        assert api.value("alone/n3") == "written alone"
        assert api.value("alone/others") == "written meanwhile"


def test_a_node_that_was_reconnected_without_its_alias_can_restart(cluster: Cluster) -> None:
    container, network = cluster.container("n3"), f"{cluster.project}_peers"
    run("docker", "network", "disconnect", network, container)
    cluster.api("n1").put("reconnected", "written meanwhile")
    run("docker", "network", "connect", network, container)
    run("docker", "restart", container)
    wait_value(cluster.api("n3"), "reconnected", "written meanwhile")
    cluster.wait_converged()
    assert run("docker", "inspect", "--format", "{{.RestartCount}}", container).strip() == "0"


def test_flapping_link_loses_no_writes(cluster: Cluster) -> None:
    apis = cluster.apis()
    with load(list(apis.values()), "flap-load", retries=False) as written:
        for _, side in zip(range(6), cycle(("n1,n2", "n2,n3", "n5")), strict=False):
            cluster.partition("cut", side)
            cluster.partition("heal")
    assert not written.errors
    cluster.wait_converged()
    for name in NODES:
        for key in written.acknowledged:
            written.expect(key, apis[name].value(key))


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (("cut", "n1", "n9"), 1, "node n9 is not running"),
        (("cut", "n1,n2,n3,n4,n5"), 1, "is the whole cluster"),
        (("cut", "n1,n2", "n2,n3"), 1, "n2 is named twice"),
        (("cut",), 2, "partition.sh cut"),
        (("cut", "--one-way", "n1"), 2, "partition.sh cut"),
        (("mend",), 2, "partition.sh heal"),
    ],
)
def test_invalid_partition_command_fails_and_changes_nothing(
    cluster: Cluster, arguments: tuple[str, ...], code: int, message: str
) -> None:
    result = attempt(DOCKER / "partition.sh", *arguments, env=cluster.environment)
    assert result.returncode == code
    assert message in result.stderr
    assert cluster.partition("status").splitlines() == [f"{name}: connected" for name in NODES]


def _wait_partition_detected(cluster: Cluster) -> None:
    """Wait until each node has declared all nodes on the other side down."""
    for side, others in ((LEFT, RIGHT), (RIGHT, LEFT)):
        for name in others:
            cluster.wait_state(name, "down", seen_by=side)
        until(
            lambda side=side: all(cluster.api(member).names("alive") == list(side) for member in side),
            "each node sees only its own side as alive",
        )


def _context(api: Api, key: str) -> str:
    context = api.get(key, kind="mv").headers["Kv-Context"]
    assert context is not None
    return str(context)


def _siblings(body: bytes) -> set[str]:
    return {base64.b64decode(sibling["value"]).decode() for sibling in json.loads(body)}
