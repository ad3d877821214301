"""A certificate with its private key, read from files and tried out before anybody gets it.

OpenSSL reads the files by their names, and they may be replaced at any moment. So what a certificate is, and
when it ends, is not read from the files a second time: the new context makes a connection with itself in
memory, and what it shows there is what everybody will see. The same connection finds out whether the
authority of the nodes has signed the certificate, and whether it may be used on both sides.

Sources: PEM, RFC 7468; the purposes of a certificate, RFC 5280, section 4.2.1.12.
"""

import ssl
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from shlex import quote
from typing import Any

from kvgossip.errors import LocalError
from kvgossip.security.files import replace_lone_cr
from kvgossip.security.tls.pipes import pipe_path

FILE_BYTES_MAX = 1 << 20
_BOM_ERRORS = {
    b"\xff\xfe": "is saved as UTF-16",
    b"\xfe\xff": "is saved as UTF-16",
    b"\xef\xbb\xbf": "begins with a byte-order mark",
}
_KEY_MISMATCH_REASONS = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED")
_NO_PASSWORD = b""
_HANDSHAKE_STEPS_MAX = 10


class CertificateError(LocalError):
    """Files with a certificate cannot be used. The message names the file, the cause and the remedy."""


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """Where a certificate is, and what its readers call the settings that say so."""

    cert: Path
    key: Path | None = None
    """None if the key is in the file of the certificate."""
    ca: Path | None = None
    """The authority that must have signed the certificates of both sides; None if nobody asks."""
    cert_setting: str = "tls-cert"
    key_setting: str = "tls-key"

    @property
    def paths(self) -> tuple[Path | None, ...]:
        return self.cert, self.key, self.ca


class ServerContext(ssl.SSLContext):
    """What accepted connections get. It knows which certificate it shows."""

    certificate_hash = b""

    def __new__(cls) -> "ServerContext":
        context = super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2  # Debian's Python leaves this to the machine
        context.set_alpn_protocols(["http/1.1"])
        return context


