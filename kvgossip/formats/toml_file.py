"""Reads TOML with ``tomllib``, which has no limits, so the text is measured first."""

import re
import tomllib
from datetime import date, time
from typing import Any

from kvgossip.formats import limits
from kvgossip.formats.parsed import ImportFormatError, ParsedFile, ReadOptions
from kvgossip.formats.tree import AmbiguousText, JsonLiteral, Member, Table, flatten

_STRING_OR_COMMENT = re.compile(
    r""" "{3} (?: [^"\\]++ | \\. | "(?!"") )*+ "{0,5}  |  '{3} (?: [^']++ | '(?!'') )*+ '{0,5}
    | " (?: [^"\\\n]++ | \\. )*+ "?  |  ' [^'\n]*+ '?  |  \# [^\n]*+ """,
    re.VERBOSE | re.DOTALL,
)
_NAME = re.compile(r"^(?:(?P<header>[ \t]*+\[[^=,\n]*+$)|(?P<setting>[^=,{\n]*+=))|[,{][^=,{\n]*+=", re.M)
_QUOTED_TEXT = re.compile(r"""(?:(?<=character)|(?<=key)) ['"].*['"]| \(['"].*['"],?\)""")
"""Finds the characters and names that an error of ``tomllib`` repeats, which may be part of a value."""


def read_toml(text: str, options: ReadOptions) -> ParsedFile:
    """Raises ``ImportFormatError``."""
    _check_size(_STRING_OR_COMMENT.sub(lambda match: "\n" * match[0].count("\n"), text), options)
    try:
        document = _to_tree(tomllib.loads(text + "\n", parse_float=_float))
    except ValueError as error:
        raise ImportFormatError(f"is not valid TOML: {_QUOTED_TEXT.sub('', str(error))}") from None
    except RecursionError:
        raise limits.too_deep() from None
    return flatten("TOML", [document], options)


def _check_size(structure: str, options: ReadOptions) -> None:
    setting_count = table_count = 0
    for name in _NAME.finditer(structure):
        if (dot_count := name[0].count(".")) > limits.DEPTH_MAX:
            raise limits.too_deep(f"line {structure.count('\n', 0, name.start()) + 1}")
        setting_count += name.lastgroup == "setting"
        table_count += dot_count + (name.lastgroup == "header")
        limits.KEYS.check(setting_count, options)
        limits.TABLES.check(table_count, options)
    limits.VALUES.check(sum(map(structure.count, ",[{")), options)


def _float(text: str) -> str:
    is_finite = not text.endswith(("inf", "nan"))
    return JsonLiteral(text.replace("_", "").removeprefix("+")) if is_finite else AmbiguousText(text)


def _to_tree(value: object) -> Any:
    match value:
        case dict():
            return Table([Member(name, _to_tree(item)) for name, item in value.items()])
        case list():
            return list(map(_to_tree, value))
        case int():
            return JsonLiteral(str(value).lower())
        case date() | time():
            return value.isoformat().replace("+00:00", "Z")
    return value
