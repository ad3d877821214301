"""Hashes and verifies passwords and tokens.

The accounts file stores only hashes. Passwords can be guessed, so they use a slow, memory-hard hash (scrypt:
Percival 2009). A token is 32 random bytes, so a hash that is fast enough for every request suffices::

    scrypt:14:8:5:SALT:KEY      log2(N), r, p, then salt and key in unpadded base64url
    sha256:HEX

Text is normalized to Unicode NFC, because keyboards encode accents in different ways.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass
from hashlib import scrypt, sha256
from hmac import compare_digest
from os import urandom
from secrets import token_urlsafe
from string import hexdigits
from unicodedata import normalize

from kvgossip.errors import LocalError

PASSWORD_CHARS_MIN = 8
PASSWORD_CHARS_MAX = 1_024
"""A longer password would not fit into a request header."""
SCRYPT_BYTES_MAX = 130 << 20
"""The memory limit for one verification: enough for OWASP's most expensive parameters."""
SCRYPT_WORK_MAX = 1 << 21
"""The limit on ``N * r * p`` plus a small per-block overhead: about one second of CPU time."""
ID_DIGITS = 12

_SALT_BYTES = 16
_KEY_BYTES = 32
_SCRYPT = "scrypt:"
_SHA256 = "sha256:"
_TOKEN_PREFIX = "kvg_"
"""Makes tokens recognizable to people and secret scanners, and avoids a leading dash."""


class CredentialFormatError(LocalError):
    """A stored hash or an ID is malformed, or a new password is unacceptable. The message never quotes it."""


@dataclass(frozen=True, slots=True)
class PasswordHash:
    log_n: int
    r: int
    p: int
    salt: bytes
    key: bytes

    @staticmethod
    def from_password(password: str, *, log_n: int = 14, r: int = 8, p: int = 5) -> PasswordHash:
        """Hash a password. The defaults follow OWASP's low-memory advice: about 0.2 s and 16 MiB."""
        salt = urandom(_SALT_BYTES)
        return PasswordHash(log_n, r, p, salt, _derive(password, salt, log_n=log_n, r=r, p=p))

    @staticmethod
    def parse(text: str) -> PasswordHash:
        """Parse a stored hash. Raises ``CredentialFormatError`` if it is malformed or too expensive."""
        if not text.startswith(_SCRYPT):
            raise CredentialFormatError(
                "this line must contain the hash of a password, never the password itself"
            )
        try:
            log_n, r, p, salt, key = text.removeprefix(_SCRYPT).split(":")
            parsed = PasswordHash(int(log_n), int(r), int(p), _decode(salt), _decode(key))
        except ValueError:
            raise CredentialFormatError("the hash of the password is damaged") from None
        if (
            min(parsed.log_n, parsed.r, parsed.p) < 1
            or parsed.log_n >= 16 * parsed.r  # RFC 7914, section 2
            or len(parsed.key) != _KEY_BYTES
        ):
            raise CredentialFormatError("the hash of the password is damaged")
        if (
            parsed.log_n > 30
            # scrypt allocates N + p + 2 blocks of 128 * r bytes.
            or 128 * parsed.r * ((1 << parsed.log_n) + parsed.p + 2) > SCRYPT_BYTES_MAX
            or parsed.r * parsed.p * ((1 << parsed.log_n) + 16) > SCRYPT_WORK_MAX
        ):
            raise CredentialFormatError("checking this password would take too much time or memory")
        return parsed

    def __str__(self) -> str:
        return f"{_SCRYPT}{self.log_n}:{self.r}:{self.p}:{_encode(self.salt)}:{_encode(self.key)}"

    def verify(self, password: str) -> bool:
        """Return True if ``password`` matches. The time taken does not depend on the result."""
        key = _derive(password, self.salt, log_n=self.log_n, r=self.r, p=self.p)
        return compare_digest(key, self.key)


def check_password(password: str) -> None:
    """Raise ``CredentialFormatError`` if a password is too short, too long or unprintable."""
    if len(password) < PASSWORD_CHARS_MIN:
        raise CredentialFormatError(
            f"the password has {len(password)} characters: at least {PASSWORD_CHARS_MIN} are needed"
        )
    if len(password) > PASSWORD_CHARS_MAX:
        raise CredentialFormatError(f"the password has more than {PASSWORD_CHARS_MAX:,} characters")
    if not password.isprintable():
        raise CredentialFormatError(
            "the password contains an unprintable character, such as a tab or a line break"
        )


def make_token() -> str:
    return _TOKEN_PREFIX + token_urlsafe(32)


def token_hash(token: str) -> str:
    return _SHA256 + sha256(token.encode("utf-8", "surrogateescape")).hexdigest()


def check_token_hash(text: str) -> None:
    """Raise ``CredentialFormatError`` unless ``text`` is a well-formed token hash."""
    digits = text.removeprefix(_SHA256)
    if digits == text:
        raise CredentialFormatError("this line must contain the hash of a token, never the token itself")
    if len(digits) != 64 or not set(digits) <= set("0123456789abcdef"):
        raise CredentialFormatError(
            "the hash of the token is damaged (expected sha256: and 64 hexadecimal digits)"
        )


def credential_id(hashed: str) -> str:
    """Return the public ID of the password or token with this stored hash.

    It is of no use for testing a guess, because the hash of a password includes a random, unpublished salt.
    """
    return sha256(f"credential ID {hashed}".encode()).hexdigest()[:ID_DIGITS]


def check_credential_id(text: str) -> str:
    """Return the normalized ID. Raises ``CredentialFormatError`` if ``text`` is none."""
    if len(text) != ID_DIGITS or not set(text) <= set(hexdigits):
        raise CredentialFormatError(
            f"the ID of a credential has {ID_DIGITS} hexadecimal digits: `kvgossip account list` shows them"
        )
    return text.lower()


def normalize_nfc(text: str) -> str:
    return text if text.isascii() else normalize("NFC", text)


def _derive(password: str, salt: bytes, *, log_n: int, r: int, p: int) -> bytes:
    return scrypt(
        normalize_nfc(password).encode("utf-8", "surrogateescape"),
        salt=salt,
        n=1 << log_n,
        r=r,
        p=p,
        maxmem=SCRYPT_BYTES_MAX,
        dklen=_KEY_BYTES,
    )


def _encode(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _decode(text: str) -> bytes:
    return urlsafe_b64decode(text)
