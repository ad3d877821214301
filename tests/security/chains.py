"""Test support: chains of certificates with chosen keys, issuers and validity periods."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import ExtendedKeyUsageOID

from kvgossip.security.tls.certificate_authority import PrivateKey, certificate_to_pem, key_to_pem, make_key

BOTH_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


class Issued:
    """A certificate and its key. It is a root without an issuer, and a CA unless it is named ``n1``.

    It has no key usage extension, so OpenSSL's strict mode rejects it as a CA.
    """

    def __init__(
        self,
        name: str,
        issuer: Issued | None = None,
        *,
        days: tuple[float, float] = (-900, 900),
        key: PrivateKey | None = None,
        usages: tuple[x509.ObjectIdentifier, ...] = BOTH_USAGES,
        names_issuer_serial: bool = False,
        key_id: bytes = b"",
    ) -> None:
        self.key: PrivateKey = key or make_key()
        self.name: x509.Name = x509.Name.from_rfc4514_string(f"CN={name}")
        self.key_id: bytes = key_id or x509.SubjectKeyIdentifier.from_public_key(self.key.public_key()).digest
        signer, now = issuer or self, datetime.now(UTC)
        start, end = (now + timedelta(days=count) for count in days)
        names = [x509.DNSName("localhost"), x509.IPAddress(ip_address("127.0.0.1"))]
        authority = x509.AuthorityKeyIdentifier(signer.key_id, None, None)
        if names_issuer_serial:
            authority = x509.AuthorityKeyIdentifier(
                signer.key_id,
                [x509.DirectoryName(signer.certificate.issuer)],
                signer.certificate.serial_number,
            )
        self.certificate: x509.Certificate = (
            x509.CertificateBuilder(
                signer.name, self.name, self.key.public_key(), x509.random_serial_number()
            )
            .not_valid_before(start)
            .not_valid_after(end)
            .add_extension(x509.BasicConstraints(name != "n1", None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier(self.key_id), False)
            .add_extension(authority, False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .sign(signer.key, SHA256())
        )


def save(path: Path, *parts: Issued, key: Issued | None = None) -> Path:
    """Replace a file atomically with certificates, followed by the key of ``key``."""
    new = path.with_name(f"{path.name}.tmp")
    pem = b"".join(certificate_to_pem(part.certificate) for part in parts)
    new.write_bytes(pem + (b"" if key is None else key_to_pem(key.key)))
    return new.replace(path)


def is_accepted(client: ssl.SSLContext, cert: Path, host: str = "localhost") -> bool:
    """Return True if ``client`` completes a handshake, in memory, with a server that presents ``cert``."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(cert)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server, server_hostname=host)
    for side in (client_side, server.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client_side.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def use_strict_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give default contexts the flags that they have since Python 3.13."""
    create = ssl.create_default_context

    def create_strict(*arguments: Any, **options: Any) -> ssl.SSLContext:
        context = create(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_strict)