def new_client_context() -> ssl.SSLContext:
    """What dialled connections get. It takes any certificate.

    So whoever uses it must prove by other means who is there, over the hash of what was shown
    (``hash_seen_by_dialler``).
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # nodes dial addresses that change
    context.verify_mode = ssl.CERT_NONE
    context.options |= ssl.OP_NO_RENEGOTIATION  # see ``channel_binding``
    return context


@dataclass(frozen=True, slots=True)
class Certificate:
    """What connections need of one certificate. A renewed one is another object."""

    server: ServerContext
    client: ssl.SSLContext
    not_before_s: float
    """From when on it is valid, in seconds since 1970."""
    not_after_s: float
    """When it is no longer valid, in seconds since 1970."""
    names: tuple[str, ...] = ()
    """The names and addresses that it is for."""

    @staticmethod
    def load(files: CertificateFiles) -> "Certificate":
        """Blocks for some milliseconds. Raises ``CertificateError``."""
        _check_pem_format(files)
        server, client = ServerContext(), new_client_context()
        for context in (server, client):  # a dialler shows it to nodes that ask for it
            _load_pair(context, files)
        der = _test_handshake(server, client, files)
        not_before, not_after, names = _validity_and_names(der)
        if not_after <= datetime.now(UTC):
            raise CertificateError(
                f"{files.cert_setting} {files.cert} expired on {not_after:%Y-%m-%d}: replace it with a renewed"
                " certificate"
            )
        if files.ca is not None:
            for context in (server, client):
                _load_ca(context, files.ca)
                context.verify_mode = ssl.CERT_REQUIRED
            _test_handshake(server, client, files)
        server.certificate_hash = sha256(der).digest()
        return Certificate(server, client, not_before.timestamp(), not_after.timestamp(), names)


def accepted_certificate_hash(get_extra_info: Callable[[str], Any]) -> bytes:
    """SHA-256 of the certificate that an accepted connection was shown; nothing without TLS."""
    context = get_extra_info("sslcontext")
    return context.certificate_hash if isinstance(context, ServerContext) else b""


def dialed_certificate_hash(get_extra_info: Callable[[str], Any]) -> bytes:
    """SHA-256 of the certificate that a dialled connection has shown; nothing without TLS."""
    return peer_certificate_hash(get_extra_info("ssl_object"))


def peer_certificate_hash(connection: ssl.SSLObject | ssl.SSLSocket | None) -> bytes:
    """The same for a connection without asyncio, such as the ``sock`` of an ``HTTPSConnection``."""
    der = None if connection is None else connection.getpeercert(binary_form=True)
    return b"" if der is None else sha256(der).digest()


def channel_binding(connection: ssl.SSLObject | ssl.SSLSocket | None) -> bytes:
    """A value that the two ends of one TLS session share, and no other session has; nothing without TLS.

    A relay that decrypts has two sessions with different values, whichever certificate it shows. The value is
    the first Finished message, a MAC over the whole TLS handshake: ``tls-unique`` of RFC 5929, the only
    binding that Python offers. The RFC defines it up to TLS 1.2, and Python returns the same message in 1.3.
    In TLS 1.2 a relay can give two *resumed* sessions the same value (RFC 7627), so a dialler neither
    resumes nor renegotiates.
    """
    return b"" if connection is None else connection.get_channel_binding("tls-unique") or b""


def _check_pem_format(files: CertificateFiles) -> None:
    """OpenSSL says of most files only that they are wrong."""
    cert, key = files.cert, files.key
    text = _read(files.cert_setting, cert)
    if b"-----BEGIN CERTIFICATE-----" not in text and b"-----BEGIN TRUSTED CERTIFICATE-----" not in text:
        raise CertificateError(
            f"{files.cert_setting} {cert} has no certificate in PEM form, which begins with"
            f" -----BEGIN CERTIFICATE-----{_der_remedy(text, 'x509', cert)}"
        )
    if key is not None:
        text = _read(files.key_setting, key)
        if b"PRIVATE KEY-----" not in text:
            raise CertificateError(
                f"{files.key_setting} {key} has no private key in PEM form, which begins with"
                f" -----BEGIN PRIVATE KEY-----{_der_remedy(text, 'pkey', key)}"
            )
    elif b"PRIVATE KEY-----" not in text:
        raise CertificateError(
            f"{files.cert_setting} {cert} has no private key: give the key file with --{files.key_setting}"
        )


def _der_remedy(text: bytes, tool: str, path: Path) -> str:
    command = f"openssl {tool} -inform der -in {quote(str(path))} -out NEW.pem"
    return f": convert it with `{command}`" if text.startswith(b"\x30") else ""


def _read(setting: str, path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            text = file.read(FILE_BYTES_MAX + 1)
    except PermissionError as error:
        raise CertificateError(
            f"{setting} {path} cannot be read: {error.strerror}; let the user that runs this node read it"
        ) from None
    except OSError as error:
        raise CertificateError(f"{setting} {path} cannot be read: {error.strerror}") from None
    if len(text) > FILE_BYTES_MAX:
        raise CertificateError(
            f"{setting} {path} has more than {FILE_BYTES_MAX:,} bytes: is it a certificate?"
        )
    for bom, problem in _BOM_ERRORS.items():
        if text.startswith(bom):
            raise CertificateError(f"{setting} {path} {problem}: save it as UTF-8 without a byte-order mark")
    return text


def _load_pair(context: ssl.SSLContext, files: CertificateFiles) -> None:
    needs_password = False

    def password() -> bytes:  # without it OpenSSL would ask on the terminal
        nonlocal needs_password
        needs_password = True
        return _NO_PASSWORD

    key_path = files.key or files.cert
    setting = files.cert_setting if files.key is None else files.key_setting
    try:
        with _openssl_path(files.cert_setting, files.cert) as cert, _openssl_path(setting, key_path) as key:
            context.load_cert_chain(cert, key, password)
    except (OSError, ValueError) as error:
        if needs_password:
            raise CertificateError(
                f"{setting} {key_path} is protected by a password, which a node cannot prompt for: remove it"
                f" with `openssl pkey -in {quote(str(key_path))} -out NEW.pem`"
            ) from None
        if getattr(error, "reason", None) in _KEY_MISMATCH_REASONS:
            raise CertificateError(
                f"{setting} {key_path} is not the private key of {files.cert_setting} {files.cert}: use a"
                " matching certificate and key"
            ) from None
        raise CertificateError(
            f"{files.cert_setting} {files.cert} cannot be used with its key: {_describe_ssl_error(error)}"
        ) from None


def _openssl_path(setting: str, path: Path) -> AbstractContextManager[Path | str]:
    """The name under which OpenSSL can read a PEM file. It does not take a lone CR for a line end."""
    text = _read(setting, path)
    converted = replace_lone_cr(text)
    return nullcontext(path) if converted == text else pipe_path(converted)


def _load_ca(context: ssl.SSLContext, path: Path) -> None:
    text = replace_lone_cr(_read("tls-ca", path))
    try:
        context.load_verify_locations(cadata=text.decode("ascii", "replace"))
    except (OSError, ValueError):
        raise CertificateError(
            f"tls-ca {path} has no certificate in PEM form, which begins with -----BEGIN CERTIFICATE-----"
        ) from None


def _test_handshake(server: ssl.SSLContext, client: ssl.SSLContext, files: CertificateFiles) -> bytes:
    """The certificate (DER) that ``server`` shows, after a whole handshake with ``client`` in memory."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    client_side = client.wrap_bio(to_client, to_server)
    is_done = {server_side: False, client_side: False}
    try:
        for _ in range(_HANDSHAKE_STEPS_MAX):
            for side in (client_side, server_side):
                try:
                    side.do_handshake()
                    is_done[side] = True
                except ssl.SSLWantReadError:
                    continue
            if all(is_done.values()):
                break
    except ssl.SSLCertVerificationError as error:
        raise CertificateError(
            f"{files.cert_setting} {files.cert} is not accepted by other nodes with tls-ca {files.ca}:"
            f" {error.verify_message}"
        ) from None
    except ssl.SSLError as error:
        raise CertificateError(
            f"{files.cert_setting} {files.cert} cannot be used: {_describe_ssl_error(error)}"
        ) from None
    der = client_side.getpeercert(binary_form=True)
    assert der is not None, "a server always shows a certificate"
    return der


def _validity_and_names(certificate: bytes) -> tuple[datetime, datetime, tuple[str, ...]]:
    """From when until when it is valid, and for which names."""
    from cryptography.x509 import load_der_x509_certificate  # only nodes with TLS need the time it takes

    from kvgossip.security.tls.certificate_authority import subject_alt_names

    parsed = load_der_x509_certificate(certificate)
    return parsed.not_valid_before_utc, parsed.not_valid_after_utc, subject_alt_names(parsed)


def _describe_ssl_error(error: Exception) -> str:
    """The words of OpenSSL, without the line of its source."""
    text = str(error).partition(" (_ssl.c")[0]
    if "PEM lib" in text:
        return "it is truncated or corrupt; copy it again"
    reason = getattr(error, "reason", None)
    return str(reason).lower().replace("_", " ") if reason else text
