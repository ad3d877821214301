"""Files with certificates: what can be used, and what is said of the rest."""

from collections.abc import Callable
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509 import load_pem_x509_certificate

from kvgossip.security.tls.certificate import Certificate, CertificateError, CertificateFiles
from tests.security.certificates import NAMES, write_authority, write_certificate, write_pair


def test_a_certificate_knows_its_hash_its_names_and_its_end(tmp_path: Path) -> None:
    ends = datetime(2099, 5, 6, tzinfo=UTC)
    path = write_certificate(tmp_path / "both.pem", ends=ends)
    loaded = Certificate.load(CertificateFiles(path))
    assert loaded.ends_s == ends.timestamp()
    assert loaded.names == NAMES
    shown = load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
    assert loaded.server.certificate_hash == sha256(shown).digest()


def test_lines_may_end_as_on_windows(tmp_path: Path) -> None:
    cert, key = write_pair(tmp_path)
    for path in (cert, key):
        path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    Certificate.load(CertificateFiles(cert, key))


def test_lines_may_end_with_cr(tmp_path: Path) -> None:
    cert, key = write_pair(tmp_path)
    both, ca = write_certificate(tmp_path / "both.pem"), write_authority(tmp_path)
    for path in (cert, key, both, ca):
        path.write_bytes(path.read_bytes().replace(b"\n", b"\r"))
    assert Certificate.load(CertificateFiles(cert, key, ca)).names == NAMES
    assert Certificate.load(CertificateFiles(both)).names == NAMES


def lock(cert: Path, key: Path) -> None:
    opened = load_pem_private_key(key.read_bytes(), None)
    how = BestAvailableEncryption(b"a word")
    key.write_bytes(opened.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, how))


def to_der(cert: Path, key: Path) -> None:
    cert.write_bytes(load_pem_x509_certificate(cert.read_bytes()).public_bytes(Encoding.DER))


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda cert, key: cert.unlink(), ("tls-cert", "cannot be read", "No such file")),
        (lambda cert, key: cert.write_text("hello"), ("tls-cert", "no certificate in PEM form")),
        (lambda cert, key: cert.write_bytes(cert.read_bytes()[:300]), ("tls-cert", "truncated")),
        (lambda cert, key: key.write_text(""), ("tls-key", "no private key")),
        (lambda cert, key: cert.write_text(cert.read_text(), "utf-16"), ("tls-cert", "UTF-16", "UTF-8")),
        (lambda cert, key: key.write_text(key.read_text(), "utf-8-sig"), ("tls-key", "byte-order mark")),
        (lambda cert, key: write_certificate(key), ("tls-key", "is not the private key of tls-cert")),
        (lock, ("tls-key", "password", "openssl pkey -in")),
        (to_der, ("tls-cert", "openssl x509 -inform der")),
    ],
)
def test_a_file_that_cannot_be_used_is_named_with_cause_and_remedy(
    tmp_path: Path, spoil: Callable[[Path, Path], None], said: tuple[str, ...]
) -> None:
    cert, key = write_pair(tmp_path)
    spoil(cert, key)
    with pytest.raises(CertificateError) as refused:
        Certificate.load(CertificateFiles(cert, key))
    text = str(refused.value)
    assert all(part in text for part in said), text
    assert str(cert) in text or str(key) in text
    assert "\n" not in text


def test_a_certificate_that_has_ended_is_refused(tmp_path: Path) -> None:
    path = write_certificate(tmp_path / "old.pem", ends=datetime(2021, 2, 3, tzinfo=UTC))
    with pytest.raises(
        CertificateError, match=r"old\.pem expired on 2021-02-03: replace it with a renewed certificate"
    ):
        Certificate.load(CertificateFiles(path))


def test_a_certificate_without_a_key_says_which_setting_names_it(tmp_path: Path) -> None:
    cert, _ = write_pair(tmp_path)
    with pytest.raises(CertificateError, match="has no private key: give the key file with --peer-tls-key"):
        Certificate.load(CertificateFiles(cert, cert_setting="peer-tls-cert", key_setting="peer-tls-key"))


def test_a_certificate_of_another_authority_is_refused_before_other_nodes_do(tmp_path: Path) -> None:
    path = write_certificate(tmp_path / "both.pem", by="two")
    Certificate.load(CertificateFiles(path, ca=write_authority(tmp_path, "two")))
    with pytest.raises(CertificateError, match=r"is not accepted by other nodes with tls-ca .*one-ca\.pem"):
        Certificate.load(CertificateFiles(path, ca=write_authority(tmp_path, "one")))
