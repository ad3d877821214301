"""Parses comma-separated node URLs, and redacts the credentials in them.

A URL may point to a proxy in front of a node, so it can have ``https``, a path, and ``user:password@``, which
is sent as Basic authentication (RFC 7617). Messages show ``***`` in place of the user name, the password
and a query, which may hold a token.
"""

import re
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from kvgossip.address import HOST_AND_PORT, decode_zone, hide_query, is_host_and_port
from kvgossip.client.errors import SettingError

_SECRET = re.compile(r"(?<=://)(?:(?!,\s*\w+://).)*@")
"""Matches from a scheme to the last @ before the next URL, since a password may have an unescaped @ or /."""
_SECRET_WITHOUT_SCHEME = re.compile(r"(?<![^\s,='\"/])[\w.%+~-]+:(?!//)\S+@")
"""Matches ``user:password@`` in a URL whose scheme was omitted."""
_URL_WITH_QUERY = re.compile(
    r"(?:://|(?<!\w)\w+:(?=\d))(?:(?!,\w+://)[^\s?])*\?\S+?(?=,\w+://|['\".,\]]*(?:\s|$))"
)
"""Matches from a scheme or a port to the end of a query, without the punctuation of a message around it."""
_INVITATION_KEY = re.compile(r"(?<=\b[0-9a-fA-F]{8})[0-9a-fA-F]{32}(?=@)")
"""Matches the secret in a code from ``kvgossip invite``: the last 32 of 40 hex digits before the @."""
_URL_SEPARATOR = re.compile(rf",(?=\s*(?:\w+://|{HOST_AND_PORT}\s*(?:,|$)))|,\s*$")
"""Matches a comma at the end, or before a URL or ``host:port``. Any other may be part of a password."""
_KEY_PATH = re.compile(r"/v1/(?:kv|mv|set|map)(?:/.*|$)")
"""Matches the path of a key, as in a URL that was copied from a curl command."""
_DEFAULT_PORTS = {"http": 80, "https": 443}
_SAFE_PATH_CHARACTERS = "/%:!$&'()*+,;=~"


class NodeUrl(NamedTuple):
    is_encrypted: bool
    host: str
    port: int
    path: str
    """The path prefix that a proxy requires, without a trailing slash."""
    credentials: str | None
    """``user:password``"""
    redacted: str
    """The URL without credentials, for messages and logs."""


def parse_urls(text: str, scheme: str = "http", *, setting: str = "url") -> list[NodeUrl]:
    """Parse one or more URLs. Raises ``SettingError`` if any is invalid.

    ``scheme`` applies to addresses without one. ``setting`` names the source of ``text`` in error messages.
    """
    parts = [part.strip() for part in _URL_SEPARATOR.split(text)]
    return [_parse(part, scheme, setting) for part in parts if part] or [_parse(text, scheme, setting)]


def redact_secrets(text: str) -> str:
    """Replace invitation keys, and the ``user:password`` and query of each URL in ``text``, by ``***``."""
    text = _URL_WITH_QUERY.sub(lambda url: hide_query(url[0]), text)
    return _INVITATION_KEY.sub("***", _SECRET_WITHOUT_SCHEME.sub("***@", _SECRET.sub("***@", text)))


def redact_url(url: str) -> str:
    """Like ``redact_secrets``, for text that is meant to be one URL, even a relative or malformed one."""
    return redact_secrets(hide_query(url))


def _parse(url: str, scheme: str, setting: str) -> NodeUrl:
    if is_host_and_port(url):
        url = f"{scheme}://{url}"
    redacted = redact_url(url)
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:  # its message could hold a part of the password
        raise _invalid_url_error(redacted, setting) from None
    if parts.scheme not in _DEFAULT_PORTS or not host or port == 0 or parts.query or parts.fragment:
        raise _invalid_url_error(redacted, setting)
    if "@" in parts.path or re.search(r"\s", url):
        raise _invalid_url_error(redacted, setting)
    if parts.username == "***":
        reason = "this URL was printed with its credentials hidden; replace *** with user:password"
        raise SettingError(f"{setting} {redacted}: {reason}")
    credentials = None
    if parts.username is not None:
        credentials = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
    path = quote(parts.path.rstrip("/"), safe=_SAFE_PATH_CHARACTERS)
    if key_path := _KEY_PATH.search(path):
        raise SettingError(
            f"{setting} {redacted}: the client appends the API path itself, so requests would reach other"
            f" keys than the ones you name; remove {key_path[0]} from the URL"
        )
    return NodeUrl(
        parts.scheme == "https",
        decode_zone(host),
        port or _DEFAULT_PORTS[parts.scheme],
        path,
        credentials,
        redacted,
    )


def _invalid_url_error(redacted: str, setting: str) -> SettingError:
    advice = "expected http://host:port, or several such URLs separated by commas"
    if "@" in redacted:
        advice = "expected https://user:password@host; percent-encode the password (%40 for @, %2F for /)"
    return SettingError(f"{setting} {redacted}: {advice}")
