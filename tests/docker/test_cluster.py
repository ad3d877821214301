"""Five containers become one cluster, in whatever order they start, and further ones join by one name."""

import socket
from contextlib import closing
from pathlib import Path

import pytest
from redis import RedisError, Sentinel

from tests.docker.api import NoResponse
from tests.docker.cluster import NODES, Cluster, is_formed_and_converged, wait_value
from tests.docker.engine import DOCKER, attempt, inspect, run
from tests.resp.port import Client
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.docker]


def test_write_to_any_node_is_readable_on_all(cluster: Cluster) -> None:
    for name, api in cluster.apis().items():
        api.put(f"everywhere/{name}", f"from {name}")
    for api in cluster.apis().values():
        for name in NODES:
            wait_value(api, f"everywhere/{name}", f"from {name}")


def test_redis_write_is_readable_on_all_nodes(cluster: Cluster) -> None:
    def call(name: str, command: str) -> object:
        connection = socket.create_connection(("127.0.0.1", cluster.redis_ports[name]), DEADLINE_S)
        with closing(Client(connection)) as client:
            return client(command)

    cluster.wait_ready()
    assert call("n1", "SET redis/greeting hello") == "OK"
    for name in NODES:
        wait_value(cluster.api(name), "redis/greeting", "hello")
        assert call(name, "GET redis/greeting") == b"hello"


def test_sentinel_clients_share_a_published_port_and_follow_a_crash(cluster: Cluster) -> None:
    def shared_master(names: list[str], service: str = "mymaster") -> tuple[str, int] | None:
        question = ("SENTINEL GET-MASTER-ADDR-BY-NAME", service)
        addresses = {sentinels[name].execute_command(*question) for name in names}
        return addresses.pop() if len(addresses) == 1 else None

    options = {"socket_timeout": DEADLINE_S, "decode_responses": True, "retry": None}
    sentinel = Sentinel(
        [("127.0.0.1", port) for port in cluster.redis_ports.values()], sentinel_kwargs=options
    )
    sentinels = dict(zip(NODES, sentinel.sentinels, strict=True))
    names_by_address = {("127.0.0.1", port): name for name, port in cluster.redis_ports.items()}

    def wait_for_master(names: list[str]) -> str:
        def is_settled() -> str | None:
            name = names_by_address.get(shared_master(names))
            return name if name in names and shared_master(names, "clients") == (name, 6379) else None

        return until(is_settled, "all nodes name the same one, on both networks", ignoring=RedisError)

    first = wait_for_master(list(NODES))
    with sentinel.master_for("mymaster", **options) as client:
        assert client.set("redis/before", "1")
        run("docker", "kill", cluster.container(first))
        survivors = [name for name in NODES if name != first]
        wait_for_master(survivors)
        until(lambda: client.set("redis/after", "2"), "the client writes again", ignoring=RedisError)
    for name in survivors:
        wait_value(cluster.api(name), "redis/after", "2")
    for connection in sentinels.values():
        connection.close()


def test_all_containers_turn_healthy(cluster: Cluster) -> None:
    for name in NODES:
        cluster.wait_healthy(name)


def test_peers_meet_on_their_own_network_and_clients_cannot_reach_their_port(cluster: Cluster) -> None:
    container = cluster.container("n1")
    settings = inspect(container)["NetworkSettings"]
    assert isinstance(settings, dict)
    addresses = {
        name.rpartition("_")[2]: network["IPAddress"] for name, network in settings["Networks"].items()
    }
    assert set(addresses) == {"clients", "peers"}
    assert {m["peer"] for m in cluster.api("n2").members() if m["name"] == "n1"} == {
        f"{addresses['peers']}:7701"
    }
    assert _connects(cluster.container("n2"), f"{addresses['peers']}:7701")
    assert not _connects(cluster.container("n2"), f"{addresses['clients']}:7701")


