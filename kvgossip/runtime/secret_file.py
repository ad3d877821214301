"""Reads the secret file: one secret, or a list of them while a cluster changes its secret.

A file whose first line is ``kvgossip-secrets`` is a list, one secret a line. The first is used, and the
others are accepted. Any other file is one secret, with all bytes that it has. Empty lines, surrounding space,
a byte-order mark, UTF-16 and the line ends of Windows make no difference to a list.

The line ``no-secret`` stands for what nodes without a secret file have in common. So they too can get a
secret one after the other.
"""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterator
from pathlib import Path

from kvgossip.errors import LocalError
from kvgossip.model.cluster_secret import SECRET_BYTES_MIN

LIST_HEADER = b"kvgossip-secrets"
NO_SECRET = b"no-secret"
SECRET_BYTES_MAX = 4_096
SECRETS_MAX = 8
"""A change needs two. Each costs some hashes for every handshake and context that is not of the first."""
_FILE_BYTES_MAX = 2 * (SECRETS_MAX + 1) * SECRET_BYTES_MAX
"""Room for a full list in UTF-16."""


class SecretFileError(LocalError):
    """A secret file cannot be used. The message begins with a verb, and never shows a secret."""


def read_secrets(path: Path) -> tuple[bytes, ...]:
    """The secrets in a file, the one to use first. Raises ``SecretFileError``.

    An empty one is that of nodes without a secret file.
    """
    return parse_secrets(read_secret_file(path))


def read_secret_file(path: Path) -> bytes:
    """What a secret file has, as it is. Raises ``SecretFileError``."""
    try:
        with path.open("rb") as file:
            return file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        remedy = (
            "; create it with `head -c 32 /dev/urandom | base64`, and give the same file to all nodes"
            if isinstance(error, FileNotFoundError)
            else ""
        )
        raise SecretFileError(f"cannot be read: {error.strerror}{remedy}") from None


def parse_secrets(raw: bytes) -> tuple[bytes, ...]:
    """The secrets that ``raw``, the content of a file, holds. Raises ``SecretFileError``."""
    for text in _decodings(raw):
        lines = [line.removeprefix(BOM_UTF8).strip() for line in text.splitlines()]
        if next(filter(None, lines), None) == LIST_HEADER:
            return _parse_list(lines)
    if len(raw) > SECRET_BYTES_MAX:
        raise SecretFileError(f"has more than {SECRET_BYTES_MAX} bytes")
    secret = raw.strip()
    if len(secret) < SECRET_BYTES_MIN:
        raise SecretFileError(f"has {len(secret)} bytes: at least {SECRET_BYTES_MIN} are needed")
    return (secret,)


def _decodings(raw: bytes) -> Iterator[bytes]:
    """What ``raw`` says if it is UTF-8, or UTF-16 with either end first."""
    yield raw
    for bom, encoding in ((BOM_UTF16_LE, "utf-16-le"), (BOM_UTF16_BE, "utf-16-be")):
        yield raw.removeprefix(bom).decode(encoding, "ignore").encode()


def _parse_list(lines: list[bytes]) -> tuple[bytes, ...]:
    secrets: dict[bytes, None] = {}
    for line_number, line in enumerate(lines, start=1):
        if not line or line == LIST_HEADER:
            continue
        if line == NO_SECRET:
            secrets[b""] = None
            continue
        if not SECRET_BYTES_MIN <= len(line) <= SECRET_BYTES_MAX:
            raise SecretFileError(
                f"has {len(line)} bytes in line {line_number}: a secret must have {SECRET_BYTES_MIN} to"
                f" {SECRET_BYTES_MAX} bytes"
            )
        secrets[line] = None
        if len(secrets) > SECRETS_MAX:
            raise SecretFileError(
                f"has more than {SECRETS_MAX} secrets, the last in line {line_number}: remove the old ones"
            )
    if not any(secrets):
        raise SecretFileError(
            "has no secret below its first line: write one secret per line, starting with the one to use"
        )
    return tuple(secrets)
