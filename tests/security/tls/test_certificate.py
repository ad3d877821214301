"""Tests loading certificate files, and the errors for invalid ones."""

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


def test_certificate_exposes_its_hash_names_and_expiry(tmp_path: Path) -> None:
    not_after = datetime(2099, 5, 6, tzinfo=UTC)
    path = write_certificate(tmp_path / "both.pem", not_after=not_after)
    loaded = Certificate.load(CertificateFiles(path))
    assert loaded.not_after_s == not_after.timestamp()
    assert loaded.names == NAMES
    der = load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
    assert loaded.server.certificate_hash == sha256(der).digest()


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


def encrypt_key(cert: Path, key: Path) -> None:
    private_key = load_pem_private_key(key.read_bytes(), None)
    encryption = BestAvailableEncryption(b"a word")
    key.write_bytes(private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption))


def to_der(cert: Path, key: Path) -> None:
    cert.write_bytes(load_pem_x509_certificate(cert.read_bytes()).public_bytes(Encoding.DER))


@pytest.mark.parametrize(
    ("corrupt", "fragments"),
    [
        (lambda cert, key: cert.unlink(), ("tls-cert", "cannot be read", "No such file")),
        (lambda cert, key: cert.write_text("hello"), ("tls-cert", "in PEM form")),
        (lambda cert, key: cert.write_bytes(cert.read_bytes()[:300]), ("tls-cert", "truncated")),
        (lambda cert, key: key.write_text(""), ("tls-key", "no private key")),
        (lambda cert, key: write_certificate(key), ("tls-key", "is not the private key of tls-cert")),
        (encrypt_key, ("tls-key", "password", "openssl pkey -in")),
        (to_der, ("tls-cert", "openssl x509 -inform der")),
    ],
)
def test_error_names_the_file_the_cause_and_the_fix(
    tmp_path: Path, corrupt: Callable[[Path, Path], None], fragments: tuple[str, ...]
) -> None:
    cert, key = write_pair(tmp_path)
    corrupt(cert, key)
    with pytest.raises(CertificateError) as caught:
        Certificate.load(CertificateFiles(cert, key))
    text = str(caught.value)
    assert all(part in text for part in fragments), text
    assert str(cert) in text or str(key) in text
    assert "\n" not in text


def test_expired_certificate_is_rejected(tmp_path: Path) -> None:
    path = write_certificate(tmp_path / "old.pem", not_after=datetime(2021, 2, 3, tzinfo=UTC))
    with pytest.raises(CertificateError, match=r"old\.pem.*2021-02-03.*renewed"):
        Certificate.load(CertificateFiles(path))


def test_missing_key_error_names_the_key_setting(tmp_path: Path) -> None:
    cert, _ = write_pair(tmp_path)
    with pytest.raises(CertificateError, match="--peer-tls-key"):
        Certificate.load(CertificateFiles(cert, cert_setting="peer-tls-cert", key_setting="peer-tls-key"))


def test_certificate_of_another_ca_is_rejected_at_load(tmp_path: Path) -> None:
    path = write_certificate(tmp_path / "both.pem", issuer="two")
    Certificate.load(CertificateFiles(path, ca=write_authority(tmp_path, "two")))
    with pytest.raises(CertificateError, match=r"tls-ca .*one-ca\.pem"):
        Certificate.load(CertificateFiles(path, ca=write_authority(tmp_path, "one")))
