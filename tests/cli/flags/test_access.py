"""``--ca-file``, ``--token-file``, ``KVGOSSIP_TOKEN``: whom a command trusts, and who learns its secret."""

import json
import ssl
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler
from io import StringIO
from pathlib import Path

import pytest
import trustme

from kvgossip.cli.local_node import node_of
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.client.nodes.credentials import Access
from kvgossip.client.nodes.node_url import parse_urls
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from tests.api.server import Served, serving
from tests.cli.test_several_nodes import problem, said, server

Captured = pytest.CaptureFixture[str]
TOKEN = "s3cret-t0ken"


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def ca_file(authority: trustme.CA, tmp_path: Path) -> Path:
    path = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(str(path))
    return path


def context_of(certificate: trustme.LeafCert) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate.configure_cert(context)
    return context


def refused(detail: str) -> Callable[..., None]:
    """A node that does not know who asks."""
    problem = {"type": "/problems/unknown-account", "title": "Who is it", "status": 401, "detail": detail}
    return said(401, json.dumps(problem).encode(), Content_Type="application/problem+json")


# -- the token


@pytest.mark.parametrize(
    "content", [f"{TOKEN}\r\n".encode(), f"\ufeff{TOKEN}".encode(), f" {TOKEN} ".encode()]
)
def test_the_token_of_a_file_is_sent_however_the_file_was_saved(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "token").write_bytes(content)
    with server(said(200)) as node:
        assert main(["get", "a", "--url", node.url, "--token-file", str(tmp_path / "token")]) == ExitCode.OK
        assert node.asked == [("GET", "/v1/kv/a", f"Bearer {TOKEN}")]


def test_a_flag_wins_over_the_token_of_the_environment_over_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("flag", "variable"):
        (tmp_path / name).write_text(f"of-{name}")
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", str(tmp_path / "variable"))
    with server(said(200)) as node:
        main(["get", "a", "--url", node.url])
        monkeypatch.setenv("KVGOSSIP_TOKEN", "itself\r")
        main(["get", "a", "--url", node.url])
        main(["get", "a", "--url", node.url, "--token-file", str(tmp_path / "flag")])
        main(["get", "a", "--url", node.url.replace("//", "//ada:x@")])
        assert [sent for _, _, sent in node.asked] == [
            "Bearer of-variable",
            "Bearer itself",
            "Bearer of-flag",
            "Basic YWRhOng=",
        ]


def test_a_token_is_not_sent_where_a_redirect_leads(monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> None:
    monkeypatch.setenv("KVGOSSIP_TOKEN", TOKEN)
    with server(said(200)) as other, server(said(302, Location=other.url)) as node:
        assert main(["get", "a", "--url", node.url]) == ExitCode.USAGE
        assert other.asked == []
    assert "redirects to" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (f"{TOKEN} {TOKEN}".encode(), "more than one word"),
        (f"{TOKEN}\n{TOKEN}".encode(), "more than one word"),
        (f"{TOKEN}é".encode(), "has invalid characters"),
        (TOKEN.encode("utf-16"), "save it as UTF-8"),
        (b"\r\n", "is empty"),
        (None, "cannot be read"),
    ],
)
def test_what_is_no_token_is_explained_without_showing_it(
    tmp_path: Path, capfd: Captured, content: bytes | None, reason: str
) -> None:
    file = tmp_path / "token"
    if content is not None:
        file.write_bytes(content)
    with server(said(200)) as node:
        assert main(["get", "a", "--url", node.url, "--token-file", str(file)]) == ExitCode.USAGE
        assert node.asked == []
    err = capfd.readouterr().err
    assert reason in err
    assert "s3cret" not in err


