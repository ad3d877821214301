"""How the holder of an account proves to be it: by a password, or by a token.

The file of accounts has only their hashes. A password can be guessed, so its hash is slow and needs memory
(scrypt: Percival 2009). A token is 32 random bytes, which nobody guesses, so a fast hash is enough and every
request can afford it::

    scrypt:14:8:5:SALT:KEY      log2(N), r, p, and two parts in base64url without padding
    sha256:HEX

Text is compared in Unicode's composed form (NFC), because keyboards differ in how they write an accent.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass
from hashlib import scrypt, sha256
from hmac import compare_digest
from os import urandom
from secrets import token_urlsafe
from unicodedata import normalize

from kvgossip.errors import LocalError

PASSWORD_CHARS_MIN = 8
PASSWORD_CHARS_MAX = 1_024
"""More would not fit into the header of a request."""
SCRYPT_BYTES_MAX = 130 << 20
"""The memory that one check of a password may need: enough for the costliest parameters that OWASP names."""
SCRYPT_WORK_MAX = 1 << 21
"""N times r times p, and a little more for each part: about a second."""

_SALT_BYTES = 16
_KEY_BYTES = 32
_SCRYPT = "scrypt:"
_SHA256 = "sha256:"
_TOKEN_PREFIX = "kvg_"
"""So people and scanners know a token when they see one, and none begins with a dash."""


class CredentialFormatError(LocalError):
    """A text is no hash of a password or a token, or no password. The message does not contain the text."""


@dataclass(frozen=True, slots=True)
class PasswordHash:
    """The hash of a password, and what it takes to compute it again."""

    log_n: int
    r: int
    p: int
    salt: bytes
    key: bytes

    @staticmethod
    def from_password(password: str, *, log_n: int = 14, r: int = 8, p: int = 5) -> "PasswordHash":
        """Takes about 0.2 seconds and 16 MiB, as OWASP advises where memory is scarce."""
        salt = urandom(_SALT_BYTES)
        return PasswordHash(log_n, r, p, salt, _derive(password, salt, log_n=log_n, r=r, p=p))

    @staticmethod
    def parse(text: str) -> "PasswordHash":
        """Raises ``ProofError``, also if a check would take more time or memory than a node can spare."""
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
            or 128 * parsed.r * ((1 << parsed.log_n) + parsed.p + 2) > SCRYPT_BYTES_MAX
            or parsed.r * parsed.p * ((1 << parsed.log_n) + 16) > SCRYPT_WORK_MAX
        ):
            raise CredentialFormatError("checking this password would take too much time or memory")
        return parsed

    def __str__(self) -> str:
        return f"{_SCRYPT}{self.log_n}:{self.r}:{self.p}:{_encode(self.salt)}:{_encode(self.key)}"

    def verify(self, password: str) -> bool:
        """Takes as long as the parameters say, whatever the answer is."""
        key = _derive(password, self.salt, log_n=self.log_n, r=self.r, p=self.p)
        return compare_digest(key, self.key)


def check_password(password: str) -> None:
    """Raises ``ProofError`` if nobody should use it."""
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
    """A token that was never there before."""
    return _TOKEN_PREFIX + token_urlsafe(32)


def token_hash(token: str) -> str:
    """The text that the file has of a token."""
    return _SHA256 + sha256(token.encode("utf-8", "surrogateescape")).hexdigest()


def check_token_hash(text: str) -> None:
    """Raises ``ProofError``."""
    digits = text.removeprefix(_SHA256)
    if digits == text:
        raise CredentialFormatError("this line must contain the hash of a token, never the token itself")
    if len(digits) != 64 or not set(digits) <= set("0123456789abcdef"):
        raise CredentialFormatError(
            "the hash of the token is damaged (expected sha256: and 64 hexadecimal digits)"
        )


def normalize_nfc(text: str) -> str:
    """``text`` in the form in which names and passwords are compared."""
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
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))
