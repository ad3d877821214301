"""A node accepts only allowed host names, which defeats DNS rebinding."""

import socket
from collections.abc import Collection, Iterator
from dataclasses import replace
from pathlib import Path
from socket import gethostname
from typing import Any

import pytest

from kvgossip.api.http.cors import AllowedHosts
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.server import RunningServer, memory_node, serving

APP = "https://app.example"


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(trusting_node(allow_origin=(APP,), allow_host=("Proxy.Example", "kv"))) as server:
        yield server


def status(
    server: RunningServer, host: str, target: str = "/v1/kv/a", method: str = "GET", **headers: str
) -> int:
    return request_as(server, "read,operate", method, target, Host=host, **headers).status


@pytest.mark.parametrize(
    "host",
    [
        *(
            "127.0.0.1",
            "127.0.0.1:7700",
            "10.1.2.3:80",
            "[::1]:7700",
            "[fe80::1%25eth0]",
            "localhost",
            "LOCALHOST.:1",
        ),
        *(gethostname(), f"{gethostname().upper()}:7700", "proxy.example", "proxy.example.:443", "kv:7700"),
        *("app.example", "app.example:8443", ""),
        *("host.docker.internal:7700", "host.containers.internal", "kv.ns.svc", "kv.ns.svc.cluster.local."),
    ],
)
def test_allowed_host_is_accepted(server: RunningServer, host: str) -> None:
    assert status(server, host) == 404
    assert status(server, host) == 404  # now cached, and on the fast path


@pytest.mark.parametrize(
    "host",
    [
        "evil.example",
        "x.proxy.example",
        "127.0.0.1.evil.example",
        "a!b",
        "kv:99999",
        "kv.svc.evil.example",
        "evil.local",
    ],
)
def test_other_hosts_are_421_except_for_health_probes(server: RunningServer, host: str) -> None:
    for method, target in (
        ("GET", "/v1/kv/a"),
        ("HEAD", "/v1/kv/a"),
        ("GET", "/metrics"),
        ("GET", "/nowhere"),
    ):
        for _ in range(2):
            assert status(server, host, target, method) == 421
    for probe in ("/livez", "/readyz"):
        assert status(server, host, probe) == 200


def test_rejection_suggests_allow_host_and_precedes_authentication(server: RunningServer) -> None:
    response = server.call("GET", "/v1/kv/a", headers={"Host": "evil.example:7700"})
    assert (response.status, response.problem) == (421, "unknown-host")
    assert str(response.json()["detail"]).endswith(
        "--allow-host evil.example (KVGOSSIP_ALLOW_HOST=evil.example)"
    )


def test_http_1_0_request_needs_no_host(server: RunningServer) -> None:
    assert server.send_raw(b"GET /v1/kv/a HTTP/1.0\r\nAuthorization: Bearer read\r\n\r\n").startswith(
        b"HTTP/1.1 404 "
    )


def test_absolute_form_target_overrides_host_header(server: RunningServer) -> None:
    fields = b"Host: localhost\r\nAuthorization: Bearer read\r\nConnection: close\r\n\r\n"
    head = b"GET http://%b/v1/kv/a HTTP/1.1\r\n" + fields
    assert server.send_raw(head % b"evil.example").startswith(b"HTTP/1.1 421 ")
    assert server.send_raw(head % b"127.0.0.1").startswith(b"HTTP/1.1 404 ")


def test_same_origin_page_on_allowed_host_can_write(server: RunningServer) -> None:
    for host, expected in (("kv:7700", 201), ("evil.example", 403)):
        response = request_as(
            server, "write", "PUT", f"/v1/kv/{host}", b"x", Host=host, Origin=f"http://{host}"
        )
        assert response.status == expected


def test_allowed_origin_can_send_credentials_and_read_auth_errors(server: RunningServer) -> None:
    headers = {
        "Origin": APP,
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "authorization",
    }
    preflight = server.call("OPTIONS", "/v1/kv/a", headers=headers)
    assert preflight.status == 204
    assert "Authorization" in preflight.headers["access-control-allow-headers"]
    for permissions, expected in ((None, 401), ("read b", 403)):
        response = request_as(server, permissions, "GET", "/v1/kv/a", Origin=APP)
        assert response.status == expected
        assert response.headers["access-control-allow-origin"] == APP


