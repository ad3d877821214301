"""Common HTTP clients against a node with TLS and accounts.

The certificate and the accounts are created with the commands from the documentation.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from io import StringIO
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, serving
from tests.clients.browser import Site, site, trust, visit
from tests.clients.senders import SENDERS, Send, Target
from tests.faults.conftest import need
from tests.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.programs]

ADA = ("ada", "lovelace: 1815")


@dataclass(frozen=True, slots=True)
class SecuredNode:
    server: RunningServer
    authority: Path
    token: str
    """The token of an account that may read ``flags/`` and write ``app/``."""
    page: Site
    """The one page that ``--allow-origin`` names."""

    @property
    def url(self) -> str:
        return f"https://localhost:{self.server.port}"


def kvgossip(*arguments: str | Path, text: str = "") -> str:
    command = [sys.executable, "-m", "kvgossip", *arguments]
    result = subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=DEADLINE_S, check=True
    )
    return result.stdout


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecuredNode]:
    directory = tmp_path_factory.mktemp("secured")
    accounts, tls = directory / "accounts", directory / "tls"
    kvgossip("certs", tls, "n1")
    kvgossip("account", "add", ADA[0], "--write", "--operate", "--file", accounts, text=f"{ADA[1]}\n")
    permissions = ("--read", "flags/", "--write", "app/")
    token = kvgossip("account", "add", "app", *permissions, "--token", "--file", accounts).strip()
    with site() as page:
        settings = Settings(
            listen="127.0.0.1:0",
            peer_listen="127.0.0.1:0",
            tls_cert=tls / "n1.pem",
            tls_key=tls / "n1.key",
            accounts=accounts,
            allow_origin=(f"http://localhost:{page.port}",),
        )
        with serving(Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))) as server:
            yield SecuredNode(server, tls / "ca.pem", token, page)


# -- programs


@pytest.fixture(params=SENDERS)
def send(request: pytest.FixtureRequest) -> Send:
    return SENDERS[request.param]


def test_a_client_writes_and_reads_with_a_password(node: SecuredNode, send: Send) -> None:
    ada = Target(node.url, ADA, node.authority)
    assert send(ada, "PUT", "/v1/kv/flags/dark", {"Content-Type": "text/plain"}, b"on").status in (201, 204)
    assert send(ada, "GET", "/v1/kv/flags/dark", {}, None).body == b"on"


def test_a_token_grants_the_permissions_of_its_account(node: SecuredNode, send: Send) -> None:
    target, authorization = Target(node.url, None, node.authority), {"Authorization": f"Bearer {node.token}"}
    assert send(target, "PUT", "/v1/kv/app/a", authorization, b"1").status in (201, 204)
    assert send(target, "GET", "/v1/kv/app/a", authorization, None).body == b"1"
    rejected = send(target, "PUT", "/v1/kv/flags/dark", authorization, b"off")
    assert rejected.status == 403
    assert "write flags/dark" in rejected.json()["detail"]


def test_an_unauthenticated_request_gets_the_supported_schemes(node: SecuredNode, send: Send) -> None:
    response = send(Target(node.url, None, node.authority), "GET", "/v1/kv/flags/dark", {}, None)
    assert response.status == 401
    assert {"Basic", "Bearer"} <= set(response.headers["www-authenticate"].replace(",", " ").split())


def test_openssl_verifies_the_certificate_by_its_name(node: SecuredNode) -> None:
    need("openssl")
    command = ["openssl", "s_client", "-connect", f"127.0.0.1:{node.server.port}", "-CAfile", node.authority]
    command += ["-x509_strict", "-verify_return_error", "-verify_hostname"]
    good = subprocess.run([*command, "n1"], input=b"", capture_output=True, timeout=DEADLINE_S)
    assert b"Verify return code: 0 (ok)" in good.stdout
    other = subprocess.run([*command, "n2"], input=b"", capture_output=True, timeout=DEADLINE_S)
    assert b"hostname mismatch" in other.stdout + other.stderr
    assert other.returncode


def test_wget_reads_with_a_token(node: SecuredNode) -> None:
    need("wget")
    authorization = f"--header=Authorization: Bearer {node.token}"
    command = [
        "wget",
        "-q",
        "-O",
        "-",
        f"--ca-certificate={node.authority}",
        authorization,
        f"{node.url}/v1/kv/app/w",
    ]
    target, header = Target(node.url, ADA, node.authority), {"Content-Type": "text/plain"}
    SENDERS["requests"](target, "PUT", "/v1/kv/app/w", header, b"hello")
    assert subprocess.run(command, capture_output=True, timeout=DEADLINE_S, check=True).stdout == b"hello"


def test_curl_trusts_the_node_only_with_its_authority(node: SecuredNode) -> None:
    need("curl")
    command = ["curl", "-sS", f"{node.url}/readyz"]
    assert subprocess.run(command, capture_output=True, timeout=DEADLINE_S).returncode == 60
    trusting = [*command, "--cacert", str(node.authority)]
    assert subprocess.run(trusting, capture_output=True, timeout=DEADLINE_S).stdout.startswith(b"ok")


def test_the_cli_sends_a_token_and_reports_the_missing_permission(
    node: SecuredNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "token").write_text(node.token)
    monkeypatch.setenv("KVGOSSIP_URL", node.url)
    monkeypatch.setenv("KVGOSSIP_CA_FILE", str(node.authority))
    assert main(["get", "app/cli"]) == ExitCode.USAGE
    assert "--token-file FILE or KVGOSSIP_TOKEN" in capfd.readouterr().err
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", str(tmp_path / "token"))
    assert main(["set", "app/cli", "x"]) == ExitCode.OK
    assert main(["get", "app/cli"]) == ExitCode.OK
    assert main(["set", "flags/cli", "x"]) == ExitCode.FAILURE
    out, err = capfd.readouterr()
    assert out == "x"
    assert "write flags/cli" in err
    assert node.token not in err


def test_a_health_check_of_the_image_needs_neither_a_token_nor_an_authority(
    node: SecuredNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_LISTEN", f":{node.server.port}")
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", str(node.authority.with_name("n1.pem")))
    assert main(["status", "--local", "-o", "plain"]) == ExitCode.OK
    assert main(["status", "-o", "plain"]) == ExitCode.USAGE


# -- a browser


@pytest.fixture(scope="module")
def home(node: SecuredNode, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A home directory whose browser profile trusts the CA."""
    need("chromium", "certutil")
    home = tmp_path_factory.mktemp("home")
    trust(home, node.authority)
    return home


