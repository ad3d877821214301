"""The cluster with a secret, TLS and accounts, used as docs/operations/containers.md says."""

import json
import shlex
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.docker.cluster import Cluster
from tests.docker.engine import attempt, run
from tests.resp.port import Client
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.docker]

NODES = ("n1", "n2", "n3")


@pytest.fixture(scope="module")
def secure(image: str) -> Iterator[Cluster]:
    """Three nodes that stored a value before security was enabled."""
    cluster = Cluster(image, is_secure=True)
    try:
        cluster.variant = "compose.open.yaml"
        cluster.up(*NODES)
        cluster.wait_ready(*NODES)
        cluster.api("n1").put("older", "kept")
        cluster.variant = ""
        cluster.compose("up", "-d", "--no-build", *NODES)
        until(lambda: _is_converged(cluster), "all nodes are one cluster", pause_s=1.0)
        yield cluster
    finally:
        cluster.down()


@pytest.fixture
def curl(secure: Cluster, tmp_path: Path) -> Curl:
    return Curl(secure, tmp_path / "ca.pem")


class Curl:
    """Runs curl on the host with the cluster's CA certificate and token, as the documentation does."""

    def __init__(self, cluster: Cluster, authority: Path) -> None:
        authority.write_text(_exec(cluster, "n1", "cat /etc/kvgossip/ca.pem"))
        self._cluster = cluster
        self._authority = authority
        self.token = _exec(cluster, "n1", "cat /etc/kvgossip/token").strip()

    def __call__(self, node: str, path: str, *options: str, token: str | None = None) -> tuple[int, str]:
        """Return the status and body of the response."""
        bearer = self.token if token is None else token
        output = run(
            *(
                "curl",
                "--silent",
                "--show-error",
                "--cacert",
                self._authority,
                "--write-out",
                "\n%{http_code}",
            ),
            *(("--oauth2-bearer", bearer) if bearer else ()),
            *(*options, f"https://{self._cluster.api(node).address}{path}"),
        )
        body, _, status = output.rpartition("\n")
        return int(status), body


def test_data_from_before_security_was_enabled_is_kept(secure: Cluster, curl: Curl) -> None:
    for node in NODES:
        assert curl(node, "/v1/kv/older") == (200, "kept")


def test_curl_on_this_machine_and_commands_in_a_container_see_the_same(secure: Cluster, curl: Curl) -> None:
    assert curl("n1", "/v1/kv/greeting", "-X", "PUT", "-d", "hello") == (201, "")
    until(lambda: _exec(secure, "n2", "kvgossip get greeting").strip() == "hello", "n2 has it")
    _exec(secure, "n2", "kvgossip set greeting goodbye")
    until(lambda: curl("n3", "/v1/kv/greeting") == (200, "goodbye"), "n3 has it")


def test_requests_without_a_token_or_tls_are_rejected(secure: Cluster, curl: Curl) -> None:
    for token in ("", "kvg_guessed"):
        assert curl("n1", "/v1/kv/older", token=token)[0] == 401
    assert curl("n1", "/readyz", token="")[0] == 200
    response = secure.api("n1").get("older")
    assert response.status == 400
    assert b"https://" in response.body


def test_the_redis_port_uses_the_same_certificate_and_accounts(secure: Cluster, curl: Curl) -> None:
    tls = ssl.create_default_context(cadata=_exec(secure, "n1", "cat /etc/kvgossip/ca.pem"))
    connection = socket.create_connection(("127.0.0.1", secure.redis_ports["n2"]), DEADLINE_S)
    with closing(Client(tls.wrap_socket(connection, server_hostname="127.0.0.1"))) as client:
        assert client("GET older").startswith("NOAUTH")
        assert client("AUTH", curl.token) == "OK"
        assert client("GET older") == b"kept"


def test_new_account_has_its_permissions_on_every_node(secure: Cluster, curl: Curl) -> None:
    output = secure.compose(
        "run", "--rm", "-T", "setup", "account", "add", "ci", "--write", "app/", "--token"
    )
    token = output.split()[-1]
    for node in NODES:
        until(lambda node=node: curl(node, "/v1/kv/app/x", token=token)[0] == 404, f"{node} knows it")
        assert curl(node, "/v1/kv/older", token=token)[0] == 403


def test_a_further_node_joins_with_the_same_certificate(secure: Cluster, curl: Curl) -> None:
    secure.compose("up", "-d", "--no-build", "--no-recreate", "--scale", "node=1", "node")
    until(lambda: _is_converged(secure, extra=1), "it is a member", pause_s=1.0)
    assert _exec(secure, "node", "kvgossip get older").strip() == "kept"


def test_containers_are_healthy_and_hold_no_key_of_the_authority(secure: Cluster) -> None:
    for node in NODES:
        secure.wait_healthy(node)
    assert set(_exec(secure, "n1", "ls -A /etc/kvgossip").split()) == {
        *("accounts", "ca.pem", "node.key", "node.pem", "secret", "token", "token-of-prometheus"),
    }


def test_a_second_start_changes_nothing(secure: Cluster) -> None:
    files = "cd /etc/kvgossip && sha256sum secret ca.pem node.key node.pem token"
    before = _exec(secure, "n1", f"sh -c {shlex.quote(files)}")
    secure.compose("run", "--rm", "-T", "setup")
    assert _exec(secure, "n1", f"sh -c {shlex.quote(files)}") == before


def _exec(cluster: Cluster, node: str, command: str) -> str:
    return cluster.compose("exec", "-T", node, *shlex.split(command))


def _is_converged(cluster: Cluster, *, extra: int = 0) -> bool:
    result = attempt("docker", "exec", cluster.container("n1"), "kvgossip", "check", "-o", "json")
    if result.returncode:
        return False
    found = json.loads(result.stdout)
    return bool(found["converged"]) and len(found["members"]) == len(NODES) + extra
