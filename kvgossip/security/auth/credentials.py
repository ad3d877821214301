"""The credentials in an ``Authorization`` header, parsed leniently, and why authentication can fail."""

from base64 import b64decode
from enum import StrEnum
from typing import NamedTuple

from kvgossip.errors import LocalError
from kvgossip.security.auth.password_hash import normalize_nfc

_URL_SAFE = str.maketrans("-_", "+/")


class Credentials(NamedTuple):
    """An account name and its password or token, or a token alone."""

    name: str | None
    """None for a bearer token."""
    secret: str

    @staticmethod
    def parse(header: str) -> Credentials:
        """Parse an ``Authorization`` header. Raises ``CredentialsError``."""
        scheme, _, rest = header.strip().partition(" ")
        rest = rest.strip()
        match scheme.lower():
            case "bearer":
                if not rest or " " in rest:
                    raise CredentialsError(
                        "The Authorization header must have exactly one token after Bearer"
                    )
                return Credentials(None, rest)
            case "basic":
                name, colon, password = _decode_text(_decode_base64(rest)).partition(":")
                if not colon:
                    raise CredentialsError(
                        "The Authorization header has no colon between the name and the password"
                    )
                return Credentials(normalize_nfc(name), normalize_nfc(password))
        raise CredentialsError("The Authorization header must use the Basic or Bearer scheme")


class CredentialsError(LocalError):
    """The header is malformed or has an unsupported scheme. The message never quotes it."""


class AuthFailure(StrEnum):
    MISSING = "missing"
    MALFORMED = "malformed"
    """The header cannot be parsed, or its scheme is neither Basic nor Bearer."""
    WRONG = "wrong"
    """No account has this token, or this name and password."""
    THROTTLED = "held"
    """Too many failed logins have come from the client's address."""
    BUSY = "busy"
    """Too many password checks are queued."""


class AuthenticationError(LocalError):
    """A request has missing or invalid credentials, or they cannot be checked now."""

    def __init__(
        self, reason: str, *, failure: AuthFailure = AuthFailure.WRONG, retry_after_s: int | None = None
    ) -> None:
        if retry_after_s is not None:
            reason += f": try again in {retry_after_s} second{'s' if retry_after_s > 1 else ''}"
        super().__init__(reason)
        self.failure = failure
        self.retry_after_s = retry_after_s
        """How long the client must wait. Set only for ``THROTTLED`` and ``BUSY``."""


def _decode_base64(text: str) -> bytes:
    try:
        return b64decode(
            text.rstrip("=").translate(_URL_SAFE) + "=" * (-len(text.rstrip("=")) % 4), validate=True
        )
    except ValueError:
        raise CredentialsError("The Basic credentials in the Authorization header are not base64") from None


def _decode_text(data: bytes) -> str:
    """Decode UTF-8, falling back to Latin-1, which older clients send without declaring it."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data.decode("latin-1")
