"""Splits and decodes the request target without normalizing it, and parses its query.

A key is opaque bytes and never a path, so everything after ``/v1/kv/`` is the key, percent-decoded once:
``%2F`` equals ``/``; ``%00``, ``.``, ``..``, ``//`` and a trailing ``/`` are legal and distinct. Routing and
URL libraries rewrite some of these, which is why neither is used here.

Unknown and repeated parameters are rejected rather than ignored, and the error suggests a valid name. In the
query, a '+' means a space, as in form encoding, whereas in a key it is a literal plus.

Sources: RFC 9112, section 3.2 (forms of the target); RFC 3986, section 2.1 (percent-encoding).
"""

import re
from collections.abc import Callable, Collection, Mapping
from difflib import get_close_matches

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.service.caller import DEFAULT_WAIT_S, MAX_WAIT_S_MAX, parse_seconds

Query = Mapping[str, str]


MAX_WAIT_PARAMETER = "max-wait"
FRAGILE_SEGMENTS_HEADER = "Kv-Fragile-Segments"
"""How many ``//``, ``.`` and ``..`` segments the decoded path had when the client sent it."""

_FRAGILE_SEGMENT = re.compile(r"(?:/|%2[Ff])(?=/|%2[Ff]|(?:\.|%2[Ee]){1,2}(?:/|%2[Ff]|\Z))")

_FLAGS = {"": True, "true": True, "1": True, "false": False, "0": False}
"""Matched case-insensitively, because several languages format true as ``True``."""

_HEX = "0123456789abcdefABCDEF"
_BYTES = {(a + b).encode(): bytes.fromhex(a + b) for a in _HEX for b in _HEX}


# -- the target


def split_target(raw: str) -> tuple[str, str]:
    """Path and query of a raw request target, both still encoded.

    Clients that think they talk to a proxy send a whole URL: its scheme and host are dropped.
    """
    if not raw.startswith("/"):
        _, separator, rest = raw.partition("://")
        slash = rest.find("/")
        raw = rest[slash:] if separator and slash >= 0 else raw
    if "#" in raw:
        raise ProblemError(
            Problem.BAD_TARGET, "the URL contains a '#'; if it is part of the key, encode it as %23"
        )
    path, _, query = raw.partition("?")
    return path, query


def split_authority(raw: str) -> str | None:
    """Return the authority of an absolute-form target, or None for any other form."""
    _, separator, rest = raw.partition("://")
    return rest.partition("/")[0] if separator and not raw.startswith("/") else None


def is_rewritten(target: str, fragile_segments: str) -> bool:
    """Return True if a proxy has normalized the path, given the value of ``FRAGILE_SEGMENTS_HEADER``."""
    return str(len(_FRAGILE_SEGMENT.findall(target.partition("?")[0]))) != fragile_segments


def decode_name(encoded: str) -> bytes:
    """Percent-decode a key name, leaving '+' unchanged. Raises ``ProblemError`` (400)."""
    return decode_percent(encoded, Problem.BAD_KEY)


def decode_percent(encoded: str, problem: Problem) -> bytes:
    raw = encoded.encode("utf-8", "surrogateescape")
    if b"%" not in raw:
        return raw
    first, *rest = raw.split(b"%")
    parts = [first]
    for part in rest:
        byte = _BYTES.get(part[:2])
        if byte is None:
            excerpt = part[:2].decode("ascii", "backslashreplace")
            raise ProblemError(
                problem, f"'%{excerpt}' is not valid percent-encoding; encode a literal '%' as %25"
            )
        parts += (byte, part[2:])
    return b"".join(parts)


# -- the query


def parse_query(
    text: str,
    known: Collection[str],
    *,
    ignored: Collection[str] = (),
    hint_for: Callable[[str], str | None] = lambda name: None,
) -> Query:
    """Return the percent-decoded values by name. Raises ``ProblemError`` (400).

    Parameters in ``ignored`` are skipped. ``hint_for`` can suggest a replacement for an unknown parameter.
    """
    parameters: dict[str, str] = {}
    for part in text.split("&") if text else ():
        if not part:
            continue
        encoded_name, _, encoded = part.partition("=")
        name = _decode(encoded_name)
        if name not in known:
            if name in ignored:
                continue
            raise ProblemError(Problem.UNKNOWN_PARAMETER, _explain_unknown(name, known, hint_for(name)))
        if name in parameters:
            raise ProblemError(Problem.BAD_PARAMETER, f"{name} is given more than once")
        parameters[name] = _decode(encoded)
    return parameters


def read_flag(query: Query, name: str) -> bool:
    """Parse a boolean parameter, which is true if it has no value. Raises ``ProblemError`` (400)."""
    if name not in query:
        return False
    flag = _FLAGS.get(query[name].lower())
    if flag is None:
        raise ProblemError(Problem.BAD_PARAMETER, f"{name} must be true or false, or have no value")
    return flag


def read_max_wait(query: Query) -> float:
    """Return how many seconds a request may wait for the node. Raises ``OperationError``."""
    wait_s = read_seconds(query, MAX_WAIT_PARAMETER, default=DEFAULT_WAIT_S, at_most=MAX_WAIT_S_MAX)
    assert wait_s is not None
    return wait_s


def read_seconds(query: Query, name: str, *, default: float | None, at_most: float) -> float | None:
    """Parse a number of seconds or a duration such as ``1m30s``. Raises ``OperationError``."""
    return parse_seconds(name, query[name], at_most) if name in query else default


def _decode(encoded: str) -> str:
    if "%" not in encoded and "+" not in encoded and encoded.isascii():
        return encoded
    raw = decode_percent(encoded.replace("+", " "), Problem.BAD_PARAMETER)
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        detail = f"a parameter is not valid UTF-8 ({error.reason} at byte {error.start})"
        raise ProblemError(Problem.BAD_PARAMETER, detail) from None


def _explain_unknown(name: str, known: Collection[str], hint: str | None) -> str:
    if hint is not None:
        return f"{name!r} is not supported; {hint}"
    matches = get_close_matches(name[:100], known, 1)
    if matches:
        return f"{name[:100]!r} is not supported; did you mean {matches[0]!r}?"
    supported = (
        f"this endpoint accepts {', '.join(known)}" if known else "this endpoint accepts no parameters"
    )
    return f"{name[:100]!r} is not supported; {supported}. If the '?' is part of the key, encode it as %3F"