def test_the_order_of_start_does_not_matter(cluster: Cluster) -> None:
    for name in NODES:
        run("docker", "stop", cluster.container(name))
    for name in reversed(NODES):  # each alone at first, with seeds that are not there yet
        run("docker", "start", cluster.container(name))
        cluster.wait_ready(name)
        cluster.api(name).put(f"order/{name}", name)
    cluster.wait_converged()
    for api in cluster.apis().values():
        assert [api.value(f"order/{name}") for name in NODES] == list(NODES)


def test_any_number_of_further_nodes_join_by_the_name_of_the_service(cluster: Cluster) -> None:
    cluster.api("n1").put("scale/before", "held by five")
    try:
        cluster.scale(3)
        cluster.wait_converged(extra=3)
        for number, api in enumerate(cluster.extra_apis()):
            assert api.value("scale/before") == "held by five"
            api.put(f"scale/{number}", "from a further node")
        for api in cluster.apis().values():
            wait_value(api, "scale/2", "from a further node")
    finally:
        for container in cluster.containers("node"):
            run("docker", "stop", container)
            run("docker", "rm", "--volumes", container)
    until(lambda: cluster.api("n1").names("alive") == list(NODES), "only the five nodes are alive")
    until(lambda: len(cluster.api("n1").names("left")) >= 3, "the further nodes have left")


def test_nodes_that_share_a_secret_are_a_cluster_of_their_own(image: str, tmp_path: Path) -> None:
    """A node with the same cluster name and network, but without the secret, is rejected."""
    (tmp_path / "secret").write_text("sixteen bytes or more")
    with_secret = Cluster(image, secret_file=tmp_path / "secret")
    network = f"{with_secret.project}_peers"
    outsider = ""
    try:
        with_secret.up("n1", "n2")
        apis = [with_secret.api("n1"), with_secret.api("n2")]
        until(lambda: is_formed_and_converged(apis), "both are one cluster", ignoring=NoResponse)
        log = attempt("docker", "logs", with_secret.container("n1")).stderr
        assert "node-started" in log
        assert apis[0].status()["unencrypted_links"] == []
        joining = ("--env", "KVGOSSIP_PEER_LISTEN=peers:7701", "--env", "KVGOSSIP_SEEDS=peers:7701")
        outsider = run(
            *("docker", "run", "--detach", "--network", network, "--network-alias", "peers", *joining),
            *("--env", "KVGOSSIP_OPEN_PEERS=true", image),
        ).strip()
        until(lambda: "secret-differs" in attempt("docker", "logs", outsider).stderr, "it is refused")
        assert is_formed_and_converged(apis)
    finally:
        if outsider:
            run("docker", "rm", "--force", "--volumes", outsider)
        with_secret.down()


def test_chaos_runs_its_rounds(cluster: Cluster) -> None:
    urls = [f"http://{name}:7700" for name in NODES]
    output = cluster.compose(
        *("--profile", "chaos", "run", "--rm", "chaos", "--rounds", "2", "--cut-s", "1"), *urls
    )
    assert output.count("converged") == 2, output


def test_compose_reads_every_profile_and_every_file_it_mounts_is_there(cluster: Cluster) -> None:
    profiles = [word for name in ("chaos", "observability") for word in ("--profile", name)]
    services = set(cluster.compose(*profiles, "config", "--services").split())
    assert services == {*NODES, "node", "setup", "chaos", "prometheus", "grafana"}
    resolved = cluster.compose(*profiles, "config")
    mounted = {
        line.split("/docker/")[1].split(":")[0].strip()
        for line in resolved.splitlines()
        if f"{DOCKER}/" in line
    }
    assert mounted >= {"chaos.py", "observability"}
    for path in mounted:
        assert (DOCKER / path).exists(), path


def _connects(container: str, address: str) -> bool:
    host, _, port = address.rpartition(":")
    script = f"import socket; print(socket.socket().connect_ex(('{host}', {port})))"
    return run("docker", "exec", container, "python", "-c", script).strip() == "0"
