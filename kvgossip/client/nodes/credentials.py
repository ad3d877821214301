"""The client's account credentials and TLS trust settings.

``ca_file`` holds the CA that signed the nodes' certificates, or a node certificate itself. If it is set, no
other CA is trusted. A token is sent only to the configured nodes, because redirects are never followed. A
user name and password in a URL take precedence over the token. Neither is sent to another host in plaintext,
unless the user allows it.

A new token is adopted when a node rejects the old one, and not when its file changes, so a token that works
is never replaced by one that the nodes do not know yet. Any other change to a credentials file may be meant
to lock a host out. It is adopted within ``RELOAD_INTERVAL_S``, together with the rest of the file, and no
connection from before it is used again. A file that is invalid in any part changes nothing.
"""

import re
import ssl
import time
from binascii import a2b_base64
from contextlib import ExitStack, suppress
from copy import copy
from pathlib import Path
from typing import NamedTuple

from kvgossip.client.errors import SettingError, UnreachableError
from kvgossip.client.fork_guard import ForkGuard
from kvgossip.client.nodes.credentials_file import NEAREST, CredentialsFile
from kvgossip.client.nodes.node_url import NodeUrl, parse_urls
from kvgossip.client.nodes.setting_files import read_setting_file, read_setting_text
from kvgossip.decoding import decode_pem

TOKEN_VARIABLE = "KVGOSSIP_TOKEN"
"""The environment variable for the token.

It is not a setting, which keeps the secret out of configuration files and printed settings.
"""
CA_FILE_BYTES_MAX = 16 << 20
RELOAD_INTERVAL_S = 1.0
_THIS_HOST = re.compile(r"localhost\.?|127\.[\d.]+|::1?|0\.0\.0\.0")
_TOKEN = re.compile(r"[!-~]+")
_BLOCK = rb"(-----BEGIN (TRUSTED |X509 |)CERTIFICATE-----%b([^-]*)-----END \2CERTIFICATE-----)"
_CERTIFICATE = rb"(?:^|(?<=[\r\n])|(?<=-----))(?:\xef\xbb\xbf)?[ \t]*" + _BLOCK % rb"(?=[ \t]*[\r\n]|\s*MI)"
"""A block that starts a line or follows another block, and so is not part of a comment."""
_EMBEDDED_CERTIFICATE = _BLOCK % b""

_UNKNOWN_AUTHORITY, _NAME_MISMATCH = (2, 18, 19, 20, 21), (62, 64)
_NOT_YET_VALID, _EXPIRED = 9, 10
"""OpenSSL's verification error codes; see X509_STORE_CTX_get_error(3)."""


class SettingNames(NamedTuple):
    """The names by which error messages refer to settings. They differ between the library and the CLI."""

    url: str = "url"
    ca_file: str = "ca_file"
    token: str = f"token or {TOKEN_VARIABLE}"
    allow_plaintext: str = "allow_plaintext=True or KVGOSSIP_ALLOW_PLAINTEXT=true"


