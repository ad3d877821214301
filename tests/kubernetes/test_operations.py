"""The procedures of docs/operations/containers.md, run as written on a real Kubernetes under load.

The tests share one deployment, and each leaves it with five pods that have converged.
"""

import json
import re
import shlex
import sys

import pytest

from tests.kubernetes.application import Response, application
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.page import commands
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.kubernetes]

PODS = [f"kvgossip-{number}" for number in range(5)]
CONVERGED = "converged: all 5 nodes"
"""The rest of the line depends on whether a write is in flight."""
GATE = "check --members 5 --wait 5m"
SEED = "kvgossip-peers.kvgossip.svc.cluster.local"


def test_the_deployment_forms_one_cluster(cluster: Cluster, deployment_output: str) -> None:
    assert deployment_output.rstrip().endswith(f"{CONVERGED} hold the same data")
    assert sorted(cluster.pods()) == PODS
    cluster.kvgossip("kvgossip-0", "set --replicas all greeting hello")
    assert cluster.kvgossip("kvgossip-4", "get greeting").strip() == "hello"


def test_a_redis_client_stays_with_one_pod_and_the_others_get_its_write(cluster: Cluster) -> None:
    def send(host: str, *lines: str) -> list[str]:
        program = [sys.executable, "-m", "tests.kubernetes.redis_client", f"{host}.kvgossip.svc", *lines]
        return cluster.shell(shlex.join(program)).splitlines()

    written, *infos = send("kvgossip-redis", "SET over-redis hello", *["CLIENT INFO"] * 8)
    assert written == "'OK'"
    assert len({re.findall(r"laddr=(\S+)", info)[0] for info in infos}) == 1
    cluster.kvgossip("kvgossip-0", GATE)
    for pod in PODS[:2]:  # at least one of them did not take the write
        assert send(f"{pod}.kvgossip-peers", "GET over-redis") == ["b'hello'"]


def test_a_rolling_restart_loses_no_acknowledged_write(cluster: Cluster) -> None:
    old_pods, old_replicas = pod_ids(cluster), replica_ids(cluster)
    with application(cluster, "write", "restart") as responses:
        assert CONVERGED in cluster.shell(commands("Restarting and upgrading"))
    assert old_pods.isdisjoint(pod_ids(cluster)), "every pod was replaced"
    assert replica_ids(cluster) == old_replicas, "every pod came back to its volume"
    check_no_loss(cluster, "restart", responses)


def test_scaling_up_and_down_loses_no_acknowledged_write(cluster: Cluster) -> None:
    with application(cluster, "write", "scale") as responses:
        assert "converged: all 6 nodes" in cluster.shell(commands("Adding pods"))
        cluster.kvgossip("kvgossip-5", "set written-at-the-sixth kept")
        assert CONVERGED in cluster.shell(commands("Removing pods"))
    assert sorted(cluster.pods()) == PODS
    check_no_loss(cluster, "scale", responses)
    assert cluster.kvgossip("kvgossip-0", "get written-at-the-sixth").strip() == "kept"


@pytest.mark.parametrize("do_all_restart", [False, True], ids=["one pod restarts", "all pods restart"])
def test_a_pod_that_lost_its_volume_hides_no_key_and_accepts_no_default(
    cluster: Cluster, do_all_restart: bool
) -> None:
    """When all pods restart, DNS gives the empty pod only stale addresses."""
    until(lambda: not has_replaced_member(cluster), "the replica of a lost volume is forgotten", pause_s=1.0)
    cluster.kvgossip("kvgossip-0", "set --replicas all setting real")
    old_replicas = replica_ids(cluster)
    with application(cluster, "default", "setting") as responses:
        if do_all_restart:
            lose_a_volume_and_restart_all(cluster)
        else:
            assert CONVERGED in cluster.shell(commands("Replacing a volume"))
    changed = {name for name, replica in replica_ids(cluster).items() if replica != old_replicas[name]}
    assert changed == {"kvgossip-2"}, "one pod started on an empty volume"
    outcomes = {
        (response.method, response.status) for response in responses if response.status not in (None, 503)
    }
    assert outcomes == {("GET", 200), ("PUT", 412)}
    assert {response.body for response in responses if response.status == 200} == {"real"}
    assert cluster.kvgossip("kvgossip-2", "get setting").strip() == "real"


def lose_a_volume_and_restart_all(cluster: Cluster) -> None:
    old_pods = pod_ids(cluster)
    cluster.shell(
        f"""
        kubectl -n kvgossip delete pvc data-kvgossip-2 --wait=false
        {sys.executable} -m tests.kubernetes.dns_cache {SEED}
        getent hosts kvgossip-2.{SEED} || true  # cached, too, so that the others do not find the empty pod
        kubectl -n kvgossip delete pods --all --wait=false
        """
    )

    def are_all_replaced() -> bool:
        pods = cluster.pods().values()
        ready = {pod["metadata"]["uid"] for pod in pods if is_ready(pod["status"].get("conditions", ()))}
        return len(ready - old_pods) == len(PODS)

    until(are_all_replaced, "five new pods are Ready", pause_s=1.0)
    cluster.kvgossip("kvgossip-0", GATE)


def has_replaced_member(cluster: Cluster) -> bool:
    members = json.loads(cluster.kvgossip("kvgossip-0", "members -o json"))["members"]
    return any(member["replaced_by"] for member in members)


def is_ready(conditions: list[dict[str, str]]) -> bool:
    return any((condition["type"], condition["status"]) == ("Ready", "True") for condition in conditions)


def pod_ids(cluster: Cluster) -> set[str]:
    return {pod["metadata"]["uid"] for pod in cluster.pods().values()}


def replica_ids(cluster: Cluster) -> dict[str, str]:
    """By pod name, once all five hold the same data."""
    checked = json.loads(cluster.kvgossip("kvgossip-0", f"{GATE} -o json"))
    return {member["name"]: member["replica"] for member in checked["members"]}


def check_no_loss(cluster: Cluster, prefix: str, responses: list[Response]) -> None:
    """Every pod has every key whose write was acknowledged, and no write was refused except with 503."""
    assert {response.status for response in responses} - {None, 503} == {201}
    acknowledged = {response.key for response in responses if response.status == 201}
    assert len(acknowledged) > len(responses) / 2, "the Service was available"
    cluster.kvgossip("kvgossip-0", GATE)
    assert acknowledged <= set(cluster.kvgossip("kvgossip-0", f"list {prefix}/").split())
    print(f"{len(acknowledged)} of {len(responses)} writes were acknowledged")
