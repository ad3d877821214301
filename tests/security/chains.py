"""Test support: chains of certificates with chosen keys, issuers and validity periods."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import ExtendedKeyUsageOID

from kvgossip.security.tls.certificate_authority import PrivateKey, certificate_to_pem, key_to_pem, make_key

BOTH_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


class Issued:
    """A certificate and its key. It is a root without an issuer, and a CA unless it is named ``n1``."""

    def __init__(
        self,
        name: str,
        issuer: "Issued | None" = None,
        *,
        days: tuple[float, float] = (-900, 900),
        key: PrivateKey | None = None,
        usages: tuple[x509.ObjectIdentifier, ...] = BOTH_USAGES,
    ) -> None:
        self.key: PrivateKey = key or make_key()
        self.name: x509.Name = x509.Name.from_rfc4514_string(f"CN={name}")
        signer, now = issuer or self, datetime.now(UTC)
        start, end = (now + timedelta(days=count) for count in days)
        names = [x509.DNSName("localhost"), x509.IPAddress(ip_address("127.0.0.1"))]
        self.certificate = (
            x509.CertificateBuilder(
                signer.name, self.name, self.key.public_key(), x509.random_serial_number()
            )
            .not_valid_before(start)
            .not_valid_after(end)
            .add_extension(x509.BasicConstraints(name != "n1", None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self.key.public_key()), False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.key.public_key()), False)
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
