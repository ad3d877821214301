"""Reads and creates the secret file, which holds one secret, or a list of them during secret rotation.

A file whose first line is ``kvgossip-secrets`` is a list with one secret per line. The node uses the first
and also accepts the others. Lists tolerate blank lines, surrounding whitespace, a byte-order mark, UTF-16 and
Windows line endings. Any other file is a single secret: its entire content without surrounding whitespace.

In a list, a line with only ``+`` joins the lines around it into one secret, which keeps its line break. Blank
lines or line lengths cannot mark such a secret, because wrapped Base64 is also a valid list of several.

The line ``no-secret`` denotes the default secret of nodes without a secret file. It lets such a cluster adopt
a secret in a rolling restart.
"""

import os
import re
from base64 import b64encode
from codecs import BOM_UTF8
from collections.abc import Iterator
from pathlib import Path

from kvgossip.decoding import secret_file_decodings
from kvgossip.errors import LocalError
from kvgossip.model.cluster_identity import SECRET_BYTES_MIN

LIST_HEADER = b"kvgossip-secrets"
NO_SECRET = b"no-secret"
NEW_SECRET_BYTES = 32
SECRET_BYTES_MAX = 4_096
SECRETS_MAX = 8
"""The maximum length of the list. Rotation needs only two secrets.

The limit is low because verifying the MAC of a handshake or of a client's causal context may try each one.
"""
_FILE_BYTES_MAX = 2 * (SECRETS_MAX + 1) * SECRET_BYTES_MAX
"""Large enough for a full list in UTF-16."""
_JOINT = re.compile(rb"\n\+\r?\n")
_JOINED_LINES = re.compile(rb"^.*(?:%b.*)*" % _JOINT.pattern, re.MULTILINE)
_SPLIT_FIRST_SECRET = re.compile(
    LIST_HEADER
    + rb"""\r?\n(
        # wrapped by xxd, openssl or base64, and followed by a blank line
        (?:(?:%(digit)b{60}|%(digit)b{64}|%(digit)b{76})\r?\n)+ %(digit)b+ (?=\r?\n\r?\n)
        | (?!.*%(header)b) [^\r\n]{16,} \r .*\S  # binary, with a carriage return
    )"""
    % {b"digit": rb"[A-Za-z0-9+/=]", b"header": LIST_HEADER},
    re.VERBOSE,
)
_SPLIT_SECRET_REMEDY = (
    "; if a secret spans several lines, put a line with only + between each two of them; if it is binary, use"
    " no list, but restart all nodes at once with a file that has only the new secret"
)


class SecretFileError(LocalError):
    """A secret file cannot be used. The message begins with a verb, and never shows a secret."""


def create_secret(path: Path) -> None:
    """Write a random secret, unless the file exists. Raises ``OSError``."""
    from kvgossip.security.files import locked, write_atomically  # needs POSIX

    with locked(path):
        if not os.path.exists(path):
            write_atomically(path, b64encode(os.urandom(NEW_SECRET_BYTES)) + b"\n")


def read_secrets(path: Path) -> tuple[bytes, ...]:
    """Return the secrets in a file, primary first. Raises ``SecretFileError``.

    ``no-secret`` is returned as empty bytes.
    """
    return parse_secrets(read_secret_file(path))


def read_secret_file(path: Path) -> bytes:
    """Return the raw content of a secret file. Raises ``SecretFileError``."""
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
    """Parse the content of a secret file. Raises ``SecretFileError``."""
    for text in secret_file_decodings(raw):
        lines = [line.removeprefix(BOM_UTF8).strip() for line in text.splitlines()]
        if next(filter(None, lines), None) == LIST_HEADER:
            return tuple(dict.fromkeys((*_parse_list(text), *_find_split_secret(text))))
    if len(raw) > SECRET_BYTES_MAX:
        raise SecretFileError(f"has more than {SECRET_BYTES_MAX} bytes")
    secret = raw.strip()
    if len(secret) < SECRET_BYTES_MIN:
        raise SecretFileError(f"has {len(secret)} bytes: at least {SECRET_BYTES_MIN} are needed")
    return (secret,)


def _find_split_secret(text: bytes) -> list[bytes]:
    """Return the first lines of a list as one secret, if they may be one that was listed without ``+``.

    Peers that have it as their entire file can then be dialed. Accepting it is safe even if the lines are
    separate secrets, because whoever knows it knows the first one too.
    """
    match = _SPLIT_FIRST_SECRET.match(text)
    return [match[1].strip()] if match and not _JOINT.search(text) else []


def _entries(text: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the lines of a list with their numbers, after joining those that have ``+`` between them."""
    line_number = 1
    for lines in _JOINED_LINES.findall(text) if _JOINT.search(text) else text.splitlines():
        entry = _JOINT.sub(b"\n", lines).removeprefix(BOM_UTF8).strip()
        first, _, rest = entry.partition(b"\n")
        if rest and first.strip() == LIST_HEADER:  # the old file of a rotation was a list itself
            yield from ((line_number, nested) for _, nested in _entries(rest))
        else:
            yield line_number, entry
        line_number += lines.count(b"\n") + 1


def _parse_list(text: bytes) -> tuple[bytes, ...]:
    secrets: dict[bytes, None] = {}  # an ordered set
    for line_number, line in _entries(text):
        if not line or line == LIST_HEADER:
            continue
        if line == NO_SECRET:
            secrets[b""] = None
            continue
        if not SECRET_BYTES_MIN <= len(line) <= SECRET_BYTES_MAX:
            raise SecretFileError(
                f"has {len(line)} bytes in line {line_number}: a secret must have {SECRET_BYTES_MIN} to"
                f" {SECRET_BYTES_MAX} bytes{_SPLIT_SECRET_REMEDY}"
            )
        secrets[line] = None
        if len(secrets) > SECRETS_MAX:
            raise SecretFileError(
                f"has more than {SECRETS_MAX} secrets, the last in line {line_number}: remove the old ones"
                f"{_SPLIT_SECRET_REMEDY}"
            )
    if not any(secrets):  # the list is empty, or has only ``no-secret``
        raise SecretFileError(
            "has no secret below its first line: write one secret per line, starting with the one to use"
        )
    return tuple(secrets)