def with_token(node: SecuredNode, method: str, value: str | None = None) -> str:
    options = {"method": method, "headers": {"Authorization": f"Bearer {node.token}"}}
    return json.dumps(options if value is None else {**options, "body": value})


def test_an_allowed_page_reads_and_writes_with_a_token(node: SecuredNode, home: Path) -> None:
    key = f"{node.url}/v1/kv/app/page"
    written, read, rejected = visit(
        home,
        node.page,
        f"return [await ask('{key}', {with_token(node, 'PUT', 'by a page')}),"
        f" await ask('{key}', {with_token(node, 'GET')}), await ask('{key}')]",
    )
    assert written[0] in (201, 204)
    assert read == [200, "by a page"]
    assert rejected[0] == 401


def test_another_page_neither_reads_nor_writes_with_the_same_token(node: SecuredNode, home: Path) -> None:
    key, ada = f"{node.url}/v1/kv/app/foreign", Target(node.url, ADA, node.authority)
    SENDERS["requests"](ada, "PUT", "/v1/kv/app/foreign", {}, b"kept")
    batch = json.dumps({"op": "put", "key": "app/foreign", "value": "taken"})
    with site() as foreign:
        results = visit(
            home,
            foreign,
            f"return [await ask('{key}', {with_token(node, 'PUT', 'taken')}),"
            f" await ask('{key}', {with_token(node, 'GET')}),"
            f" await ask('{node.url}/v1/batch', {{method: 'POST', mode: 'no-cors', body: '{batch}'}})]",
        )
    assert [status for status, _ in results] == [0, 0, 0]
    assert SENDERS["requests"](ada, "GET", "/v1/kv/app/foreign", {}, None).body == b"kept"


def test_dns_rebinding_cannot_read_from_a_node(node: SecuredNode, home: Path) -> None:
    """A node that is migrating to TLS still accepts plaintext, and this one has no accounts."""
    tls = node.authority.parent
    settings = Settings(
        listen="127.0.0.1:0",
        peer_listen="127.0.0.1:0",
        tls_cert=tls / "n1.pem",
        tls_key=tls / "n1.key",
        tls="allow",
    )
    open_node = Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))
    with serving(open_node) as server, site(upstream_port=server.port) as rebound:
        server.put("/v1/kv/a", b"secret")
        read = "return await ask('/v1/kv/a')"
        assert visit(home, rebound, read) == [200, "secret"], "localhost is a name of the node"
        status, body = visit(home, rebound, read, name="rebound.example")
    assert status == 421
    assert "secret" not in body
