"""Splits and decodes the request target without normalizing it.

A key is opaque bytes and never a path, so everything after ``/v1/kv/`` is the key, percent-decoded once:
``%2F`` equals ``/``; ``%00``, ``.``, ``..``, ``//`` and a trailing ``/`` are legal and distinct. Routing and
URL libraries rewrite some of these, which is why neither is used here.

Source: RFC 9112 section 3.2 (forms of the target), RFC 3986 section 2.1 (percent-encoding).
"""

from kvgossip.api.http.problem import Problem, ProblemError

_HEX = "0123456789abcdefABCDEF"
_BYTES = {(a + b).encode(): bytes.fromhex(a + b) for a in _HEX for b in _HEX}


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