def test_only_current_certificate_names_are_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    certificate_names: Collection[str] = ("n1.example", "*.kv.example", "*")
    monkeypatch.setattr(AllowedHosts, "_current_certificate_names", lambda self: certificate_names)
    allowed_hosts = AllowedHosts(memory_node())
    assert allowed_hosts.allows("N1.example.:7700")
    assert allowed_hosts.allows("n2.kv.example")
    for other in ("kv.example", "a.n2.kv.example", "n2.example", "*.kv.example"):
        assert not allowed_hosts.allows(other)
    certificate_names = ("n2.example",)
    assert allowed_hosts.allows("n2.example")
    assert not allowed_hosts.allows("n1.example")


@pytest.fixture(scope="module")
def plain(request_path_mode: None) -> Iterator[RunningServer]:
    """A node with neither accounts nor TLS, whose key ``a`` is in the read cache if that is in use."""
    node = memory_node(allow_host=("kv.example",))
    node.settings = replace(node.settings, advertise_api="api.example:80", advertise_peer="peer.example:80")
    with serving(node) as server:
        server.put("/v1/kv/a", b"hunter2")
        for target in 5 * ("/v1/kv/a", "/v1/kv"):
            server.get(target)
        yield server


@pytest.mark.parametrize(
    "host",
    [
        "n7",
        "n7:7700",
        "app.localhost",
        "10.0.0.1",
        "[::1]",
        "kv.example",
        "kv.ns.svc:7700",
        "api.example",
        "peer.example",
    ],
)
def test_plain_node_accepts_its_own_names_and_those_without_a_domain(plain: RunningServer, host: str) -> None:
    for _ in range(3):
        assert plain.call("GET", "/v1/kv/a", headers={"Host": host}).status == 200


@pytest.mark.parametrize("host", ["evil.example:7700", "evil.", "a!b.example", "localhost.evil.example"])
def test_plain_node_rejects_other_names_also_from_the_cache(plain: RunningServer, host: str) -> None:
    for method, target in 2 * (("GET", "/v1/kv/a"), ("GET", "/v1/kv"), ("DELETE", "/v1/kv/a")):
        assert plain.call(method, target, headers={"Host": host}).status == 421
    assert plain.call("GET", "/readyz", headers={"Host": host}).status == 200


def test_plain_node_checks_an_absolute_form_target_despite_a_known_host(plain: RunningServer) -> None:
    request = b"GET %b/v1/status HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    assert plain.send_raw(request % b"").startswith(b"HTTP/1.1 200 ")
    assert plain.send_raw(request % b"http://evil.example").startswith(b"HTTP/1.1 421 ")


def test_the_names_of_the_seeds_are_allowed() -> None:
    assert AllowedHosts(memory_node(seeds=("peers.example",))).accepts("peers.example:7700")


def test_the_fully_qualified_name_is_looked_up_once_and_only_for_a_candidate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lookups, getaddrinfo = [], socket.getaddrinfo

    def resolve(host: str, *arguments: Any, **keywords: Any) -> Any:
        if keywords.get("flags") != socket.AI_CANONNAME:
            return getaddrinfo(host, *arguments, **keywords)
        lookups.append(host)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "N1.corp.example", ("10.0.0.1", 0))]

    with serving(memory_node()) as server:
        monkeypatch.setattr(socket, "gethostname", lambda: "n1")
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        assert server.call("GET", "/v1/kv/a", headers={"Host": "evil.example"}).status == 421
        assert not lookups
        for host, expected in 2 * (("n1.corp.example:7700", 404), ("n1.evil.example", 421)):
            assert server.call("GET", "/v1/kv/a", headers={"Host": host}).status == expected
        assert lookups == ["n1"]


def test_tls_alone_enables_host_check() -> None:
    node = memory_node()
    node.settings = replace(node.settings, tls_cert=Path("n1.pem"))  # the port itself stays plaintext
    with serving(node) as server:
        for host, expected in (("localhost", 404), ("evil.example", 421), ("n7", 421), ("localhost", 404)):
            assert server.call("GET", "/v1/kv/a", headers={"Host": host}).status == expected