def test_no_command_prints_the_token(monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> None:
    monkeypatch.setenv("KVGOSSIP_TOKEN", TOKEN)
    assert main(["get", "a", "--print-config"]) == ExitCode.OK
    monkeypatch.setenv("KVGOSSIP_TOKEM", TOKEN)
    assert main(["get", "a"]) == ExitCode.USAGE
    out, err = capfd.readouterr()
    assert "did you mean KVGOSSIP_TOKEN?" in err
    assert TOKEN not in out + err


def test_a_person_is_told_that_a_secret_can_be_read_on_its_way_and_a_script_is_not(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    def told(url: str, *, token: str | None = TOKEN) -> str:
        access = Access(token=token)
        for _ in range(2):
            access.warn_if_readable(*parse_urls(url))
        return capsys.readouterr().err

    assert told("http://n1.example:7700") == ""
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert (
        told("http://n1.example:7700").count("the token is sent to http://n1.example:7700 unencrypted") == 1
    )
    assert "the password is sent to http://***@n1" in told("http://ada:x@n1.example:7700", token=None)
    for private in ("https://n1.example", "http://127.0.0.1:7700", "http://localhost:7700", "http://[::1]:1"):
        assert told(private) == ""
    assert told("http://n1.example:7700", token=None) == ""


# -- who asks


def test_a_node_that_asks_who_it_is_and_a_proxy_that_does_are_told_apart(
    monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    def said_of(url: str) -> str:
        assert main(["get", "a", "--url", url]) == ExitCode.USAGE
        err = capfd.readouterr().err
        assert err.count("\n") == 1
        return err

    with server(refused("This node has accounts")) as node, server(said(401)) as proxy:
        assert "pass a token with --token-file FILE or KVGOSSIP_TOKEN" in said_of(node.url)
        with_password = node.url.replace("//", "//user:password@")
        assert f"a password with --url {with_password}\n" in said_of(node.url), "it has no https"
        assert "check the user name and password" in said_of(node.url.replace("//", "//ada:x@"))
        assert "a proxy requires a user name and password; use https://user:password@host\n" in said_of(
            proxy.url
        )
        monkeypatch.setenv("KVGOSSIP_TOKEN", TOKEN)
        assert "; check the token" in said_of(node.url)
        assert "instead of the token" in said_of(proxy.url)


# -- certificates


def test_a_node_is_trusted_by_its_authority_by_itself_and_by_nothing_else(
    authority: trustme.CA, ca_file: Path, tmp_path: Path, capfd: Captured
) -> None:
    issued = authority.issue_cert("127.0.0.1")
    own, other = tmp_path / "own.pem", tmp_path / "other.pem"
    issued.cert_chain_pems[0].write_to_path(str(own))
    trustme.CA().cert_pem.write_to_path(str(other))
    with server(said(200, b"value"), context_of(issued)) as node:
        address = node.url.removeprefix("http://")
        for file in (ca_file, own):
            assert main(["get", "a", "--url", f"https://{address}", "--ca-file", str(file)]) == ExitCode.OK
        assert main(["get", "a", "--url", address, "--ca-file", str(ca_file)]) == ExitCode.OK
        assert capfd.readouterr().out == "value" * 3
        assert main(["get", "a", "--url", address, "--ca-file", str(other)]) == ExitCode.UNREACHABLE
        assert f"{other} does not contain its CA" in capfd.readouterr().err
        assert main(["get", "a", "--url", f"https://{address}"]) == ExitCode.UNREACHABLE
        assert "pass its CA with --ca-file FILE" in capfd.readouterr().err


def test_an_authority_is_read_however_its_file_was_saved(
    authority: trustme.CA, tmp_path: Path, capfd: Captured
) -> None:
    pem, file = authority.cert_pem.bytes(), tmp_path / "ca"
    saved = [
        b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"),
        "Aussteller: Müller\n".encode("latin-1") + pem,
        ssl.PEM_cert_to_DER_cert(pem.decode()),
    ]
    with server(said(200), context_of(authority.issue_cert("127.0.0.1"))) as node:
        url = node.url.replace("http:", "https:")
        for content in saved:
            file.write_bytes(content)
            assert main(["get", "a", "--url", url, "--ca-file", str(file)]) == ExitCode.OK
        for content, reason in (
            (pem.decode().encode("utf-16"), "save it as UTF-8"),
            (b"\x30\x82nothing", "contains no certificate"),
            (b"nothing", "contains no certificate"),
        ):
            file.write_bytes(content)
            assert main(["get", "a", "--url", url, "--ca-file", str(file)]) == ExitCode.USAGE
            assert reason in capfd.readouterr().err


@pytest.mark.parametrize(
    ("name", "begins_in", "ends_in", "reason"),
    [
        (
            "n1.example",
            -2,
            2,
            "not valid for '127.0.0.1'; use a name that the certificate lists",
        ),
        ("127.0.0.1", -2, -1, "its certificate has expired; renew it"),
        ("127.0.0.1", 1, 2, "not valid yet; check this host's clock"),
    ],
)
def test_why_a_certificate_is_not_trusted_is_said_with_its_remedy(
    authority: trustme.CA,
    ca_file: Path,
    capfd: Captured,
    name: str,
    begins_in: int,
    ends_in: int,
    reason: str,
) -> None:
    begin, end = (datetime.now(UTC) + timedelta(days=days) for days in (begins_in, ends_in))
    issued = authority.issue_cert(name, not_before=begin, not_after=end)
    with server(said(200), context_of(issued)) as node:
        url = node.url.replace("http:", "https:")
        assert main(["get", "a", "--url", url, "--ca-file", str(ca_file)]) == ExitCode.UNREACHABLE
    assert reason in capfd.readouterr().err


def test_a_node_that_closes_the_connection_under_tls_is_not_said_to_lack_it(
    authority: trustme.CA, ca_file: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    def fail(*_: object, **__: object) -> None:
        error = ssl.SSLEOFError(ssl.SSL_ERROR_EOF, "EOF occurred in violation of protocol")
        error.reason = "UNEXPECTED_EOF_WHILE_READING"  # as OpenSSL sets it
        raise error

    monkeypatch.setattr(ssl.SSLSocket, "send", fail)
    with server(said(200), context_of(authority.issue_cert("127.0.0.1"))) as node:
        url = node.url.replace("http:", "https:")
        assert main(["set", "a", "b", "--url", url, "--ca-file", str(ca_file)]) == ExitCode.UNREACHABLE
    told = capfd.readouterr().err
    assert "it closed the connection without a response" in told
    assert "may have been applied" in told


# -- the node of this machine


@pytest.mark.parametrize(
    ("listen", "url"),
    [
        (None, "http://127.0.0.1:7700"),
        (":7800", "http://127.0.0.1:7800"),
        ("0.0.0.0:7800", "http://127.0.0.1:7800"),
        ("[::]:7800", "http://[::1]:7800"),
        ("127.0.0.0/8:7800", "http://127.0.0.1:7800"),
        ("10.0.0.5:7800", "http://10.0.0.5:7800"),
        (":0", "http://127.0.0.1:7700"),
        ("nonsense", "http://127.0.0.1:7700"),
    ],
)
def test_without_a_url_a_command_asks_the_node_that_the_same_settings_start(
    listen: str | None, url: str
) -> None:
    settings = {} if listen is None else {"listen": listen}
    assert node_of(settings, has_authority=False).url == url
    assert node_of(settings, has_authority=True).url == url.replace("http:", "https:")


@pytest.fixture(scope="module")
def certificates(authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with ``node.pem``, which has its key and no IP address, ``other.pem`` and ``ca.pem``."""
    folder = tmp_path_factory.mktemp("certificates")
    for name in ("node", "other"):
        issued = authority.issue_cert(f"{name}.example")
        issued.private_key_and_cert_chain_pem.write_to_path(str(folder / f"{name}.pem"))
    authority.cert_pem.write_to_path(str(folder / "ca.pem"))
    return folder


@pytest.fixture(scope="module")
def secured(certificates: Path) -> Iterator[Served]:
    settings = Settings(listen="127.0.0.1:0", peer_listen="127.0.0.1:0", tls_cert=certificates / "node.pem")
    with serving(Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))) as served:
        yield served


@pytest.mark.long
def test_commands_beside_a_node_need_only_its_own_settings(
    secured: Served, certificates: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    monkeypatch.setenv("KVGOSSIP_LISTEN", f"127.0.0.1:{secured.port}")
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", str(certificates / "node.pem"))
    assert main(["set", "beside", "x"]) == ExitCode.OK
    assert main(["status", "--local", "-o", "plain"]) == ExitCode.OK
    assert "cluster_id" in capfd.readouterr().out


def test_a_node_is_not_unhealthy_because_its_certificate_was_replaced_by_one_that_it_refuses(
    secured: Served, certificates: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    monkeypatch.setenv("KVGOSSIP_LISTEN", f"127.0.0.1:{secured.port}")
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", str(certificates / "other.pem"))
    assert main(["status"]) == ExitCode.UNREACHABLE
    assert "its certificate differs from" in capfd.readouterr().err
    assert main(["status", "--local"]) == ExitCode.OK


@pytest.mark.long
def test_a_batch_is_answered_over_tls_while_it_is_sent(
    secured: Served, certificates: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    """More than the buffers of both sides hold, so a side that waits for its turn would wait for ever."""
    monkeypatch.setenv("KVGOSSIP_LISTEN", f"127.0.0.1:{secured.port}")
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", str(certificates / "node.pem"))
    put = json.dumps({"op": "put", "key": "large", "value": "x" * 500_000})
    lines = [put, '{"op": "get", "key": "large"}'] * 40
    (tmp_path / "batch").write_text("\n".join(lines))
    assert main(["batch", str(tmp_path / "batch"), "--timeout", "20s"]) == ExitCode.OK
    assert capfd.readouterr().out.count("\n") == len(lines)


# -- a health check without a token


@pytest.mark.parametrize(
    ("note", "code"),
    [
        ("", ExitCode.OK),
        ("none of its seeds takes this node in: /v1/status has their answers\n", ExitCode.OK),
        ("this node refuses writes: the disk has failed\n", ExitCode.UNHEALTHY),
        ("peers are avoiding this node because it is unhealthy: disk-full\n", ExitCode.UNHEALTHY),
    ],
)
def test_a_health_check_that_may_not_see_the_status_goes_by_what_everybody_may(
    capfd: Captured, note: str, code: ExitCode
) -> None:
    def answer(to: BaseHTTPRequestHandler) -> None:
        (said(200, f"ok\n{note}".encode()) if to.path == "/readyz" else refused("Who is it?"))(to)

    with server(answer) as node:
        assert main(["status", "--local", "-o", "plain", "--url", node.url.replace("//", "//ada:x@")]) == code
        assert node.asked[-1] == ("GET", "/readyz", None)
        assert note.strip() in capfd.readouterr().out
        assert main(["status", "--url", node.url]) == ExitCode.USAGE


def test_a_health_check_fails_if_a_node_is_not_ready_or_gone(capfd: Captured) -> None:
    with server(problem("not-ready")) as node:
        assert main(["status", "--local", "--url", node.url]) == ExitCode.UNHEALTHY
    assert main(["status", "--local", "--url", node.url]) == ExitCode.UNREACHABLE
