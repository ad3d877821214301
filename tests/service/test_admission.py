"""Other hosts get in as clients only with accounts and TLS, or if the operator has opted out."""

import asyncio
import json
import socket
import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from io import StringIO
from pathlib import Path
from typing import Any

import pytest

from kvgossip import AccessDeniedError, Client
from kvgossip.runtime.addresses.address_discovery import is_within_host
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from tests.api.server import url_of
from tests.other_host import from_another_host
from tests.resp.port import Port, redis_port
from tests.security.accounts import token, write_accounts
from tests.security.certificates import write_certificate
from tests.waiting import DEADLINE_S, until

TOKEN = "a" * 40
LOGIN = {"Authorization": f"Bearer {TOKEN}"}
OPEN_CLIENTS = "--open-clients (KVGOSSIP_OPEN_CLIENTS=true)"
TLS_ALLOW = "--tls allow (KVGOSSIP_TLS=allow)"
CACHED = ("/v1/kv/a", "/v1/kv?prefix=&values")


@pytest.fixture
def accounts(tmp_path: Path) -> Path:
    return write_accounts(tmp_path / "accounts", admin=[token(TOKEN), "write", "operate"])


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    (path := tmp_path / "secret").write_text("s" * 32)
    return path


def check_remedies(message: object, opt_out: str) -> None:
    text = str(message)
    assert text.index("kvgossip init") < text.index("docs/operations/security.md") < text.index(opt_out)


def fill_cache(port: Port, headers: dict[str, str]) -> None:
    """Write a key, and read it from this host until the read cache answers."""
    assert port.http.call("PUT", "/v1/kv/a", b"hunter2", headers).status == 201
    cache = port.node.read_cache
    for target in CACHED:

        def is_hit(target: str = target) -> bool:
            before = cache.hit_count
            assert port.http.call("GET", target, headers=headers).status == 200
            return cache.hit_count > before

        until(is_hit, f"{target} is cached")


def status(connection: HTTPConnection, target: str, headers: dict[str, str]) -> int:
    connection.request("GET", target, headers=headers)
    response = connection.getresponse()
    response.read()
    return response.status


@pytest.mark.parametrize(
    ("client", "node", "expected"),
    [
        ("127.0.0.1", "127.0.0.1", True),
        ("127.0.0.2", "10.0.0.1", True),
        ("::1", "::1", True),
        ("::ffff:127.0.0.1", "::ffff:127.0.1.1", True),
        ("10.0.0.1", "10.0.0.1", True),
        ("10.0.0.2", "10.0.0.1", False),
        ("::ffff:10.0.0.2", "::ffff:10.0.0.1", False),
        ("fe80::2%eth0", "fe80::1%eth0", False),
        ("", "", False),
    ],
)
def test_a_client_is_on_this_host_if_it_comes_from_loopback_or_the_address_that_it_dials(
    client: str, node: str, expected: bool
) -> None:
    assert is_within_host((client, 50_000), (node, 7700)) == expected
    assert not is_within_host(None, (node, 7700))


def test_a_node_without_accounts_refuses_other_hosts_on_every_path() -> None:
    with redis_port() as port:
        fill_cache(port, {})
        requests = [
            *(("GET", target) for target in (*CACHED, "/v1/kv/cold", "/v1/backup", "/metrics", "/nowhere")),
            *(("PUT", "/v1/kv/a"), ("DELETE", "/v1/kv/a"), ("POST", "/v1/kv/n?add=1")),
            ("POST", "/v1/cluster/leave"),
        ]
        with from_another_host():
            for method, target in requests:
                response = port.http.call(method, target)
                assert (response.status, response.problem) == (403, "other-host"), target
                check_remedies(response.json()["detail"], OPEN_CLIENTS)
            assert [port.http.get(probe).status for probe in ("/livez", "/readyz")] == [200, 200]
            redis = port.connect()
            reply = redis("SET a changed")
            assert reply.startswith("DENIED ")
            check_remedies(reply, OPEN_CLIENTS)
            assert redis.is_closed()
        assert port.connect()("GET a") == b"hunter2"


def test_the_python_client_shows_the_reason() -> None:
    with redis_port() as port, from_another_host(), Client(url_of(port.http)) as client:
        with pytest.raises(AccessDeniedError) as caught:
            client.get("a")
        check_remedies(caught.value, OPEN_CLIENTS)


def test_open_metrics_opens_only_the_metrics() -> None:
    with redis_port(open_metrics=True) as port, from_another_host():
        assert [port.http.get(target).status for target in ("/metrics", "/v1/status")] == [200, 403]


def test_open_clients_admits_other_hosts_also_to_the_cache() -> None:
    with redis_port(open_clients=True) as port, from_another_host():
        fill_cache(port, {})
        assert port.connect()("GET a") == b"hunter2"


def test_open_clients_does_not_replace_an_account(accounts: Path) -> None:
    with redis_port(open_clients=True, accounts=accounts, tls="allow") as port, from_another_host():
        assert port.http.get("/v1/kv/a").status == 401
        assert port.connect()("GET a").startswith("NOAUTH")


