"""Finds the certificate that limits the validity of a chain.

A *path* leads from a node's certificate through its issuers to a root, and is valid while all of them are. A
CA that was renewed or cross-signed offers several paths, of which one is enough. The search is Dijkstra's
algorithm for the widest path, so it visits each certificate once, even if CAs have signed each other.

The result is only reported, and OpenSSL alone decides whom to trust. An unreadable certificate is skipped.

Source: RFC 4158 (certification path building).
"""

import ssl
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from kvgossip.security.tls.certificate_authority import der_certificates, has_issued

CANDIDATES_MAX = 256
"""The most certificates that are tried as issuers in one chain, which bounds the signature checks."""

CertificatePath = tuple[x509.Certificate, ...]

# Some public roots have the serial number 0, which users cannot change. ``catch_warnings`` is not
# thread-safe, so the filter is permanent, and applies only to this module.
warnings.filterwarnings("ignore", "Parsed a .*serial number", module=__name__)


class Chain:
    """A node's certificate, with the PEM text of its own file and of the trusted CAs, which may be empty."""

    def __init__(self, leaf: x509.Certificate, presented: bytes, trusted: bytes) -> None:
        self.leaf = leaf
        self._presented = der_certificates(presented)
        self._trusted = der_certificates(trusted)
        self._issuers: dict[x509.Certificate, list[x509.Certificate]] = {}
        self._candidates_left = CANDIDATES_MAX

    def first_to_expire(self) -> x509.Certificate:
        """Return the certificate with the earliest end on the longest-lived path."""
        return min(self.longest_lived_path(), key=_end_s)

    def last_to_start(self) -> x509.Certificate:
        """Return the certificate with the latest start on the path that becomes valid first."""
        return min(self._best_path(_earliness), key=_earliness)

    def longest_lived_path(self) -> CertificatePath:
        """Return a path from the leaf to a trusted root, or else as far as the files lead."""
        return self._best_path(_end_s)

    def is_in_ca_file(self, certificate: x509.Certificate) -> bool:
        return any(certificate.tbs_certificate_bytes in der for der in self._trusted)

    def _best_path(self, score: Callable[[x509.Certificate], float]) -> CertificatePath:
        """Return the path whose lowest score is highest."""
        for path in self._paths(score):
            if is_root(path[-1]) and self.is_in_ca_file(path[-1]):
                return path
        for path in self._paths(score):
            if self._may_end_at(path[-1]):
                break
        return path

    def _paths(self, score: Callable[[x509.Certificate], float]) -> Iterator[CertificatePath]:
        """Yield the best path to each certificate above the leaf, best first."""
        pending: list[CertificatePath] = [(self.leaf,)]
        seen = {self.leaf}
        while pending:
            path = max(pending, key=lambda path: min(map(score, path)))
            pending.remove(path)
            yield path
            for issuer in self._issuers_of(path[-1]):
                # Clients ignore a root that the node presents, and their own copy may have been renewed.
                if issuer not in seen and (not is_root(issuer) or self.is_in_ca_file(issuer)):
                    seen.add(issuer)
                    pending.append((*path, issuer))

    def _may_end_at(self, certificate: x509.Certificate) -> bool:
        """Return True if clients need nothing above ``certificate`` but a root of their own."""
        issuers = self._issuers_of(certificate)
        if not issuers or any(map(is_root, issuers)):
            return True
        # A public CA appends a cross-signed copy of its root, which only outdated clients need.
        return certificate != self.leaf and any(map(is_root, self._find_issuers(certificate, self._system)))

    def _issuers_of(self, certificate: x509.Certificate) -> list[x509.Certificate]:
        if certificate not in self._issuers:
            candidates = [] if is_root(certificate) else [*self._trusted, *self._presented]
            self._issuers[certificate] = list(self._find_issuers(certificate, candidates))
        return self._issuers[certificate]

    def _find_issuers(self, certificate: x509.Certificate, ders: list[bytes]) -> Iterator[x509.Certificate]:
        """Parse only the certificates that contain the issuer's name, which few in a large bundle do."""
        with suppress(ValueError, TypeError, KeyError):  # OpenSSL accepts names that ``cryptography`` rejects
            name = certificate.issuer.public_bytes()
            for der in dict.fromkeys(ders):
                if name in der and self._candidates_left > 0:
                    self._candidates_left -= 1
                    if (issuer := parse_certificate(der)) and has_issued(issuer, certificate):
                        yield issuer

    @cached_property
    def _system(self) -> list[bytes]:
        """The system's roots. Some systems give OpenSSL no bundle, but only a directory of hashed names."""
        defaults = ssl.get_default_verify_paths()
        paths = [Path(defaults.cafile)] if defaults.cafile else []
        if defaults.capath:
            paths += sorted(Path(defaults.capath).glob("????????.[0-9]"))
        found: list[bytes] = []
        for path in paths:
            with suppress(OSError):
                found += der_certificates(path.read_bytes())
        return found


def parse_certificate(der: bytes) -> x509.Certificate | None:
    try:
        return x509.load_der_x509_certificate(der)
    except (ValueError, x509.InvalidVersion):
        return None


def is_root(certificate: x509.Certificate) -> bool:
    """Return True if ``certificate`` is self-signed. A CA's new key that its old key has signed is not."""
    try:
        if certificate.subject != certificate.issuer:
            return False
    except (ValueError, TypeError, KeyError):
        return False
    try:
        with suppress(ValueError, TypeError, UnsupportedAlgorithm):  # an old root may be signed with SHA-1
            certificate.verify_directly_issued_by(certificate)
    except InvalidSignature:
        return False
    return True


def name_of(certificate: x509.Certificate, *, issuer: bool = False) -> str:
    """Return the subject or the issuer for a message, or the serial number if that is empty or malformed."""
    with suppress(ValueError, TypeError, KeyError):
        if name := (certificate.issuer if issuer else certificate.subject).rfc4514_string():
            return "".join(character if character.isprintable() else "?" for character in name)
    return f"{'the issuer of ' if issuer else ''}serial number {certificate.serial_number:X}"


def _end_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _earliness(certificate: x509.Certificate) -> float:
    return -certificate.not_valid_before_utc.timestamp()
