"""Test support: certificates issued by temporary CAs."""

from datetime import UTC, datetime
from functools import cache
from pathlib import Path

from trustme import CA

NAMES = ("localhost", "127.0.0.1")


@cache
def authority(name: str = "one") -> CA:
    """Return the CA with this name, creating it on first use."""
    return CA(organization_name=name)


def write_authority(directory: Path, name: str = "one") -> Path:
    path = directory / f"{name}-ca.pem"
    authority(name).cert_pem.write_to_path(path)
    return path


def write_certificate(
    path: Path, *, issuer: str = "one", not_before: datetime | None = None, not_after: datetime | None = None
) -> Path:
    """Write a new certificate and its key to one file."""
    since = not_before or (None if not_after is None else datetime(2020, 1, 1, tzinfo=UTC))
    issued = authority(issuer).issue_cert(*NAMES, not_after=not_after, not_before=since)
    issued.private_key_and_cert_chain_pem.write_to_path(path)
    return path


def write_pair(directory: Path, name: str = "node", *, issuer: str = "one") -> tuple[Path, Path]:
    """Write a new certificate and its key to separate files."""
    issued = authority(issuer).issue_cert(*NAMES)
    cert, key = directory / f"{name}.pem", directory / f"{name}.key"
    cert.write_bytes(b"".join(pem.bytes() for pem in issued.cert_chain_pems))
    issued.private_key_pem.write_to_path(key)
    return cert, key
