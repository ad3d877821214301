"""Credentials and TLS trust of commands: ``--ca-file``, ``--token-file`` and ``KVGOSSIP_TOKEN``."""

import json
import ssl
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler
from io import StringIO
from pathlib import Path

import pytest
import trustme

from kvgossip import AsyncClient, Client, SettingError
from kvgossip.cli.local_node import find_local_node
from kvgossip.cli.main import main
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import parse_urls
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import RunningServer, serving
from tests.api.stub_server import problem, respond_with, stub_server
from tests.cli.commands import Captured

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


def unauthorized(detail: str) -> Callable[..., None]:
    """Return a handler that responds like a node that rejects the credentials."""
    problem = {"type": "/problems/unknown-account", "title": "Who is it", "status": 401, "detail": detail}
    return respond_with(401, json.dumps(problem).encode(), Content_Type="application/problem+json")


# -- the token


def test_credential_precedence_is_url_then_flag_then_variable_then_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("flag", "variable"):
        (tmp_path / name).write_text(f" of-{name} ")
    monkeypatch.setenv("KVGOSSIP_TOKEN_FILE", str(tmp_path / "variable"))
    with stub_server(respond_with(200)) as node:
        main(["get", "a", "--url", node.url])
        monkeypatch.setenv("KVGOSSIP_TOKEN", "itself\r")
        main(["get", "a", "--url", node.url])
        main(["get", "a", "--url", node.url, "--token-file", str(tmp_path / "flag")])
        main(["get", "a", "--url", node.url.replace("//", "//ada:x@")])
        assert [sent for _, _, sent in node.requests] == [
            "Bearer of-variable",
            "Bearer itself",
            "Bearer of-flag",
            "Basic YWRhOng=",
        ]


def test_token_is_not_sent_to_a_redirect_target(monkeypatch: pytest.MonkeyPatch, capfd: Captured) -> None:
    monkeypatch.setenv("KVGOSSIP_TOKEN", TOKEN)
    with stub_server(respond_with(200)) as other, stub_server(respond_with(302, Location=other.url)) as node:
        assert main(["get", "a", "--url", node.url]) == ExitCode.USAGE
        assert other.requests == []
    assert "redirects to" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (f"{TOKEN} {TOKEN}".encode(), "more than one word"),
        (f"{TOKEN}\n{TOKEN}".encode(), "more than one word"),
        (f"{TOKEN}é".encode(), "has invalid characters"),
        (TOKEN.encode() + b"\xfc", "save it as UTF-8"),
        (b"\r\n", "is empty"),
        (None, "cannot be read"),
    ],
)
def test_invalid_token_is_explained_without_revealing_it(
    tmp_path: Path, capfd: Captured, content: bytes | None, reason: str
) -> None:
    file = tmp_path / "token"
    if content is not None:
        file.write_bytes(content)
    with stub_server(respond_with(200)) as node:
        assert main(["get", "a", "--url", node.url, "--token-file", str(file)]) == ExitCode.USAGE
        assert node.requests == []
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


