"""``kvgossip import rediss://…`` with an unusable local file: the cause, and the command that fixes it."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from shutil import copytree

import pytest

from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.data.redis_import.connection import inspect_source
from kvgossip.tools.data.redis_import.url import parse_redis_url
from tests.api.server import RunningServer, url_of
from tests.security.certificates import write_authority, write_pair
from tests.security.chains import Issued, save, use_strict_defaults
from tests.tools.data.redis_server import running_redis
from tests.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

USABLE = {"ssl_ca_certs": "one-ca.pem", "ssl_certfile": "node.pem", "ssl_keyfile": "node.key"}
ARCHIVE = "openssl pkcs12 -export -in node.pem -inkey node.key -certfile one-ca.pem -passout pass:word"
FIXABLE = {
    "CA in DER": ("ssl_ca_certs", "openssl x509 -in one-ca.pem -outform der", "DER"),
    "CA in PKCS#12": ("ssl_ca_certs", ARCHIVE, "PKCS#12"),
    "CA with CR": ("ssl_ca_certs", r"tr '\n' '\r' < one-ca.pem", "carriage return"),
    "certificate in DER": ("ssl_certfile", "openssl x509 -in node.pem -outform der", "DER"),
    "certificate in PKCS#12": ("ssl_certfile", ARCHIVE, "PKCS#12"),
    "reversed chain": ("ssl_certfile", "cat one-ca.pem node.pem", "wrong order"),
    "key in DER": ("ssl_keyfile", "openssl pkey -in node.key -outform der", "DER"),
    "key with CR": ("ssl_keyfile", r"tr '\n' '\r' < node.key", "carriage return"),
}


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, Path]]:
    """The port of a Redis that requires a client certificate, and the directory with the usable files."""
    directory = tmp_path_factory.mktemp("redis")
    ca, (certificate, key) = write_authority(directory), write_pair(directory)
    options = map(str, ("--tls-ca-cert-file", ca, "--tls-cert-file", certificate, "--tls-key-file", key))
    with running_redis(directory, *options, port_option="--tls-port") as port:
        yield port, directory


@pytest.fixture
def port(redis: tuple[int, Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> int:
    """The port of Redis. The working directory has a copy of the usable files."""
    monkeypatch.chdir(copytree(redis[1], tmp_path / "files"))
    return redis[0]


def url_with(port: int, **changes: str) -> str:
    query = "&".join(f"{name}={path}" for name, path in (USABLE | changes).items() if path)
    return f"rediss://127.0.0.1:{port}?{query}"


def connect(port: int, **changes: str) -> None:
    inspect_source(parse_redis_url(url_with(port, **changes), {}), DEADLINE_S)


def shell(command: str) -> None:
    """Run a command without a terminal, so that a prompt reads the password from standard input."""
    subprocess.run(command, shell=True, check=True, input=b"word\n", start_new_session=True)


def run_remedy(message: str) -> None:
    (command,) = re.findall("`(.*?)`", message)
    shell(command)


@pytest.mark.parametrize(("parameter", "make", "cause"), FIXABLE.values(), ids=FIXABLE)
def test_the_suggested_command_fixes_the_file(port: int, parameter: str, make: str, cause: str) -> None:
    shell(f"{make} > 'bad file'")
    with pytest.raises(CommandError, match=f"{parameter} bad file .*{cause}") as caught:
        connect(port, **{parameter: "bad%20file"})
    assert "check that Redis" not in str(caught.value)
    run_remedy(str(caught.value))
    connect(port, **{parameter: "NEW.pem"})


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"ssl_keyfile": ""}, "ssl_certfile node.pem has no private key: .* &ssl_keyfile=FILE"),
        ({"ssl_keyfile": "other.key"}, "other.key is not"),
        ({"ssl_ca_certs": "node.key"}, "ssl_ca_certs node.key has no certificate"),
        ({"ssl_ca_certs": "wide.pem"}, "ssl_ca_certs wide.pem .*UTF-8"),
        ({"ssl_ca_certs": "cut.pem"}, "ssl_ca_certs cut.pem is truncated or corrupt"),
    ],
)
def test_a_file_that_no_command_can_fix_is_named(port: int, changes: dict[str, str], message: str) -> None:
    write_pair(Path(), "other")
    Path("wide.pem").write_text(Path("one-ca.pem").read_text(), "utf-16")
    Path("cut.pem").write_bytes(Path("one-ca.pem").read_bytes()[:200])
    with pytest.raises(CommandError, match=message):
        connect(port, **changes)


def test_an_encrypted_key_is_blamed_only_if_it_was_not_unlocked(port: int, server: RunningServer) -> None:
    def run(typed: str, **changes: str) -> subprocess.CompletedProcess[str]:
        argv = ["import", url_with(port, **changes), "--url", url_of(server), "--timeout=1m"]
        return subprocess.run(
            [sys.executable, "-m", "kvgossip", *argv],
            input=typed,
            capture_output=True,
            text=True,
            start_new_session=True,
            check=False,
        )

    shell("openssl pkey -in node.key -aes256 -passout pass:word -out locked.key")
    for typed in ("", "wrong\n"):
        result = run(typed, ssl_keyfile="locked.key")
        assert result.returncode == ExitCode.UNREACHABLE
        assert "locked.key is protected" in result.stderr
        assert "a node cannot" not in result.stderr
    run_remedy(result.stderr)
    connect(port, ssl_keyfile="NEW.pem")
    assert "name the CA certificate" in run("word\n", ssl_keyfile="locked.key", ssl_ca_certs="").stderr


def test_only_an_explicit_ca_needs_no_key_usage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_strict_defaults(monkeypatch)
    root = Issued("Root")
    leaf = Issued("n1", root)
    ca, cert = str(save(tmp_path / "ca.pem", root)), str(save(tmp_path / "n1.pem", leaf, key=leaf))
    options = ("--tls-auth-clients", "no", "--tls-cert-file", cert, "--tls-key-file", cert)
    with running_redis(tmp_path, *options, port_option="--tls-port") as port:
        connect(port, ssl_ca_certs=ca, ssl_certfile="", ssl_keyfile="")
        other = str(save(tmp_path / "other.pem", Issued("Root")))
        with pytest.raises(CommandError, match="unable to get local issuer"):
            connect(port, ssl_ca_certs=other, ssl_certfile="", ssl_keyfile="")
        with pytest.raises(CommandError, match="mismatch"):  # 127.1 is 127.0.0.1 under another name
            inspect_source(parse_redis_url(f"rediss://127.1:{port}?ssl_ca_certs={ca}", {}), DEADLINE_S)
        monkeypatch.setenv("SSL_CERT_FILE", ca)
        with pytest.raises(CommandError, match="key usage"):
            connect(port, ssl_ca_certs="", ssl_certfile="", ssl_keyfile="")
