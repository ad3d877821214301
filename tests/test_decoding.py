"""Every kind of input file gives the same result, however it was saved."""

import json
from io import FileIO
from pathlib import Path

import pytest

from kvgossip.cli.data import batch
from kvgossip.cli.flags.config_file import read_config_file
from kvgossip.cli.host import accept_invitation, certificate_directory
from kvgossip.cli.host.password_prompt import read_new_password
from kvgossip.cli.keys.values import from_json
from kvgossip.client.nodes.credentials import ClientCredentials, find_token
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.decoding import DecodingError, decode_chunks, decode_text, needs_conversion_for_openssl
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.runtime.secret_file import parse_secrets, read_secrets
from kvgossip.runtime.security_directory import read_shared_files
from kvgossip.security.auth.accounts_file import read_accounts
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from kvgossip.store.directory.files import ACCOUNTS, CA_CERT, CA_KEY
from kvgossip.tools.apply import files as apply_files
from kvgossip.tools.data.export_format import read_values
from tests.formats.reading import SAMPLES, read
from tests.security.certificates import write_authority, write_pair
from tests.suites import cases

WAYS = {
    "BOM": lambda text: text.encode("utf-8-sig"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "UTF-16 with CRLF": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "big-endian UTF-16": lambda text: f"\ufeff{text}".encode("utf-16-be"),
}
LINES = '{"op": "put", "key": "a", "value": "ü"}\n{"op": "put", "key": "b", "value": "2"}\n'
SECRET = "the secret of all, größer"


def imported(path: Path) -> object:
    return read(path.name, path.read_bytes())


def exported(path: Path) -> object:
    with path.open("rb") as file:
        return list(read_values(file, path.name, 0, {}))


def inherited_names(path: Path) -> object:
    with path.open("rb") as file:
        return apply_files._bare_names(file, path.name)


def sent_as_batch(path: Path) -> object:
    with FileIO(path) as file:
        return b"".join(batch._read_chunks(file, []))


def served_certificate(path: Path) -> object:
    """The file has the certificate and its key, and a copy serves as the CA."""
    return Certificate.load(CertificateFiles(path, ca=path)).server.get_ca_certs()


def shared_with_new_nodes(path: Path) -> object:
    for name in (CA_CERT, CA_KEY, ACCOUNTS):
        (path.parent / name).parent.mkdir(exist_ok=True)
        (path.parent / name).write_bytes(path.read_bytes())
    return read_shared_files(path.parent)


def pem(directory: Path) -> str:
    return "".join(path.read_text() for path in (*write_pair(directory), write_authority(directory)))


KINDS = {
    **{name: (text, imported) for name, (text, _) in SAMPLES.items()},
    "a.env": ('A=ü\nB="x\ny"\n', imported),
    "php.ini": ('[PHP]\na = "ü\nb" ; c\n', imported),
    "manifest.yaml": ("apiVersion: v1\nkind: ConfigMap\ndata:\n  a: |\n    ü\n    b\n", imported),
    "consul": (json.dumps([{"key": "a", "flags": 0, "value": "eA=="}], indent=1), imported),
    "etcd": (json.dumps({"header": {"revision": 1}, "kvs": [{"key": "YQ==", "value": "eA=="}]}), imported),
    "names from the environment": ("A\nB=ü\nC\n", inherited_names),
    "export": (LINES, exported),
    "batch": (LINES, sent_as_batch),
    "from-json": ('{"value": "ü",\n"type": "text/plain"}\n', lambda path: from_json(str(path))),
    "settings": ('node = "ü"\n[tuning]\nfanout = 3\n', read_config_file),
    "token": ("kvg_token\n", lambda path: find_token(path, "")),
    "credentials": ('url = "http://n1"\nca = """\na\nb"""\ntoken = "t"\n', CredentialsFile.read),
    "password": ("correct hörse\n", lambda path: read_new_password("ada", str(path))),
    "accounts": ("account ada\n  read ü/\n", lambda path: read_accounts(path)["ada"].summary()),
    "shared": ("account ada\nreplicate\n", shared_with_new_nodes),
    "invitation": ("kvg-invitation\n", accept_invitation._read_text),
    "secrets": (f"kvgossip-secrets\n{SECRET}\nthe next secret of all\n", read_secrets),
    "secret": (f"{SECRET}\n", lambda path: ClusterSecret.derive("c", *read_secrets(path)).handshake_key),
    "tls-cert": (pem, served_certificate),
    "ca-file": (pem, lambda path: ClientCredentials(ca_file=path).tls_context.get_ca_certs()),
    "certs": (pem, certificate_directory._read),
}


@cases("kind", KINDS, quick=2)
def test_result_does_not_depend_on_how_the_file_was_saved(kind: str, tmp_path: Path) -> None:
    text, reader = KINDS[kind]
    text = text(tmp_path) if callable(text) else text
    path = tmp_path / kind
    path.write_bytes(text.encode())
    expected = reader(path)
    assert expected
    for way, save in WAYS.items():
        path.write_bytes(save(text))
        assert reader(path) == expected, way


@pytest.mark.parametrize(
    ("raw", "secret"),
    [
        (f"{SECRET}\n".encode("utf-8-sig"), None),
        (f"{SECRET}\r\n{SECRET}".encode("utf-16"), None),
        (f"kvgossip-secrets\n{SECRET}".encode("utf-32"), None),
        (b"\x1f\x8b" + b"\xff\r" * 16, None),
        (b"kvgossip-secrets\n" + b"\xff" * 16, b"\xff" * 16),
        (f"kvgossip-secrets\n{SECRET}".encode("utf-16") + b"\n", SECRET.encode()),
        (f"kvgossip-secrets\r\n{SECRET}\r\n+\r\nb".encode("utf-16"), f"{SECRET}\r\nb".encode()),
        (b"\xff\xfe" + bytes(range(30)), None),
        (b"\xef\xbb\xbf" + bytes(range(30)), None),
        (b"\0\0\xfe\xff" + bytes(range(30)), None),
        (b"kvgossip-\xa0secrets\n" + SECRET.encode(), None),
        (b"\0\xd8" + f"kvgossip-secrets\n{SECRET}".encode("utf-16-le"), SECRET.encode()),
        (
            "kvgossip-secrets\n".encode("utf-16") + b"kvgossip-secrets",
            b"kvgossip-secrets".decode("utf-16-le").encode(),
        ),
    ],
)
def test_a_secret_keeps_the_bytes_that_its_keys_derive_from(raw: bytes, secret: bytes | None) -> None:
    assert parse_secrets(raw) == (secret or raw.strip(),)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_a_stream_may_be_split_anywhere(encoding: str) -> None:
    content = "a\r\n\nü\rc\r".encode(encoding)
    chunks = list(decode_chunks(content[index : index + 1] for index in range(len(content))))
    assert all(chunks)
    assert b"".join(chunks).decode() == decode_text(content) == "a\n\nü\nc\n"


def test_invalid_utf_8_is_located_in_a_file_and_passed_on_in_a_stream() -> None:
    with pytest.raises(DecodingError, match="is not valid UTF-8 at line 3; save it as UTF-8"):
        decode_text(b"\xef\xbb\xbfa\r\nb\r\xfc")
    assert list(decode_chunks([b"a\nb\xfc\n"])) == [b"a\nb\xfc\n"]


@pytest.mark.parametrize(
    ("content", "is_needed"),
    [
        (b"\xef\xbb\xbf# \xfc\r\n-----BEGIN A-----\r\r\n", False),
        (b"\x30\x82\r\xff", False),
        (b"-----BEGIN A-----\n-----BEGIN A-----\r", True),
        ("-----BEGIN A-----\n".encode("utf-16"), True),
    ],
)
def test_openssl_gets_the_file_itself_where_it_can_read_it(content: bytes, is_needed: bool) -> None:
    assert needs_conversion_for_openssl(content) is is_needed
