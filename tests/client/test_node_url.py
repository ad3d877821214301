"""Node URLs that point to a proxy: HTTPS, path prefixes, and credentials that are never printed."""

import shutil
import ssl
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from kvgossip.cli.main import main
from kvgossip.client.errors import SettingError
from kvgossip.client.nodes.node_url import parse_urls, redact_secrets
from kvgossip.terminal.exit_code import ExitCode
from tests.api.stub_server import respond_with, stub_server
from tests.suites import cases

Captured = pytest.CaptureFixture[str]
BASIC = "Basic b3BzOnNlY3JldC8="
"""``ops:secret/``, encoded as in RFC 7617."""


def test_each_part_of_a_url_is_found() -> None:
    first, second = parse_urls("https://ops:p%2C%40@a.example/kv/, http://[::1]:7700")
    assert (first.is_encrypted, first.host, first.port, first.path) == (True, "a.example", 443, "/kv")
    assert (first.credentials, first.redacted) == ("ops:p,@", "https://***@a.example/kv/")
    assert (second.is_encrypted, second.host, second.port, second.path) == (False, "::1", 7700, "")
    assert second.credentials is None


def test_a_host_and_port_without_a_scheme_is_accepted() -> None:
    first, second, third = parse_urls("n1.example:7700, 127.0.0.1:7701,http://ops:a,b@n3.example")
    assert (first.host, first.port, first.redacted) == ("n1.example", 7700, "http://n1.example:7700")
    assert (second.host, second.port) == ("127.0.0.1", 7701)
    assert (third.host, third.credentials) == ("n3.example", "ops:a,b")


def test_user_password_and_path_go_to_the_proxy(capfd: Captured) -> None:
    with stub_server(respond_with(200, b"value")) as proxy:
        url = proxy.url.replace("//", "//ops:secret%2F@") + "/store"
        assert main(["get", "a", "--url", url]) == ExitCode.OK
        assert proxy.requests == [("GET", "/store/v1/kv/a", BASIC)]
    assert capfd.readouterr().out == "value"


@pytest.mark.slow
@cases(
    "url",
    [
        "http://ops:secret@127.0.0.1:1",
        "http://ops:sec,ret@127.0.0.1:1",
        "http://ops:secret@x@127.0.0.1:1",
        "http://ops:secret/x@127.0.0.1:1",
        "http://ops:1/secret@127.0.0.1:1",
        "http://ops:secret?x@127.0.0.1:1",
        "http://ops:secret x@127.0.0.1:1",
        "http://ops@example.org:secret@127.0.0.1:1",
        "http://secret@127.0.0.1:1",
        "http://a:b,http://ops:secret@127.0.0.1:1,http://ops:secret@127.0.0.1:1",
        "ftp://ops:secret@127.0.0.1:1",
        "ops:secret@127.0.0.1:1",
        "//ops:secret@127.0.0.1:1",
        "http:/ops:secret@x@127.0.0.1:1",
    ],
    quick=3,
)
@cases("argv", [["get", "a"], ["get", "a", "--print-config"], ["events"], ["get", "a", "b"], []], ci=1)
def test_a_password_is_never_printed(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, url: str, argv: list[str]
) -> None:
    for words in ([*argv, "--url", url], ["--url", url, *argv], [*argv, url], [f"--ulr={url}", *argv]):
        with suppress(SystemExit):
            main(words)
    monkeypatch.setenv("KVGOSSIP_URL", url)
    if argv:
        main(argv[:2])
    out, err = capfd.readouterr()
    assert err
    assert "secret" not in out + err
    assert "ret@" not in out + err


def test_a_redacted_url_is_rejected_with_a_hint(capfd: Captured) -> None:
    assert main(["get", "a", "--url", "http://***@a"]) == ExitCode.USAGE
    assert "replace *** with user:password" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("status", "headers", "message", "code"),
    [
        (401, {}, "the proxy rejected this user name and password", ExitCode.USAGE),
        (301, {"Location": "https://u:secret@b/"}, "redirects to https://***@b/; correct", ExitCode.USAGE),
        (502, {}, "it could not reach a node (HTTP status 502)", ExitCode.UNREACHABLE),
    ],
)
def test_proxy_error_responses_are_explained(
    capfd: Captured, status: int, headers: dict[str, str], message: str, code: ExitCode
) -> None:
    with stub_server(respond_with(status, b"<html>", **headers)) as proxy:
        assert main(["get", "a", "--url", proxy.url.replace("//", "//ops:secret@")]) == code
    err = capfd.readouterr().err
    assert message in err
    assert "secret" not in err


@pytest.mark.parametrize(
    ("location", "remedy"),
    [
        ("/v1/kv/app/db", "that is another key"),
        ("https://b/v1/kv/app/db", "that is another key"),
        ("https://b/v1/kv//app/db", "correct --url"),
        ("https://b/login", "correct --url"),
    ],
)
def test_a_redirect_that_merges_slashes_is_blamed_on_the_proxy(
    capfd: Captured, location: str, remedy: str
) -> None:
    with stub_server(respond_with(301, Location=location)) as proxy:
        assert main(["get", "/app/db", "--url", proxy.url]) == ExitCode.USAGE
    assert remedy in capfd.readouterr().err


def test_a_401_from_a_proxy_suggests_credentials_in_the_url(capfd: Captured) -> None:
    with stub_server(respond_with(401)) as proxy:
        assert main(["get", "a", "--url", proxy.url]) == ExitCode.USAGE
    assert "use https://user:password@host" in capfd.readouterr().err


def test_an_empty_url_list_is_rejected() -> None:
    with pytest.raises(SettingError, match="expected http://host:port"):
        parse_urls(" , ")


def test_a_text_without_a_secret_stays_as_it_is() -> None:
    text = "a@b is not at http://127.0.0.1:7700/v1"
    assert redact_secrets(text) == text


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_https_requires_a_trusted_certificate(
    capfd: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    certificate, key = tmp_path / "certificate.pem", tmp_path / "key.pem"
    subprocess.run(
        [
            *(
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:prime256v1",
                "-nodes",
            ),
            *("-days", "1", "-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"),
            *("-keyout", key, "-out", certificate),
        ],
        check=True,
        capture_output=True,
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with stub_server(respond_with(200, b"value")) as proxy:
        plain = proxy.url.replace("http:", "https:")
        assert main(["get", "a", "--url", plain]) == ExitCode.UNREACHABLE
        assert "does not speak TLS; use http:// instead of https://" in capfd.readouterr().err
    with stub_server(respond_with(200, b"value"), context) as proxy:
        url = proxy.url.replace("http:", "https:")
        assert main(["get", "a", "--url", url]) == ExitCode.UNREACHABLE
        assert "not trusted (self" in capfd.readouterr().err
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        assert main(["get", "a", "--url", url]) == ExitCode.OK
        assert capfd.readouterr().out == "value"
