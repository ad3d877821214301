"""Finds the certificate that limits the validity of a chain.

A *path* leads from a node's certificate through its issuers to a root, and is valid while all of them are. A
CA that was renewed or cross-signed offers several paths, but OpenSSL builds only one, and never backtracks:

* It looks for an issuer in the CA file first, and takes even an expired one over one that the node presents.
* Once it has reached the CA file, it ignores the presented certificates.
* Within a file, it takes the first issuer that is valid at the time, or else the last to expire.

The result is only reported, and OpenSSL alone decides whom to trust. An unreadable certificate is skipped.

Source: openssl-verification-options(1), "Certification Path Building".
"""

import ssl
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from itertools import pairwise
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from kvgossip.security.tls.certificate_authority import der_certificates, find_extension, has_issued

CANDIDATES_MAX = 256
"""The most certificates that are tried as issuers in one chain, which bounds the signature checks."""

type CertificatePath = tuple[x509.Certificate, ...]
_MALFORMED_EXTENSION = (ValueError, TypeError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)


class Chain:
    """A node's certificate, with the PEM text of its own file and of the trusted CAs, which may be empty."""

    def __init__(self, leaf: x509.Certificate, presented: bytes, trusted: bytes) -> None:
        self.leaf = leaf
        self._presented = der_certificates(presented)
        self._trusted = der_certificates(trusted)
        self._issuers: dict[tuple[x509.Certificate, bool], list[x509.Certificate]] = {}
        self._candidates_left = CANDIDATES_MAX

    def first_to_expire(self) -> x509.Certificate:
        """Return the certificate whose end makes the chain invalid."""
        return min(self.final_path(), key=_end_s)

    def last_to_start(self) -> x509.Certificate:
        """Return the certificate with the latest start on the current path."""
        return max(self._path_at(time.time()), key=_start_s)

    def final_path(self) -> CertificatePath:
        """Return the path in use when the chain expires. It leads to a trusted root, or as far as it can."""
        now_s = time.time()
        path = self._path_at(now_s)
        while True:
            then_s = max(now_s, min(map(_end_s, path)) + 1)
            successor = self._path_at(then_s)
            loses_root = self._is_trusted_root(path[-1]) and not self._is_trusted_root(successor[-1])
            if loses_root or not all(_is_valid(certificate, then_s) for certificate in successor):
                return path
            path = successor

    def is_in_ca_file(self, certificate: x509.Certificate) -> bool:
        return any(certificate.tbs_certificate_bytes in der for der in self._trusted)

    def is_presented(self, certificate: x509.Certificate) -> bool:
        return any(certificate.tbs_certificate_bytes in der for der in self._presented)

    def bound_to(self, ca: x509.Certificate) -> x509.Certificate | None:
        """Return the certificate that names the serial number of ``ca``, and so cannot use a renewed one."""
        below = (child for child, issuer in pairwise(self.final_path()) if issuer == ca)
        return next((child for child in below if issuer_serial_number(child) is not None), None)

    def _is_trusted_root(self, certificate: x509.Certificate) -> bool:
        return is_root(certificate) and self.is_in_ca_file(certificate)

    def _path_at(self, time_s: float) -> CertificatePath:
        path, has_reached_ca_file = [self.leaf], False
        while True:
            issuers = self._issuers_of(path[-1], in_ca_file=True)
            has_reached_ca_file |= bool(issuers)
            if not has_reached_ca_file:
                issuers = self._issuers_of(path[-1], in_ca_file=False)
            if not (issuers := [issuer for issuer in issuers if issuer not in path]):
                break
            valid = (issuer for issuer in issuers if _is_valid(issuer, time_s))
            path.append(next(valid, max(issuers, key=_end_s)))
        if not self._is_trusted_root(path[-1]):
            for length, certificate in enumerate(path[:-1], 1):
                if self._may_end_at(certificate):
                    return tuple(path[:length])
        return tuple(path)

    def _may_end_at(self, certificate: x509.Certificate) -> bool:
        """Return True if clients need nothing above ``certificate`` but a root of their own."""
        # Clients ignore a root that the node presents, and their own copy may have been renewed.
        if any(map(is_root, self._issuers_of(certificate, in_ca_file=False))):
            return True
        # A public CA appends a cross-signed copy of its root, which only outdated clients need.
        return certificate != self.leaf and any(map(is_root, self._find_issuers(certificate, self._system)))

    def _issuers_of(self, certificate: x509.Certificate, *, in_ca_file: bool) -> list[x509.Certificate]:
        if (key := (certificate, in_ca_file)) not in self._issuers:
            candidates = self._trusted if in_ca_file else self._presented
            self._issuers[key] = (
                [] if is_root(certificate) else [*self._find_issuers(certificate, candidates)]
            )
        return self._issuers[key]

    def _find_issuers(self, certificate: x509.Certificate, ders: list[bytes]) -> Iterator[x509.Certificate]:
        """Parse only the certificates that contain the issuer's name, which few in a large bundle do."""
        with suppress(ValueError, TypeError, KeyError):  # OpenSSL accepts names that ``cryptography`` rejects
            name = certificate.issuer.public_bytes()
            for der in dict.fromkeys(ders):
                if name in der and self._candidates_left > 0:
                    self._candidates_left -= 1
                    if (issuer := parse_certificate(der)) and _is_issuer(issuer, certificate):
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
    except ValueError, x509.InvalidVersion:
        return None


def is_root(certificate: x509.Certificate) -> bool:
    """Return True if ``certificate`` is self-signed. A CA's new key that its old key has signed is not."""
    try:
        if certificate.subject != certificate.issuer:
            return False
    except ValueError, TypeError, KeyError:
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


def issuer_serial_number(certificate: x509.Certificate) -> int | None:
    """Return the serial number in the authority key identifier, where Easy-RSA, for one, puts it."""
    with suppress(*_MALFORMED_EXTENSION):
        if identifier := find_extension(certificate, x509.AuthorityKeyIdentifier):
            return identifier.authority_cert_serial_number
    return None


def _is_issuer(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Return True if ``issuer`` has signed ``certificate``, and matches its authority key identifier."""
    with suppress(*_MALFORMED_EXTENSION):
        wanted = find_extension(certificate, x509.AuthorityKeyIdentifier)
        actual = find_extension(issuer, x509.SubjectKeyIdentifier)
        if wanted and actual and wanted.key_identifier not in (None, actual.key_identifier):
            return False
    return issuer_serial_number(certificate) in (None, issuer.serial_number) and has_issued(
        issuer, certificate
    )


def _is_valid(certificate: x509.Certificate, time_s: float) -> bool:
    return _start_s(certificate) <= time_s <= _end_s(certificate)


def _end_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _start_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_before_utc.timestamp()