@pytest.mark.parametrize("has_accounts", [True, False])
def test_credentials_in_plaintext_are_refused_from_other_hosts(accounts: Path, has_accounts: bool) -> None:
    with redis_port(accounts=accounts if has_accounts else None, open_clients=True) as port:
        fill_cache(port, LOGIN)
        with from_another_host():
            for method, target in (*(("GET", target) for target in CACHED), ("DELETE", "/v1/kv/a")):
                response = port.http.call(method, target, headers=LOGIN)
                assert (response.status, response.problem) == (403, "plaintext-credentials")
                check_remedies(response.json()["detail"], TLS_ALLOW)
            for command in ("AUTH", "AUTH admin", "HELLO 3 AUTH default"):
                reply = port.connect()(command, TOKEN)
                assert reply.startswith("DENIED ")
                check_remedies(reply, TLS_ALLOW)
            # A 401 would make a browser ask for a password, and send it.
            assert port.http.get("/v1/kv/a").status == (403 if has_accounts else 200)
        assert port.connect().pipeline(f"AUTH {TOKEN}", "GET a") == ["OK", b"hunter2"]


def test_tls_allow_accepts_credentials_in_plaintext_without_a_certificate(accounts: Path) -> None:
    with redis_port(accounts=accounts, tls="allow") as port, from_another_host():
        fill_cache(port, LOGIN)
        assert port.connect().pipeline(f"AUTH {TOKEN}", "GET a") == ["OK", b"hunter2"]


@pytest.mark.parametrize(("has_accounts", "expected"), [(True, 404), (False, 403)])
def test_tls_admits_other_hosts_only_together_with_accounts(
    tmp_path: Path, accounts: Path, has_accounts: bool, expected: int
) -> None:
    certificate = write_certificate(tmp_path / "node.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        redis_port(accounts=accounts if has_accounts else None, tls_cert=certificate) as port,
        from_another_host(),
        closing(HTTPSConnection("127.0.0.1", port.http.port, timeout=DEADLINE_S, context=context)) as https,
    ):
        assert status(https, "/v1/kv/a", LOGIN) == expected
        assert port.connect(context)("AUTH", TOKEN).startswith("OK" if has_accounts else "DENIED")


@pytest.mark.slow
def test_an_invited_node_sends_other_hosts_elsewhere_until_it_has_the_accounts(
    tmp_path: Path, secret: Path
) -> None:
    file = write_accounts(tmp_path / "accounts", admin=[token(TOKEN), "write", "operate", "replicate"])
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        redis_port("n1", secret_file=secret, accounts=file) as first,
        redis_port(
            "n2", secret_file=secret, tls="allow", seeds=(f"127.0.0.1:{silent.getsockname()[1]}",)
        ) as new,
        closing(HTTPConnection("127.0.0.1", new.http.port, timeout=DEADLINE_S)) as early,
    ):
        until(lambda: first.node.accounts.ledger, "the first node has opted in")
        with from_another_host():
            response = new.http.call("GET", "/v1/status", headers=LOGIN)
            assert (response.status, response.problem) == (503, "not-ready")
            check_remedies(response.json()["detail"], OPEN_CLIENTS)
            assert new.connect()("AUTH", TOKEN).startswith("LOADING ")
            assert status(early, "/livez", {}) == 200
            kept = early.sock
            assert new.http.in_loop(lambda: new.node.join(first.node.peer_bound.address)) is None
            until(lambda: new.http.call("GET", "/v1/kv/a", headers=LOGIN).status == 404, "it serves")
            assert new.connect()("AUTH", TOKEN) == "OK"
        assert early.sock is kept
        assert [status(early, "/v1/kv/a", headers) for headers in (LOGIN, {})] == [404, 401]


@pytest.mark.parametrize(
    ("settings", "opt_out"),
    [
        ({}, None),
        ({"listen": "0.0.0.0:0"}, OPEN_CLIENTS),
        ({"redis_listen": "0.0.0.0:0"}, OPEN_CLIENTS),
        ({"listen": "0.0.0.0:0", "tls_cert": True}, OPEN_CLIENTS),
        ({"listen": "0.0.0.0:0", "open_clients": True}, None),
        ({"listen": "0.0.0.0:0", "accounts": True}, TLS_ALLOW),
        ({"listen": "0.0.0.0:0", "accounts": True, "tls": "allow"}, None),
        ({"listen": "0.0.0.0:0", "accounts": True, "tls_cert": True}, None),
    ],
)
def test_a_node_says_at_its_start_that_its_client_ports_refuse_every_other_host(
    tmp_path: Path, accounts: Path, settings: dict[str, Any], opt_out: str | None
) -> None:
    files = {"accounts": accounts, "tls_cert": write_certificate(tmp_path / "node.pem")}
    values = {name: files.get(name, value) for name, value in settings.items()}
    log = Log(node="n1", cluster="kvgossip", stream=(lines := StringIO()))

    async def main() -> None:
        node = Node(Settings(peer_listen="127.0.0.1:0", **values), log=log)
        await node.start()
        await node.stop()

    asyncio.run(main())
    until(lambda: "node-stopped" in lines.getvalue(), "the log is written")
    log.close()
    events = [
        event
        for event in map(json.loads, lines.getvalue().splitlines())
        if event["event"] == "port-is-closed"
    ]
    assert len(events) == (opt_out is not None)
    if opt_out is not None:
        assert "refused at 0.0.0.0:0" in events[0]["reason"]
        check_remedies(events[0]["reason"], opt_out)