class ClientCredentials:
    """Supplies the Authorization header and the TLS context, and explains their failures."""

    def __init__(
        self,
        setting_names: SettingNames = SettingNames(),  # noqa: B008 (it cannot change)
        *,
        ca_file: Path | None = None,
        pinned_certificate: Path | None = None,
        token: str | None = None,
        token_file: Path | None = None,
        file: CredentialsFile | None = None,
        allow_plaintext: bool = False,
        skip_verification: bool = False,
    ) -> None:
        """``pinned_certificate`` is the local node's certificate, which is accepted for any host name.

        ``skip_verification`` accepts every certificate, and therefore sends no credentials.
        ``token_file`` takes precedence over ``token``, and what ``file`` holds over all others. Raises
        ``SettingError`` if the token is unusable.
        """
        self.setting_names = setting_names
        self.file = file
        """The version of the credentials file in use. A new token alone does not replace this object."""
        self._ca_file = None if file is not None and file.ca else ca_file
        self.token = (
            _check_token(file.token, f"token in {file.path}")
            if file is not None and file.token
            else find_token(token_file, token or "")
        )
        self.has_token = self.token is not None
        self._pinned_certificate = pinned_certificate
        # The application may change its working directory. Symlinks stay, because Kubernetes swaps them.
        self._token_file = None if token_file is None else token_file.absolute()
        if file is not None and file.token:
            self._token_file = file.path
        self._allow_plaintext = allow_plaintext
        self._skip_verification = skip_verification
        self._context: tuple[CredentialsFile | None, ssl.SSLContext | None] = file, None
        self._reload_due_s = time.monotonic() + RELOAD_INTERVAL_S
        self._removed_urls: frozenset[NodeUrl] = frozenset()

    def __getstate__(self) -> dict[str, object]:
        """Leave out the TLS context, which a copy creates on first use."""
        return vars(self) | {"_context": (None, None), "_reload_due_s": 0.0}

    @property
    def ca_file(self) -> Path | None:
        file = self.file
        return file.path if file is not None and file.ca else self._ca_file

    @property
    def default_scheme(self) -> str:
        """The scheme for an address that has none. Configuring a CA implies HTTPS."""
        return "http" if self.ca_file is None else "https"

    @property
    def is_pinned(self) -> bool:
        """True if only the local node's own certificate is trusted."""
        return self.ca_file is None and self._pinned_certificate is not None

    def headers(self, url: NodeUrl) -> dict[str, str]:
        """Return the authentication headers. Raises ``SettingError`` if they would travel in plaintext."""
        if self._skip_verification or (url.credentials is None and self.token is None):
            return {}
        if not (url.is_encrypted or self._allow_plaintext or is_this_host(url)):
            raise SettingError(
                f"the {'token' if url.credentials is None else 'password'} would travel to {url.redacted}"
                " unencrypted, so nothing was sent: use https://, or accept this with"
                f" {self.setting_names.allow_plaintext}"
            )
        if url.credentials is not None:
            from base64 import b64encode

            return {"Authorization": f"Basic {b64encode(url.credentials.encode()).decode()}"}
        return {"Authorization": f"Bearer {self.token}"}

    def parse_urls(self, text: str) -> list[NodeUrl]:
        """Raises ``SettingError`` if a URL is invalid, or must not get the credentials."""
        urls = parse_urls(text, self.default_scheme, setting=self.setting_names.url)
        for url in urls:  # refuse it now, and not at the first failover
            self.headers(url)
        return urls

    def urls_of(self, file: CredentialsFile) -> tuple[list[NodeUrl], list[NodeUrl]]:
        """Return the URLs that the file lists, and those where this host may have an unlisted node."""
        listed = self.parse_urls(file.url)
        local = self.parse_urls(file.local_url) if file.order == NEAREST and file.local_url else []
        return listed, [url for url in local if url not in listed]

    def authorize(self, url: NodeUrl) -> tuple[CredentialsFile | None, str | None, dict[str, str]]:
        """Return ``file``, with a token and headers that are not from a later version of it.

        Raises ``UnreachableError`` if the file no longer lists the URL.
        """
        while True:
            file, token, headers = self.file, self.token, self.headers(url)
            if file is not None and url in self._removed_urls:
                raise UnreachableError(f"{url.redacted}: {file.path} no longer lists it", maybe_applied=False)
            if file is self.file:
                return file, token, headers

    def current_file(self, *, is_urgent: bool = False) -> CredentialsFile | None:
        """Return ``file``, after adopting a new version if it is time to look for one."""
        if self.file is not None and (is_urgent or time.monotonic() >= self._reload_due_s):
            self._reload_file(self.file, needs_token=False)
        return self.file

    def refresh_token(self, rejected: str | None) -> bool:
        """Read the token's file again, and return True if the token now differs from ``rejected``.

        The last token stays in use while the file is missing, empty or malformed.
        """
        if self.file is not None:
            self._reload_file(self.file, needs_token=True)
        if self.file is None or not self.file.token:
            with suppress(SettingError, OSError):
                if self._token_file is not None and self._token_file.is_file():  # a pipe could block forever
                    self.token = find_token(self._token_file, "")
        return self.token != rejected

    def reload(self) -> None:
        """Read the token's file again now, and the trusted certificates for the next connection."""
        self.refresh_token(self.token)
        self._context = None, None

    def _reload_file(self, old: CredentialsFile, *, needs_token: bool) -> None:
        self._reload_due_s = time.monotonic() + RELOAD_INTERVAL_S
        with suppress(SettingError, OSError):
            if not old.path.is_file():
                return
            new = CredentialsFile.read(old.path)
            # Other settings keep overriding what they did.
            new = new._replace(
                url=old.url and new.url, token=old.token and new.token, ca="" if self._ca_file else new.ca
            )
            token = _check_token(new.token, "token")
            if new._replace(token=old.token) != old:
                self._adopt(old, new)
            elif not needs_token:
                return
            if token is not None:  # after the file, so that no earlier connection gets it (``authorize``)
                self.token = token

    def _adopt(self, old: CredentialsFile, new: CredentialsFile) -> None:
        """Raises ``SettingError``, and then changes nothing."""
        removed = self._removed_urls
        if new.url:
            successor = copy(self)
            successor.file = new
            removed = removed.union(*self.urls_of(old)).difference(*successor.urls_of(new))
        if new.ca:
            with ForkGuard():
                self._context = new, self._make_context(new)
        self._removed_urls = removed
        self.file = new

    def read_ca(self) -> bytes | None:
        """Return the content that ``ca_file`` stands for, or None without one. Raises ``SettingError``."""
        if self.file is not None and self.file.ca:
            return self.file.ca.encode()
        return None if self._ca_file is None else _read_certificates(self._ca_file, "ca-file")

    @property
    def tls_context(self) -> ssl.SSLContext:
        """The TLS context, created on first use. Raises ``SettingError`` if a file has no certificate."""
        file, (source, context) = self.file, self._context
        # gevent replaces that class when it patches ssl.
        if source is not file or not isinstance(context, ssl.SSLContext):
            with ForkGuard():
                context = self._make_context(file)
            self._context = file, context
        return context

    def _make_context(self, file: CredentialsFile | None) -> ssl.SSLContext:
        if self._skip_verification:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        elif file is not None and file.ca:
            context = _context_from_file("credentials-file", file.path, file.ca.encode())
        elif self._ca_file is not None:
            # The file may also hold a node's own certificate, self-signed or without its CA.
            content = _read_certificates(self._ca_file, "ca-file")
            context = _context_from_file("ca-file", self._ca_file, content)
        elif self._pinned_certificate is not None:
            content = _read_certificates(self._pinned_certificate, "tls-cert")
            context = _context_from_file("tls-cert", self._pinned_certificate, content, leaf_only=True)
            context.check_hostname = False
        else:
            context = ssl.create_default_context()
        return context

    def describe_tls_error(self, error: ssl.SSLError) -> str:
        """Explain why the TLS handshake failed, and suggest a remedy."""
        if not isinstance(error, ssl.SSLCertVerificationError):
            _, is_alert, detail = (error.reason or "").partition("ALERT_")
            if is_alert:
                detail = detail.replace("_", " ").lower()
                return f"the server rejected the TLS handshake ({detail}); check that this is the client port"
            return "the server does not speak TLS; use http:// instead of https://"
        detail, code = error.verify_message.rstrip("."), error.verify_code
        if code in _UNKNOWN_AUTHORITY:
            if self.ca_file is not None:
                return (
                    f"its certificate is not trusted ({detail}); {self.ca_file} does not contain its CA, or"
                    " the node's --tls-cert lacks an intermediate certificate"
                )
            if self._pinned_certificate is not None:
                return f"its certificate differs from {self._pinned_certificate}; see the node's log for why"
            return (
                f"its certificate is not trusted ({detail}); pass its CA with {self.setting_names.ca_file},"
                " or add any missing intermediate certificate to the node's --tls-cert"
            )
        if code in _NAME_MISMATCH:
            return f"{detail}; use a name that the certificate lists, or reissue it with this name"
        if code == _EXPIRED:
            return (
                "its certificate or a CA above it has expired; check the node's status and this client's CA"
                " certificates, and renew the expired one, or correct this host's clock"
            )
        if code == _NOT_YET_VALID:
            return "its certificate or a CA above it is not valid yet; check this host's clock"
        return f"its certificate or a CA above it is invalid ({detail}); reissue that one"

    def authentication_hint(self, url: NodeUrl) -> str:
        """Suggest a remedy for a 401 response."""
        if url.credentials is not None:
            return f"check the user name and password in {self.setting_names.url}"
        if self.has_token:
            return "check the token" + ("" if self._token_file is None else f" in {self._token_file}")
        with_password = url.redacted.replace("://", "://user:password@", 1)
        names = self.setting_names
        return f"pass a token with {names.token}, or a password with {names.url} {with_password}"


