"""Recognizes the files that protect a cluster, so that no command stores them as keys by accident.

Whoever can read such a key could take over the cluster. A data directory may have any name, and the other
files may have been renamed, edited or converted, so each is recognized by what it holds. Only a single
cluster secret, which is just random bytes, also needs its usual name. A user's own secrets are ordinary data:
the password in a configuration file, or the TLS key in a mounted Kubernetes Secret.
"""

import gzip
import os
import re
import tomllib
import zlib
from base64 import b64decode
from contextlib import suppress
from pathlib import Path

from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.client.nodes.setting_files import FILE_BYTES_MAX
from kvgossip.decoding import GZIP_MAGIC, decode_text
from kvgossip.store.backup_format import SIGNATURE
from kvgossip.store.directory import files
from kvgossip.terminal.exit_code import CommandError

_DATA_DIRECTORY_MARKS = (
    (files.DATABASE,),
    ("rocksdict-config.json", "IDENTITY"),  # an old directory
    (files.SECRET, files.CA_KEY, files.ACCOUNTS),  # after ``init``, before the first start
    (files.SECRET, files.JOINED),
    (files.SECRET, files.APPLICANT),
)
"""A directory is a node's if it has all the files of one row."""
_TOKEN = r"kvg_[\w-]{43}(?![\w-])"
_COMMENTS = r"(?:\s++|#.*+)*+"
_TOKEN_SETTING = re.compile(
    rf"""(?:(?![ \t]*+\[).*+\n)*?[ \t#]*+["']?token["']?[ \t]*+=\s*+["']*+\s*+{_TOKEN}"""
)
"""In a section, a token is one of an application's settings."""
_FORMATS = {
    "a token": re.compile(rf"{_COMMENTS}{_TOKEN}"),
    "an invitation": re.compile(r"\s*+(?:kvgossip serve .*--invitation '?)?[0-9a-f]{40}@\S++\s*+\Z"),
    "an accounts file": re.compile(rf"{_COMMENTS}account[ \t](?s:.*)\s(?:password\s+scrypt|token\s+sha256):"),
    "a cluster secret": re.compile(r"\s*+kvgossip-secrets\s"),
}
LIKELY_CLUSTER_SECRET = "probably a cluster secret"
"""The one description that may be wrong, because other programs have such files too."""
_GENERATED_SECRET = re.compile(r"[A-Za-z0-9+/]{43}=\s*")
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----([^-]*+)")
_OWN_AUTHORITY = b"kvgossip authority "
"""The start of the name of each CA that ``init`` or ``certs`` creates."""


def describe_secret(path: Path) -> str | None:
    """Return what makes an entry of a directory secret, such as ``a credentials file``, or None.

    The caller has already checked the directory, so only a link can lead into the middle of a node's files.
    """
    return _describe_node_files(path) if os.path.islink(path) else _describe_entry(path)


def check_not_secret(name: str | Path) -> None:
    """Raise ``CommandError`` if a file or directory that the user named is secret.

    A shell pattern such as ``*.toml`` may have supplied the name. Stdin is therefore the way to insist.
    """
    if name != "-" and (secret := _describe_node_files(Path(name))):
        remedy = "name another directory" if os.path.isdir(name) else "omit it, or pass it on stdin"
        raise CommandError(f"{name} is {secret}, which others could read if it were stored as keys: {remedy}")


def _describe_node_files(path: Path) -> str | None:
    """Also look above ``path``. A user's files in a data directory, such as a container's, are no secret."""
    target = Path(os.path.realpath(path))
    for part in (target, *target.parents):
        is_own = files.is_own_name(part.name) or files.is_database_file(part.name)
        if is_own and _is_data_directory(part.parent):
            return "part of a node's data directory"
    return _describe_entry(target)


def _describe_entry(path: Path) -> str | None:
    if os.path.isdir(path):
        is_data = path.name == files.DEFAULT_PARENT or _is_data_directory(path)
        return "a node's data directory" if is_data else None
    content = _read_start(path)
    if content.startswith(SIGNATURE):
        return "a backup"
    text = decode_text(content, "replace")
    if _GENERATED_SECRET.fullmatch(text) and text.strip() in _read_text(path.parent / files.SECRET):
        return LIKELY_CLUSTER_SECRET  # that file, or a copy from a rotation
    if _TOKEN_SETTING.match(text) and not _has_application_settings(text):
        return "a credentials file"
    if "PRIVATE KEY-----" in text and _has_own_certificate(path, text):
        return "the private key of a node or its CA"
    return next((name for name, pattern in _FORMATS.items() if pattern.match(text)), None)


def _has_application_settings(text: str) -> bool:
    """Return True for TOML that lacks the account of a credentials file, and has settings of its own."""
    with suppress(tomllib.TOMLDecodeError, RecursionError):
        names = tomllib.loads(text).keys()
        return "account" not in names and not names <= set(CredentialsFile._fields)
    return False


def _is_data_directory(path: Path) -> bool:
    return any(all(os.path.lexists(path / name) for name in names) for names in _DATA_DIRECTORY_MARKS)


def _has_own_certificate(key: Path, text: str) -> bool:
    """Return True if a CA of kvgossip has issued a certificate in the key's file, or in its ``.pem`` file."""
    text += _read_text(key.parent / f"{key.name.rpartition('.key')[0]}.pem")
    with suppress(ValueError):
        return any(_OWN_AUTHORITY in b64decode(body) for body in _CERTIFICATE.findall(text))
    return False


def _read_text(path: Path) -> str:
    return decode_text(_read_start(path), "replace")


def _read_start(path: Path) -> bytes:
    """Return nothing for a pipe, which can be read only once, and for a file that the command cannot read."""
    with suppress(OSError, EOFError, zlib.error):
        if os.path.isfile(path):
            with path.open("rb") as file:
                is_compressed = file.peek(2).startswith(GZIP_MAGIC)
                return (gzip.GzipFile(fileobj=file) if is_compressed else file).read(FILE_BYTES_MAX)
    return b""