@pytest.mark.parametrize(
    ("url", "kind"),
    [
        ("http://n1.invalid:7700", "token"),
        ("n1.invalid:7700", "token"),
        ("http://127.0.0.1.invalid:7700", "token"),
        ("http://127.0.0.1:9,http://n1.invalid:7700", "token"),
        ("http://ada:x@n1.invalid:7700", "password"),
    ],
)
def test_credentials_are_not_sent_to_another_host_in_plaintext(
    url: str, kind: str, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVGOSSIP_TOKEN", TOKEN)
    assert main(["get", "a", "--url", url]) == ExitCode.USAGE
    err = capfd.readouterr().err
    assert f"the {kind} would" in err
    assert "--allow-plaintext or KVGOSSIP_ALLOW_PLAINTEXT=true" in err
    for client in (Client, AsyncClient):
        with pytest.raises(SettingError, match="allow_plaintext=True"):
            client(url)
        client(url, allow_plaintext=True)
    with pytest.raises(SettingError, match="True or False"):
        Client(url, allow_plaintext="false")
    monkeypatch.setenv("KVGOSSIP_ALLOW_PLAINTEXT", "true")
    Client(url)
    with pytest.raises(SettingError):
        Client(url, allow_plaintext=False)


def test_plaintext_is_sent_to_this_host_or_when_allowed() -> None:
    header = {"Authorization": f"Bearer {TOKEN}"}
    for private in ("https://n1.example", "http://127.0.0.1:7700", "http://localhost:7700", "http://[::1]:1"):
        assert ClientCredentials(token=TOKEN).headers(*parse_urls(private)) == header
    (remote,) = parse_urls("http://n1.example:7700")
    assert ClientCredentials(token=TOKEN, allow_plaintext=True).headers(remote) == header
    assert ClientCredentials().headers(remote) == {}


# -- authentication errors


def test_401_from_a_node_and_from_a_proxy_get_different_advice(
    monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    def error_for(url: str) -> str:
        assert main(["get", "a", "--url", url]) == ExitCode.USAGE
        err = capfd.readouterr().err
        assert err.count("\n") == 1
        return err

    with stub_server(unauthorized("This node has accounts")) as node, stub_server(respond_with(401)) as proxy:
        assert "--token-file FILE or KVGOSSIP_TOKEN" in error_for(node.url)
        with_password = node.url.replace("//", "//user:password@")
        assert f"--url {with_password}\n" in error_for(node.url), "it has no https"
        assert "name and password" in error_for(node.url.replace("//", "//ada:x@"))
        assert "https://user:password@host\n" in error_for(proxy.url)
        monkeypatch.setenv("KVGOSSIP_TOKEN", TOKEN)
        assert "; check the token" in error_for(node.url)
        assert "the token" in error_for(proxy.url)


# -- certificates


def test_node_is_trusted_only_through_its_ca_or_its_own_certificate(
    authority: trustme.CA, ca_file: Path, tmp_path: Path, capfd: Captured
) -> None:
    issued = authority.issue_cert("127.0.0.1")
    own, other = tmp_path / "own.pem", tmp_path / "other.pem"
    issued.cert_chain_pems[0].write_to_path(str(own))
    trustme.CA().cert_pem.write_to_path(str(other))
    with stub_server(respond_with(200, b"value"), context_of(issued)) as node:
        address = node.url.removeprefix("http://")
        for file in (ca_file, own):
            assert main(["get", "a", "--url", f"https://{address}", "--ca-file", str(file)]) == ExitCode.OK
        assert main(["get", "a", "--url", address, "--ca-file", str(ca_file)]) == ExitCode.OK
        assert capfd.readouterr().out == "value" * 3
        assert main(["get", "a", "--url", address, "--ca-file", str(other)]) == ExitCode.UNREACHABLE
        assert f"{other} does not" in capfd.readouterr().err
        assert main(["get", "a", "--url", f"https://{address}"]) == ExitCode.UNREACHABLE
        assert "--ca-file FILE" in capfd.readouterr().err


def test_ca_file_may_be_pem_or_der(authority: trustme.CA, tmp_path: Path, capfd: Captured) -> None:
    pem, file = authority.cert_pem.bytes(), tmp_path / "ca"
    variants = [
        b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"),
        pem.decode().encode("utf-16"),
        "Aussteller: Müller\n".encode("latin-1") + pem,
        ssl.PEM_cert_to_DER_cert(pem.decode()),
    ]
    with stub_server(respond_with(200), context_of(authority.issue_cert("127.0.0.1"))) as node:
        url = node.url.replace("http:", "https:")
        for content in variants:
            file.write_bytes(content)
            assert main(["get", "a", "--url", url, "--ca-file", str(file)]) == ExitCode.OK
        for content in (b"\x30\x82nothing", b"nothing", b""):
            file.write_bytes(content)
            assert main(["get", "a", "--url", url, "--ca-file", str(file)]) == ExitCode.USAGE
            assert "no certificate" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("name", "starts_in_days", "expires_in_days", "reason"),
    [
        ("n1.example", -2, 2, "not valid for '127.0.0.1'"),
        ("127.0.0.1", -2, -1, "has expired"),
        ("127.0.0.1", 1, 2, "host's clock"),
    ],
)
def test_untrusted_certificate_is_explained_with_a_remedy(
    authority: trustme.CA,
    ca_file: Path,
    capfd: Captured,
    name: str,
    starts_in_days: int,
    expires_in_days: int,
    reason: str,
) -> None:
    begin, end = (datetime.now(UTC) + timedelta(days=days) for days in (starts_in_days, expires_in_days))
    issued = authority.issue_cert(name, not_before=begin, not_after=end)
    with stub_server(respond_with(200), context_of(issued)) as node:
        url = node.url.replace("http:", "https:")
        assert main(["get", "a", "--url", url, "--ca-file", str(ca_file)]) == ExitCode.UNREACHABLE
    assert reason in capfd.readouterr().err


def test_eof_during_a_tls_request_is_not_reported_as_missing_tls(
    authority: trustme.CA, ca_file: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    def fail(*_: object, **__: object) -> None:
        error = ssl.SSLEOFError(ssl.SSL_ERROR_EOF, "EOF occurred in violation of protocol")
        error.reason = "UNEXPECTED_EOF_WHILE_READING"  # as OpenSSL sets it
        raise error

    monkeypatch.setattr(ssl.SSLSocket, "send", fail)
    with stub_server(respond_with(200), context_of(authority.issue_cert("127.0.0.1"))) as node:
        url = node.url.replace("http:", "https:")
        assert main(["set", "a", "b", "--url", url, "--ca-file", str(ca_file)]) == ExitCode.UNREACHABLE
    err = capfd.readouterr().err
    assert "closed the connection" in err
    assert "may have been applied" in err


# -- the local node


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
def test_default_url_follows_the_listen_setting(listen: str | None, url: str) -> None:
    settings = {} if listen is None else {"listen": listen}
    assert find_local_node(settings, has_ca_file=False).url == url
    assert find_local_node(settings, has_ca_file=True).url == url.replace("http:", "https:")


@pytest.fixture(scope="module")
def certificates(authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with ``node.pem``, which has its key and no IP address, ``other.pem`` and ``ca.pem``."""
    directory = tmp_path_factory.mktemp("certificates")
    for name in ("node", "other"):
        issued = authority.issue_cert(f"{name}.example")
        issued.private_key_and_cert_chain_pem.write_to_path(str(directory / f"{name}.pem"))
    authority.cert_pem.write_to_path(str(directory / "ca.pem"))
    return directory


@pytest.fixture(scope="module")
def secured(certificates: Path) -> Iterator[RunningServer]:
    settings = Settings(listen="127.0.0.1:0", peer_listen="127.0.0.1:0", tls_cert=certificates / "node.pem")
    with serving(Node(settings, log=Log(node="n1", cluster="kvgossip", stream=StringIO()))) as server:
        yield server


@pytest.mark.slow
def test_local_commands_need_only_the_settings_of_the_node(
    secured: RunningServer, certificates: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    monkeypatch.setenv("KVGOSSIP_LISTEN", f"127.0.0.1:{secured.port}")
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", str(certificates / "node.pem"))
    assert main(["set", "beside", "x"]) == ExitCode.OK
    assert main(["status", "--local", "-o", "plain"]) == ExitCode.OK
    assert "cluster_id" in capfd.readouterr().out


def test_local_health_check_passes_despite_a_certificate_mismatch(
    secured: RunningServer, certificates: Path, monkeypatch: pytest.MonkeyPatch, capfd: Captured
) -> None:
    monkeypatch.setenv("KVGOSSIP_LISTEN", f"127.0.0.1:{secured.port}")
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", str(certificates / "other.pem"))
    assert main(["status"]) == ExitCode.UNREACHABLE
    assert "certificate differs" in capfd.readouterr().err
    assert main(["status", "--local"]) == ExitCode.OK


@pytest.mark.slow
def test_batch_streams_in_both_directions_over_tls(
    secured: RunningServer,
    certificates: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: Captured,
) -> None:
    """The batch exceeds both socket buffers, so a half-duplex client would deadlock."""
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
def test_unauthorized_health_check_falls_back_to_readyz(capfd: Captured, note: str, code: ExitCode) -> None:
    def respond(handler: BaseHTTPRequestHandler) -> None:
        is_readiness = handler.path == "/readyz"
        (respond_with(200, f"ok\n{note}".encode()) if is_readiness else unauthorized("Who is it?"))(handler)

    with stub_server(respond) as node:
        assert main(["status", "--local", "-o", "plain", "--url", node.url.replace("//", "//ada:x@")]) == code
        assert node.requests[-1] == ("GET", "/readyz", None)
        assert note.strip() in capfd.readouterr().out
        assert main(["status", "--url", node.url]) == ExitCode.USAGE


def test_a_health_check_fails_if_a_node_is_not_ready_or_gone(capfd: Captured) -> None:
    with stub_server(problem("not-ready")) as node:
        assert main(["status", "--local", "--url", node.url]) == ExitCode.UNHEALTHY
    assert main(["status", "--local", "--url", node.url]) == ExitCode.UNREACHABLE