def is_this_host(url: NodeUrl) -> bool:
    return _THIS_HOST.fullmatch(url.host) is not None


def find_token(file: Path | None, environment_value: str) -> str | None:
    """Return the token from ``file``, or else from ``environment_value``, or None if neither is given.

    Raises ``SettingError`` if the file is unreadable or empty, or the token is malformed. The message never
    contains the token.
    """
    text, source = environment_value.strip(), TOKEN_VARIABLE
    if file is not None:
        text, source = read_setting_text(file, "token-file").strip(), str(file)
        if not text:
            raise SettingError(f"{file} is empty; it must contain a token")
    return _check_token(text, source)


def _check_token(text: str, source: str) -> str | None:
    if text and not _TOKEN.fullmatch(text):
        reason = "has more than one word" if len(text.split()) > 1 else "has invalid characters"
        raise SettingError(f"{source} {reason}; it must contain a token and nothing else")
    return text or None


def _read_certificates(file: Path, setting: str) -> bytes:
    return decode_pem(read_setting_file(file, setting, CA_FILE_BYTES_MAX))


def _context_from_file(
    setting: str, file: Path, content: bytes, *, leaf_only: bool = False
) -> ssl.SSLContext:
    """Create a TLS context that trusts the certificates in a file. Raises ``SettingError`` if it has none.

    With ``leaf_only``, only the first certificate is trusted, and not the CA chain that follows it.
    """
    blocks = re.findall(_CERTIFICATE, content) or re.findall(_EMBEDDED_CERTIFICATE, content)
    try:
        if not blocks:
            context = _context_from_der([content])
        elif leaf_only:
            unindented = re.sub(rb"[ \t]-----BEGIN", b"", content)  # the node ignores indented blocks
            _, _, body = (re.findall(_CERTIFICATE, unindented) or blocks)[0]
            context = _context_from_der([_without_trust_settings(a2b_base64(body))])
        else:
            context = _context_from_blocks(file, blocks)
    except ValueError, ssl.SSLError:
        is_damaged = b"CERTIFICATE-----" in content
        problem = "is truncated or corrupt; copy it again" if is_damaged else "contains no certificate"
        raise SettingError(f"{setting} {file} {problem}") from None
    except OSError as error:
        raise SettingError(f"{setting} {file} cannot be read: {error.strerror}") from None
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default since Python 3.13, but not on nodes
    return context


