"""``kvgossip import redis://…``: URLs, credentials, TLS, and servers that cannot be imported from."""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread

import pytest

from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.data.redis_import import importer
from kvgossip.tools.data.redis_import.url import parse_redis_url
from tests.api.server import RunningServer
from tests.cli.commands import Captured, run_at
from tests.security.certificates import write_authority, write_pair
from tests.tools.data.redis_server import free_port, running_redis

Run = Callable[..., tuple[int, str]]
SECRET = "hunter2"


@pytest.fixture
def run(server: RunningServer, capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> Run:
    """The exit code and the output of an import, which must never have the password."""
    monkeypatch.delenv("REDISCLI_AUTH", raising=False)

    def run(url: str, *flags: str) -> tuple[int, str]:
        code = run_at(server, "import", url, *flags)
        output = "".join(capsys.readouterr())
        assert SECRET not in output
        return code, output

    return run


@pytest.fixture
def closed_port() -> Iterator[int]:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@contextmanager
def replying(reply: Callable[[bytes], bytes]) -> Iterator[int]:
    """Serve one connection, responding to each chunk of data with ``reply(data)``."""

    def serve() -> None:
        with suppress(OSError), listener.accept()[0] as connection:
            while data := connection.recv(65_536):
                connection.sendall(reply(data))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1]


@pytest.mark.parametrize(
    ("text", "variable", "redacted", "user", "password"),
    [
        ("redis://host", "", "redis://host:6379", b"", b""),
        ("REDISS://ada:a%2F%ff@b@[::1]:1/2", "other", "rediss://[::1]:1/2", b"ada", b"a/\xff@b"),
        ("redis://word@host/", "", "redis://host:6379", b"", b"word"),
        ("redis://ada@host", "word", "redis://host:6379", b"ada", b"word"),
        ("redis://ada:@host", "", "redis://host:6379", b"ada", b""),
    ],
)
def test_urls(text: str, variable: str, redacted: str, user: bytes, password: bytes) -> None:
    url = parse_redis_url(text, {"REDISCLI_AUTH": variable})
    assert (str(url), url.user, url.password) == (redacted, user, password)


@pytest.mark.parametrize(
    "form",
    [
        "redis://",
        "redis://:{secret}",
        "redis://:{secret}/x@{address}",
        "redis://{address}#{secret}@{address}",
        "redis://{address}?{secret}@{address}",
        "redis://:[{secret}@{address}",
        "redis://{address}/{secret}",
        "redis://{address}?password={secret}",
        "redis://{address}?ssl_ca_certs={file}",
        "rediss://{address}?ssl_ca_certs=missing",
        "rediss://{address}?ssl_keyfile={file}",
        "redis://:{secret}@127.0.0.1:99999",
    ],
)
def test_an_invalid_url_is_a_usage_error(run: Run, closed_port: int, form: str) -> None:
    code, output = run(form.format(secret=SECRET, address=f"127.0.0.1:{closed_port}", file=__file__))
    assert (code, "Redis URL" in output) == (ExitCode.USAGE, True)


def test_a_mistyped_scheme_does_not_reveal_the_password(run: Run) -> None:
    assert "reddis://***@host: No such file" in run(f"reddis://:{SECRET}@host")[1]


@pytest.mark.parametrize("flag", ["--siblings=keep", "--qualify", "--last-wins"])
def test_flags_that_cannot_apply_are_usage_errors(run: Run, closed_port: int, flag: str) -> None:
    code, output = run(f"redis://:{SECRET}@127.0.0.1:{closed_port}", flag)
    assert (code, f"error: {flag.partition('=')[0]} " in output) == (ExitCode.USAGE, True)


def test_a_refused_connection(run: Run, closed_port: int) -> None:
    code, output = run(f"redis://:{SECRET}@127.0.0.1:{closed_port}")
    assert code == ExitCode.UNREACHABLE
    assert f"{closed_port}: Connection refused" in output


def test_a_server_that_does_not_respond(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importer, "FIRST_RESPONSE_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        code, output = run(f"redis://127.0.0.1:{listener.getsockname()[1]}")
    assert (code, "0.05 s" in output) == (ExitCode.UNREACHABLE, True)


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (lambda data: b"HTTP/1.1 400 Bad Request\r\n\r\n", "Redis protocol"),
        (lambda data: b"+OK\r\n" * data.count(b"*"), "Redis protocol"),
        (lambda data: b"?" + data.replace(b"\r\n", b" ") + b"\r\n", "Redis protocol"),
        (lambda data: b"-ERR " + data.replace(b"\r\n", b" ") + b"\r\n", "user or password"),
        (lambda data: b"-LOADING Redis is loading the dataset in memory\r\n", "is still loading"),
    ],
)
def test_a_server_with_other_replies(run: Run, reply: Callable[[bytes], bytes], expected: str) -> None:
    with replying(reply) as port:
        code, output = run(f"redis://:{SECRET}@127.0.0.1:{port}", "--timeout", "1m")
    assert code != ExitCode.OK
    assert expected in output


def test_passwords(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with running_redis(tmp_path, "--requirepass", f"{SECRET}/") as port:
        for credentials, expected_code, expected in (
            ("", ExitCode.FAILURE, "REDISCLI_AUTH"),
            (f":{SECRET}@", ExitCode.FAILURE, "user or password"),
            (f"ada:{SECRET}%2F@", ExitCode.FAILURE, "user or password"),
            (f":{SECRET}%2F@", ExitCode.OK, "copied 0 keys"),
            (f"default:{SECRET}%2F@", ExitCode.OK, "copied 0 keys"),
        ):
            code, output = run(f"redis://{credentials}127.0.0.1:{port}", "--timeout", "1m")
            assert (code, expected in output) == (expected_code, True), output
        monkeypatch.setenv("REDISCLI_AUTH", f"{SECRET}/")
        assert run(f"redis://127.0.0.1:{port}")[0] == ExitCode.OK


@pytest.mark.slow
def test_tls_verifies_the_server_and_presents_a_certificate(run: Run, tmp_path: Path) -> None:
    ca, (certificate, key) = write_authority(tmp_path), write_pair(tmp_path)
    options = map(str, ("--tls-ca-cert-file", ca, "--tls-cert-file", certificate, "--tls-key-file", key))
    with running_redis(tmp_path, *options, port_option="--tls-port") as port:
        url = f"rediss://127.0.0.1:{port}"
        for wrong, advice in (
            (url, "?ssl_ca_certs=FILE"),
            (f"{url}?ssl_ca_certs={ca}", "client certificate"),
            (f"redis://127.0.0.1:{port}", "use rediss://"),
        ):
            code, output = run(wrong, "--timeout", "1m")
            assert (code, advice in output) == (ExitCode.UNREACHABLE, True), output
        assert run(f"{url}?ssl_ca_certs={ca}&ssl_certfile={certificate}&ssl_keyfile={key}")[0] == ExitCode.OK


def test_redis_cluster_is_rejected(run: Run, tmp_path: Path) -> None:
    with running_redis(tmp_path, "--cluster-enabled", "yes", "--cluster-port", str(free_port())) as port:
        for path in ("", "/1"):
            code, output = run(f"redis://127.0.0.1:{port}{path}")
            assert (code, "Redis Cluster" in output) == (ExitCode.FAILURE, True)
