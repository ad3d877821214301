"""The commands and the Python clients take their URLs, CA and token from a credentials file."""

import asyncio
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from kvgossip import AsyncClient, Client, SettingError
from kvgossip.cli.main import main
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.terminal.exit_code import ExitCode
from tests.api.stub_server import problem, stub_server

TOKEN = "s3cret-t0ken"


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def node(authority: trustme.CA) -> Iterator:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    with stub_server(problem("not-found", 404), context) as server:
        yield server


@pytest.fixture
def file(node, authority: trustme.CA, tmp_path: Path) -> Path:
    path = tmp_path / "app.toml"
    urls = f"https://127.0.0.1:9,{node.url.replace('http:', 'https:')}"
    path.write_bytes(CredentialsFile(path, "app", urls, TOKEN, authority.cert_pem.bytes().decode()).encode())
    return path


def tokens(node) -> list[str | None]:
    return [sent and sent.removeprefix("Bearer ") for _, _, sent in node.requests]


def read(**options) -> None:
    with Client(**options) as client:
        client.get("a")


def test_the_file_alone_reaches_a_node(node, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_async() -> None:
        async with AsyncClient(credentials_file=file) as client:
            await client.get("a")

    assert main(["get", "a", "--credentials-file", str(file)]) == ExitCode.NOT_FOUND
    read(credentials_file=file)
    asyncio.run(read_async())
    monkeypatch.setenv("KVGOSSIP_CREDENTIALS_FILE", str(file))
    assert main(["get", "a"]) == ExitCode.NOT_FOUND
    read()
    assert tokens(node) == [TOKEN] * 5


def test_the_file_is_also_a_ca_file_for_openssl(file: Path) -> None:
    assert ssl.create_default_context(cafile=file).cert_store_stats()["x509_ca"] == 1


def test_a_named_file_overrides_variables(node, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("URL", "http://127.0.0.1:9"), ("TOKEN", "other"), ("CA_FILE", "/nowhere")):
        monkeypatch.setenv(f"KVGOSSIP_{name}", value)
    assert main(["get", "a", "--credentials-file", str(file)]) == ExitCode.NOT_FOUND
    read(credentials_file=file)
    assert tokens(node) == [TOKEN] * 2


def test_a_setting_from_the_same_source_overrides_the_file(
    node, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read(credentials_file=file, token="argument")
    monkeypatch.setenv("KVGOSSIP_CREDENTIALS_FILE", str(file))
    monkeypatch.setenv("KVGOSSIP_TOKEN", "variable")
    assert main(["get", "a"]) == ExitCode.NOT_FOUND
    read()
    read(token="")
    assert tokens(node) == ["argument", "variable", "variable", None]
    with stub_server(problem("not-found", 404)) as other:
        monkeypatch.setenv("KVGOSSIP_URL", other.url)
        assert main(["get", "a"]) == ExitCode.NOT_FOUND
        read()
        assert len(other.requests) == 2


@pytest.mark.parametrize("command", ["leave", "compact", "declare-complete", "join n2"])
def test_the_file_chooses_no_other_host_for_a_command_that_changes_one_node(
    node, file: Path, capfd: pytest.CaptureFixture[str], command: str
) -> None:
    argv = [*command.split(), "--credentials-file", str(file)]
    file.write_bytes(CredentialsFile.read(file)._replace(url="https://n1.invalid:7700").encode())
    assert main(argv) == ExitCode.USAGE
    assert "with --url" in capfd.readouterr().err
    main([*argv, "--url", node.url.replace("http:", "https:")])
    assert set(tokens(node)) == {TOKEN}


def test_a_rejected_token_is_read_again(file: Path) -> None:
    credentials = ClientCredentials(file=CredentialsFile.read(file))
    assert not credentials.refresh_token(TOKEN)
    complete = file.read_text().replace(TOKEN, "rotated")
    file.write_text(complete[:-5])
    assert not credentials.refresh_token(TOKEN)
    file.write_text(complete)
    assert credentials.refresh_token(TOKEN)
    assert credentials.token == "rotated"


@pytest.mark.parametrize(("start", "newline"), [(b"", b"\r\n"), (b"", b"\r"), (b"\xef\xbb\xbf", b"\n")])
def test_line_endings_and_a_bom_make_no_difference(file: Path, start: bytes, newline: bytes) -> None:
    clean = CredentialsFile.read(file)
    file.write_bytes(start + file.read_bytes().replace(b"\n", newline))
    assert CredentialsFile.read(file) == clean


@pytest.mark.slow
def test_every_truncated_file_is_refused(file: Path) -> None:
    content = file.read_bytes().rstrip()
    for size in range(len(content)):
        file.write_bytes(content[:size])
        with pytest.raises(SettingError, match="--save-credentials"):
            CredentialsFile.read(file)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (TOKEN.encode(), "is not a credentials file"),
        (f'token = "{TOKEN}ü"'.encode("latin-1"), "save it as UTF-8"),
        (f'url = "n1:1"\ntoken = "{TOKEN} x"'.encode(), "more than one word"),
        (f'url = "n1:1"\ntokn = "{TOKEN}"'.encode(), "may hold only the strings"),
        (f'url = 1\ntoken = "{TOKEN}"'.encode(), "may hold only the strings"),
        (f'url = "n1:1"\nca = "none"\ntoken = "{TOKEN}"'.encode(), "contains no certificate"),
    ],
)
def test_an_invalid_file_is_explained_without_revealing_the_token(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], content: bytes, reason: str
) -> None:
    (tmp_path / "file").write_bytes(content)
    assert main(["get", "a", "--credentials-file", str(tmp_path / "file")]) == ExitCode.USAGE
    err = capfd.readouterr().err
    assert reason in err
    assert TOKEN not in err
