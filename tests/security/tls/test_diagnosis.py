"""Each unusable file is refused with its cause, and the command in the message fixes it."""

import re
import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID

from kvgossip.cli.main import main
from kvgossip.security.tls.certificate import Certificate, CertificateError, CertificateFiles
from tests.security.chains import Issued, save

pytestmark = pytest.mark.slow

MANUAL = Path(__file__).parents[3] / "docs/operations/security.md"
CERT, KEY, CA, NEW = map(Path, ("it's n1.pem", "it's n1.key", "it's ca.pem", "NEW.pem"))
FILES = CertificateFiles(CERT, KEY, CA)
ROOT = Issued("Root")
ISSUING = Issued("Issuing", ROOT)
LEAF = Issued("n1", ISSUING)


@pytest.fixture(autouse=True)
def usable_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    save(CERT, LEAF, ISSUING)
    save(KEY, key=LEAF)
    save(CA, ROOT)


def shell(command: str) -> None:
    """Run a command, which gets an empty password if it prompts for one."""
    subprocess.run(["sh", "-ec", command], input=b"\n", check=True, start_new_session=True)


def follow_advice(cause: str, files: CertificateFiles = FILES, command_index: int = 0) -> None:
    with pytest.raises(CertificateError, match=cause) as caught:
        Certificate.load(files)
    shell(re.findall("`(.*?)`", str(caught.value))[command_index])


@pytest.mark.parametrize("has_key", [False, True])
def test_reversed_chain(has_key: bool) -> None:
    save(CERT, ROOT, ISSUING, LEAF, key=LEAF if has_key else None)
    key = None if has_key else KEY
    follow_advice("wrong order.*CN=n1, must come first", CertificateFiles(CERT, key, CA))
    Certificate.load(CertificateFiles(NEW, key, CA))
    assert (b"PRIVATE KEY" in NEW.read_bytes()) == has_key


@pytest.mark.parametrize(
    ("presented", "trusted", "missing", "cause", "command_index"),
    [
        ([], ROOT, ISSUING, "neither file has CN=Issuing, which signed CN=n1", 0),
        ([ISSUING], Issued("Other"), ROOT, "neither file has CN=Root", 1),
        ([ISSUING, ROOT], Issued("Other"), ROOT, "lacks its root CA CN=Root", 0),
        ([ISSUING], ISSUING, ROOT, "intermediate CA CN=Issuing, but must lead to a root", 0),
    ],
)
def test_missing_issuer(
    presented: list[Issued], trusted: Issued, missing: Issued, cause: str, command_index: int
) -> None:
    for path in (save(CERT, LEAF, *presented), save(CA, trusted)):
        path.write_bytes(path.read_bytes().rstrip())
    save(Path("ISSUER.pem"), missing)
    follow_advice(cause, command_index=command_index)
    Certificate.load(FILES)


def test_self_signed_certificate() -> None:
    save(CERT, Issued("n1", key=LEAF.key))
    follow_advice("self-signed")
    Certificate.load(FILES)


def test_expired_root() -> None:
    save(CA, Issued("Root", key=ROOT.key, days=(-9, -1)))
    save(Path("RENEWED.pem"), ROOT)
    follow_advice("its CA CN=Root expired on")
    Certificate.load(FILES)


def test_expired_intermediate() -> None:
    save(CERT, LEAF, Issued("Issuing", ROOT, key=ISSUING.key, days=(-9, -1)))
    Certificate.load(CertificateFiles(CERT, KEY))  # only verification refuses it
    save(Path("RENEWED.pem"), ISSUING)
    follow_advice("its CA CN=Issuing expired on")
    Certificate.load(FILES)


def test_certificate_for_servers_only() -> None:
    save(CERT, Issued("n1", ISSUING, key=LEAF.key, usages=(ExtendedKeyUsageOID.SERVER_AUTH,)), ISSUING)
    follow_advice("it is not valid for client authentication")
    save(Path("issuing.pem"), ISSUING, key=ISSUING)
    shell("openssl x509 -req -in NEW.csr -CA issuing.pem -copy_extensions copy -out NEW.pem")
    loaded = Certificate.load(CertificateFiles(NEW, KEY, save(CA, ISSUING, ROOT)))
    assert loaded.names == ("localhost", "127.0.0.1")


def test_pkcs12_archive() -> None:
    assert isinstance(LEAF.key, pkcs12.PKCS12PrivateKeyTypes)
    CERT.write_bytes(
        pkcs12.serialize_key_and_certificates(
            b"n1", LEAF.key, LEAF.certificate, [ISSUING.certificate], NoEncryption()
        )
    )
    follow_advice("PKCS#12", CertificateFiles(CERT, ca=CA))
    Certificate.load(CertificateFiles(NEW, ca=CA))


def test_ca_in_der() -> None:
    CA.write_bytes(ROOT.certificate.public_bytes(Encoding.DER))
    follow_advice("tls-ca .* from DER")
    Certificate.load(CertificateFiles(CERT, KEY, NEW))


def test_certs_with_the_signing_ca_in_second_place(capfd: pytest.CaptureFixture[str]) -> None:
    save(Path("ca.pem"), Issued("Old"), ROOT)
    save(Path("ca.key"), key=ROOT)
    assert main(["certs", ".", "n2"]) == 1
    message = capfd.readouterr().err
    assert "CN=Root, must come first" in message
    shell(message.split("`")[1])
    assert NEW.replace("ca.pem").read_text().count("BEGIN CERTIFICATE") == 2
    assert main(["certs", ".", "n2"]) == 0


def test_commands_of_the_manual_create_usable_files() -> None:
    save(Path("issuing.pem"), ISSUING)
    save(Path("issuing.key"), key=ISSUING)
    shell(re.findall(r"(?s)```sh\n(openssl req .*?)```", MANUAL.read_text())[0])
    assert "n1" in Certificate.load(CertificateFiles(Path("n1.pem"), Path("n1.key"), CA)).names
