"""Parses numeric arguments and glob patterns, with the same syntax and error messages as Redis."""

import re
from collections.abc import Callable
from decimal import Context, Decimal
from functools import lru_cache

from kvgossip.model.database_names import DATABASE_COUNT
from kvgossip.resp.replies import CommandError
from kvgossip.service.keyspace.keyspace import Keyspace

INT64_MAX = (1 << 63) - 1
PATTERN_BYTES_MAX = 2_048
WILDCARDS_MAX = 100
SYNTAX_ERROR = "ERR syntax error"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
NOT_A_FLOAT = "ERR value is not a valid float"

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT = re.compile(
    rb"[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]{1,5})?|inf|infinity)", re.IGNORECASE
)
_FLOAT_BYTES_MAX = 5_120
_EXPONENT_MAX = 4_932
"""The largest decimal exponent of a C ``long double``, which Redis uses for float arithmetic."""
_DECIMALS = Context(prec=40, traps=[])
_TOKEN = re.compile(rb"\\(.)|\[(\^?)((?:\\.|[^\]])*+)\]?|(.)", re.DOTALL)
"""One glob token: an escaped character, a ``[class]`` with an optional ``^``, or any other character."""
_CLASS_ITEM = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)
"""One item of a class: an escaped character, a range, or any other character."""
_MATCHES_NOTHING = b"(?!)"
_COMPARISONS_PER_COST = 4_096
_COMPILED_BYTES_PER_COST = 2


def parse_integer(text: bytes, error: str = NOT_AN_INTEGER) -> int:
    if _INTEGER.fullmatch(text) and -INT64_MAX - 1 <= (number := int(text)) <= INT64_MAX:
        return number
    raise CommandError(error)


@lru_cache(maxsize=DATABASE_COUNT)  # COPY may repeat its DB option 100,000 times
def parse_database(text: bytes) -> int:
    database = parse_integer(text)
    if not 0 <= database < DATABASE_COUNT:
        raise CommandError("ERR DB index is out of range")
    return database


def is_integer(text: bytes) -> bool:
    return _INTEGER.fullmatch(text) is not None


def parse_decimal(text: bytes, error: str = NOT_A_FLOAT) -> Decimal:
    if len(text) <= _FLOAT_BYTES_MAX and _FLOAT.fullmatch(text):
        number = Decimal(text.decode())
        if abs(number.adjusted()) <= _EXPONENT_MAX:
            return number
    raise CommandError(error)


def decimal_sum(left: Decimal, right: Decimal) -> bytes:
    """Add, and write the result with at most 17 decimal places and no exponent."""
    total = _DECIMALS.add(left, right)
    if not total.is_finite() or total.adjusted() > _EXPONENT_MAX:
        raise CommandError("ERR increment would produce NaN or Infinity")
    text = f"{total:.17f}".rstrip("0").rstrip(".")
    return b"0" if text == "-0" else text.encode()


def expiry_ms(text: bytes, command: str, *, unit_ms: int, since_ms: int, must_be_positive: bool) -> int:
    """Return the absolute time that is ``text`` units after ``since_ms``."""
    number = parse_integer(text)
    fits = -INT64_MAX - 1 <= number * unit_ms <= INT64_MAX - since_ms
    if not fits or (must_be_positive and number <= 0):
        raise CommandError(f"ERR invalid expire time in '{command}' command")
    return since_ms + number * unit_ms


def literal_prefix(pattern: bytes) -> bytes:
    """Return the part of a glob pattern before its first special character."""
    return re.split(rb"[*?\[\\]", pattern, maxsplit=1)[0]


def match_cost(pattern: bytes, name: bytes) -> int:
    """Return the ``Keyspace.cost`` of matching a name in the worst case, which is 0 for ordinary lengths."""
    return len(pattern) * len(name) // _COMPARISONS_PER_COST


def metered_glob(keyspace: Keyspace, pattern: bytes) -> Callable[[bytes], object]:
    """Like ``compile_glob``, but charge the client for compiling the pattern and for each match."""
    keyspace.cost += min(len(pattern), PATTERN_BYTES_MAX) // _COMPILED_BYTES_PER_COST
    matches = compile_glob(pattern)

    def metered(name: bytes) -> object:
        keyspace.cost += match_cost(pattern, name)
        return matches(name)

    return metered


@lru_cache(maxsize=256)
def compile_glob(pattern: bytes) -> Callable[[bytes], object]:
    """Compile a glob-style pattern into a function whose result is truthy for a match.

    A naive translation can take exponential time. Here each part between two stars is an atomic group, which
    commits to its first match: ``a*b*c`` becomes ``a(?>.*?b).*c``. No match is lost, because the earliest
    position leaves the most text for the remaining parts.
    """
    if len(pattern) > PATTERN_BYTES_MAX:
        raise CommandError(
            f"ERR the pattern is {len(pattern)} bytes long, but the limit is {PATTERN_BYTES_MAX}"
        )
    if pattern.count(b"*") + pattern.count(b"[") > WILDCARDS_MAX:
        raise CommandError(f"ERR a pattern can have at most {WILDCARDS_MAX} stars and brackets")
    parts = [b""]  # the regular expression for each stretch between stars
    for escaped, negation, members, character in (match.groups() for match in _TOKEN.finditer(pattern)):
        if character == b"*":
            parts.append(b"")
        elif members is not None:
            parts[-1] += _character_class(members, is_negated=bool(negation))
        else:
            parts[-1] += b"." if character == b"?" else re.escape(escaped or character)
    regex, *after_stars = parts
    if after_stars:
        *middle, last = after_stars
        regex += b"".join(b"(?>.*?%b)" % part for part in middle if part)
        regex += b".*" + last
    return re.compile(regex, re.DOTALL).fullmatch


def _character_class(members: bytes, *, is_negated: bool) -> bytes:
    """Translate the inside of ``[...]`` into byte ranges. ``z-a`` means ``a-z``, and ``a`` means ``a-a``."""
    ranges = b""
    for escaped, first, last, character in _CLASS_ITEM.findall(members):
        if first:
            low, high = sorted((ord(first), ord(last)))
        else:
            low = high = ord(escaped or character)
        ranges += b"\\x%02x-\\x%02x" % (low, high)
    if not ranges:
        return b"." if is_negated else _MATCHES_NOTHING
    return b"[^%b]" % ranges if is_negated else b"[%b]" % ranges
