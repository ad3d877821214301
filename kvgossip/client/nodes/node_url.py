"""The URLs of nodes as people write them: one, or several with commas between them.

A URL may lead to a proxy in front of a node, so it can have ``https``, a path, and ``user:password@``, which
is sent as Basic authentication (RFC 7617). User and password are secrets: people see ``***`` in their place.
"""

import re
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from kvgossip.client.errors import SettingError

_SECRET = re.compile(r"(?<=://)(?:(?!,\s*\w+://).)*@")
"""From a scheme to the last @ before the next URL: a password may hold an @ or a slash by mistake."""
_SECRET_WITHOUT_SCHEME = re.compile(r"(?<![^\s,='\"/])[\w.%+~-]+:(?!//)\S+@")
"""``user:password@`` where somebody forgot the scheme before it."""
_INVITATION_KEY = re.compile(r"(?<=\b[0-9a-fA-F]{8})[0-9a-fA-F]{32}(?=@)")
_URL_SEPARATOR = re.compile(r",(?=\s*(?:\w+://|[\w.-]+:\d+\s*(?:,|$)))|,\s*$")
_HOST_AND_PORT = re.compile(r"[\w.-]+:\d+")
_DEFAULT_PORTS = {"http": 80, "https": 443}
_SAFE_PATH_CHARACTERS = "/%:!$&'()*+,;=~"


class NodeUrl(NamedTuple):
    is_encrypted: bool
    host: str
    port: int
    path: str
    """What a proxy needs before the path of a request; without a slash at the end."""
    credentials: str | None
    """``user:password``"""
    redacted: str
    """The URL for people."""


def parse_urls(text: str, scheme: str = "http", *, setting: str = "url") -> list[NodeUrl]:
    """``scheme`` is that of an address without one. ``setting``: what an error calls the place of the text.

    Raises ``SettingError`` if a URL cannot be used.
    """
    parts = [part.strip() for part in _URL_SEPARATOR.split(text)]
    return [_parse(part, scheme, setting) for part in parts if part] or [_parse(text, scheme, setting)]


def is_host_and_port(text: str) -> bool:
    """True for ``n1.example:7700``, as ``kvgossip members`` shows the address of a node."""
    return _HOST_AND_PORT.fullmatch(text) is not None


def redact_secrets(text: str) -> str:
    """``text`` with ``***`` in place of every ``user:password`` in a URL, also in one without a scheme.

    And in place of the key of an invitation.
    """
    return _INVITATION_KEY.sub("***", _SECRET_WITHOUT_SCHEME.sub("***@", _SECRET.sub("***@", text)))


def _parse(url: str, scheme: str, setting: str) -> NodeUrl:
    if is_host_and_port(url):
        url = f"{scheme}://{url}"
    redacted = redact_secrets(url)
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
    return NodeUrl(
        parts.scheme == "https", host, port or _DEFAULT_PORTS[parts.scheme], path, credentials, redacted
    )


def _invalid_url_error(redacted: str, setting: str) -> SettingError:
    advice = "expected http://host:port, or several such URLs separated by commas"
    if "@" in redacted:
        advice = "expected https://user:password@host; percent-encode the password (%40 for @, %2F for /)"
    return SettingError(f"{setting} {redacted}: {advice}")
