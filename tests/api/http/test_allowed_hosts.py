"""With accounts or TLS a node answers to its own names alone, so a page that rebinds its name reads none."""

from collections.abc import Collection, Iterator
from dataclasses import replace
from pathlib import Path
from socket import gethostname

import pytest

from kvgossip.api.http.allowed_hosts import AllowedHosts
from tests.api.fake_authenticator import ask, trusting_node
from tests.api.server import Served, memory_node, serving

APP = "https://app.example"


@pytest.fixture(scope="module")
def served(short_or_long: None) -> Iterator[Served]:
    with serving(trusting_node(allow_origin=(APP,), allow_host=("Proxy.Example", "kv"))) as served:
        yield served


def status(served: Served, host: str, target: str = "/v1/kv/a", method: str = "GET", **headers: str) -> int:
    return ask(served, "read,operate", method, target, Host=host, **headers).status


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
    ],
)
def test_a_node_answers_to_its_names(served: Served, host: str) -> None:
    assert status(served, host) == 404
    assert status(served, host) == 404  # now remembered, and on the short path


@pytest.mark.parametrize(
    "host", ["evil.example", "x.proxy.example", "127.0.0.1.evil.example", "a!b", "kv:99999"]
)
def test_and_to_no_other(served: Served, host: str) -> None:
    for method, target in (
        ("GET", "/v1/kv/a"),
        ("HEAD", "/v1/kv/a"),
        ("GET", "/metrics"),
        ("GET", "/nowhere"),
    ):
        for _ in range(2):
            assert status(served, host, target, method) == 421
    for probe in ("/livez", "/readyz"):
        assert status(served, host, probe) == 200


def test_the_refusal_has_the_remedy_and_asks_for_no_password(served: Served) -> None:
    answer = served.call("GET", "/v1/kv/a", headers={"Host": "evil.example:7700"})
    assert (answer.status, answer.problem) == (421, "unknown-host")
    assert str(answer.json()["detail"]).endswith("or start the node with --allow-host evil.example")


def test_a_client_of_http_1_0_names_no_host(served: Served) -> None:
    assert served.send_raw(b"GET /v1/kv/a HTTP/1.0\r\nAuthorization: Bearer read\r\n\r\n").startswith(
        b"HTTP/1.1 404 "
    )


def test_the_host_of_a_whole_url_counts(served: Served) -> None:
    fields = b"Host: localhost\r\nAuthorization: Bearer read\r\nConnection: close\r\n\r\n"
    head = b"GET http://%b/v1/kv/a HTTP/1.1\r\n" + fields
    assert served.send_raw(head % b"evil.example").startswith(b"HTTP/1.1 421 ")
    assert served.send_raw(head % b"127.0.0.1").startswith(b"HTTP/1.1 404 ")


def test_a_page_of_the_node_s_own_name_writes(served: Served) -> None:
    for host, expected in (("kv:7700", 201), ("evil.example", 403)):
        answer = ask(served, "write", "PUT", f"/v1/kv/{host}", b"x", Host=host, Origin=f"http://{host}")
        assert answer.status == expected


def test_an_allowed_page_may_name_an_account_and_read_why_it_is_refused(served: Served) -> None:
    asked = {
        "Origin": APP,
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "authorization",
    }
    preflight = served.call("OPTIONS", "/v1/kv/a", headers=asked)
    assert preflight.status == 204
    assert "Authorization" in preflight.headers["access-control-allow-headers"]
    for rights, expected in ((None, 401), ("read b", 403)):
        answer = ask(served, rights, "GET", "/v1/kv/a", Origin=APP)
        assert answer.status == expected
        assert answer.headers["access-control-allow-origin"] == APP


def test_the_names_of_a_certificate_count_as_long_as_it_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    certified: Collection[str] = ("n1.example", "*.kv.example", "*")
    monkeypatch.setattr(AllowedHosts, "_read_certificate", lambda self: certified)
    names = AllowedHosts(memory_node())
    assert names.has("N1.example.:7700")
    assert names.has("n2.kv.example")
    for other in ("kv.example", "a.n2.kv.example", "n2.example", "*.kv.example"):
        assert not names.has(other)
    certified = ("n2.example",)
    assert names.has("n2.example")
    assert not names.has("n1.example")


def test_a_node_without_accounts_and_tls_answers_to_any_name() -> None:
    with serving(memory_node()) as served:
        assert (
            served.call("GET", "/v1/kv/a", headers={"Host": "any.example", "Authorization": "Basic x"}).status
            == 404
        )


def test_a_node_with_tls_alone_answers_to_its_names_too() -> None:
    node = memory_node()
    node.settings = replace(node.settings, tls_cert=Path("n1.pem"))  # its port stays as it is
    with serving(node) as served:
        for host, expected in (("localhost", 404), ("evil.example", 421), ("localhost", 404)):
            assert served.call("GET", "/v1/kv/a", headers={"Host": host}).status == expected
