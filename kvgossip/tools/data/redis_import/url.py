"""The URL of a Redis server: ``redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]``.

No error quotes the URL, because in a malformed one the password could be anywhere.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, unquote_to_bytes, urlsplit

from kvgossip.address import decode_zone, format_address
from kvgossip.terminal.exit_code import CommandError, ExitCode

DEFAULT_PORT = 6379
PASSWORD_VARIABLE = "REDISCLI_AUTH"
"""Where redis-cli looks for a password."""
TLS_FILES = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
"""The query parameters of a ``rediss://`` URL, named as in redis-py."""

_FORM = (
    "it must have the form redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]; in a password, write / as %2F,"
    " ? as %3F, # as %23, [ as %5B, ] as %5D and % as %25"
)


@dataclass(frozen=True, slots=True)
class RedisUrl:
    host: str
    port: int
    database: int | None
    """None if the URL names none, which imports all of them."""
    uses_tls: bool
    tls_files: Mapping[str, str]
    user: bytes = field(repr=False)
    password: bytes = field(repr=False)

    def __str__(self) -> str:
        """The URL without its credentials."""
        path = "" if self.database is None else f"/{self.database}"
        return f"{'rediss' if self.uses_tls else 'redis'}://{format_address(self.host, self.port)}{path}"


def is_redis_url(text: str) -> bool:
    return text.lower().startswith(("redis://", "rediss://"))


def parse_redis_url(text: str, environment: Mapping[str, str]) -> RedisUrl:
    """Parse a URL, whose password defaults to ``REDISCLI_AUTH``. Raises ``CommandError`` if it is invalid."""
    try:
        parts = urlsplit(text)
        host, port = parts.hostname or "", parts.port
        host.encode("idna")
    except ValueError:
        raise _invalid(_FORM) from None
    if not host or port == 0 or "#" in text or "@" in parts.path + parts.query:
        raise _invalid(_FORM)
    if not re.fullmatch(r"(/[0-9]{0,9})?", parts.path):
        raise _invalid("its path must be the number of a database, such as /0")
    uses_tls = parts.scheme == "rediss"
    user, password = (unquote_to_bytes(os.fsencode(part or "")) for part in (parts.username, parts.password))
    password = password or os.fsencode(environment.get(PASSWORD_VARIABLE, ""))
    if parts.password is None and not password:  # redis-cli reads redis://WORD@HOST as a password
        user, password = b"", user
    database = int(parts.path[1:]) if parts.path[1:] else None
    files = _parse_tls_files(parts.query, uses_tls=uses_tls)
    return RedisUrl(decode_zone(host), port or DEFAULT_PORT, database, uses_tls, files, user, password)


def _parse_tls_files(query: str, *, uses_tls: bool) -> dict[str, str]:
    files = dict(parse_qsl(query, keep_blank_values=True))
    if files and not (uses_tls and files.keys() <= set(TLS_FILES)):
        raise _invalid(f"the only parameters are {', '.join(TLS_FILES)}, and they require rediss://")
    if "ssl_keyfile" in files and "ssl_certfile" not in files:
        raise _invalid("ssl_keyfile requires ssl_certfile")
    for name, path in files.items():
        if not (os.path.isfile(path) and os.access(path, os.R_OK)):
            raise _invalid(f"{name} does not name a readable file")
    return files


def _invalid(reason: str) -> CommandError:
    return CommandError(f"the Redis URL is invalid: {reason}", ExitCode.USAGE)