def _context_from_blocks(file: Path, blocks: list[tuple[bytes, bytes, bytes]]) -> ssl.SSLContext:
    """Trust the matches of ``_BLOCK``. OpenSSL reads a TRUSTED CERTIFICATE's settings only from a file."""
    if all(label != b"TRUSTED " for _, label, _ in blocks):
        with suppress(ValueError, ssl.SSLError):  # an indented block may be a mere comment to OpenSSL
            return _context_from_der([a2b_base64(body) for _, _, body in blocks])
    if file.is_file():  # a pipe cannot be read again
        with suppress(ssl.SSLError):
            return ssl.create_default_context(cafile=file)
    from tempfile import TemporaryDirectory

    with ExitStack() as stack:
        try:
            copy = Path(stack.enter_context(TemporaryDirectory()), "ca.pem")
            copy.write_bytes(b"\n".join(line.strip() for pem, _, _ in blocks for line in pem.splitlines()))
        except OSError as error:
            reason = f"it needs a temporary copy, so set TMPDIR to a writable directory ({error.strerror})"
            raise OSError(error.errno, reason) from None
        return ssl.create_default_context(cafile=copy)


def _context_from_der(certificates: list[bytes]) -> ssl.SSLContext:
    if not any(certificates):  # with empty ``cadata``, ``ssl`` would trust the system's CAs instead
        raise ValueError("no certificate")
    return ssl.create_default_context(cadata=b"".join(certificates))


def _without_trust_settings(der: bytes) -> bytes:
    """Return the first ASN.1 element, which is the certificate itself."""
    header_size = 2 + (int.from_bytes(der[1:2]) & 0x7F)
    return der[: header_size + int.from_bytes(der[2:header_size])]
