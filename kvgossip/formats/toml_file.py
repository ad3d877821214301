"""Reads TOML with ``tomllib``: ``port = 5432`` in the table ``[primary]`` gives the key ``primary/port``.

Dates and times are stored as RFC 3339 text. ``tomllib`` has no depth limit and reports no positions, so the
text is also split into statements here, only to check the limits and to find the line of each key.
"""

import json
import re
import tomllib
from collections.abc import Iterable, Iterator
from datetime import date, time

from kvgossip.formats.parsed import (
    KEY_LIMIT,
    TABLE_LIMIT,
    VALUE_LIMIT,
    ImportFormatError,
    ParsedFile,
    ReadOptions,
    syntax_advice,
)
from kvgossip.formats.tree import AmbiguousText, JsonLiteral, Member, Table, check_depth, flatten

_Path = tuple[str, ...]

_TOKEN = re.compile(
    r"""
      "{3} (?> [^"\\]++ | \\. | "(?!"") )*+ "{0,5}    # multi-line basic string
    | '{3} (?> [^']++ | '(?!'') )*+ '{0,5}            # multi-line literal string
    | " (?> [^"\\\n]++ | \\. )*+ "?                   # basic string
    | ' [^'\n]*+ '?                                   # literal string
    | \# [^\n]*+                                      # comment
    | [\[\]{}.,=\n]
    """,
    re.VERBOSE | re.DOTALL,
)
_QUOTED_TEXT = re.compile(r"""(?:(?<=character)|(?<=key)) ['"].*['"]| \(['"].*['"],?\)""")
"""Finds the characters and names that an error of ``tomllib`` repeats, which may be part of a value."""


def read_toml(text: str, options: ReadOptions) -> ParsedFile:
    """Raises ``ImportFormatError``."""
    statements = list(_statements(text + "\n", options))
    try:
        values = tomllib.loads(text + "\n", parse_float=_float)
        document = _to_tree(values, (), _lines_of_paths(statements), line=1)
    except ValueError as error:
        position = re.search(r"at line (\d+)", str(error))
        advice = syntax_advice(text, int(position[1])) if position else ""
        reason = _QUOTED_TEXT.sub("", str(error))
        raise ImportFormatError(f"is not valid TOML: {reason}{advice}") from None
    assert isinstance(document, Table)
    return flatten("TOML", [document], options)


def _float(text: str) -> str:
    if text.endswith(("inf", "nan")):  # JSON has neither
        return AmbiguousText(text)
    return JsonLiteral(text.replace("_", "").removeprefix("+"))


def _statements(text: str, options: ReadOptions) -> Iterator[tuple[int, str]]:
    """Yield each header or assignment with its line number. Raises ``ImportFormatError``."""
    line, start = 1, 0
    open_brackets = dots_in_name = 0
    statement_count = value_count = table_count = 0
    for token in _TOKEN.finditer(text):
        match token[0]:
            case "[" | "{":
                open_brackets += 1
                value_count += 1
            case "]" | "}":
                open_brackets -= 1
            case ".":
                dots_in_name += 1
            case "=":
                table_count += dots_in_name
            case ",":
                value_count += 1
        if token[0] == "\n" and not open_brackets:
            statement = text[start : token.end()]
            if statement.lstrip().startswith("["):
                table_count += dots_in_name + 1
                yield line, statement
            elif not statement.isspace() and not statement.lstrip().startswith("#"):
                statement_count += 1
                KEY_LIMIT.check(statement_count, options)
                yield line, statement
            line += statement.count("\n")
            start = token.end()
        if token[0] in (",", "=", "\n"):
            dots_in_name = 0
        check_depth(open_brackets + dots_in_name, line)
        TABLE_LIMIT.check(table_count, options)
        VALUE_LIMIT.check(value_count, options)


def _lines_of_paths(statements: Iterable[tuple[int, str]]) -> dict[_Path, int]:
    """Return the line on which each table or key first appears."""
    lines: dict[_Path, int] = {}
    current_table: _Path = ()
    for line, statement in statements:
        is_header = statement.lstrip().startswith("[")
        path = () if is_header else current_table
        value = tomllib.loads(statement)
        while isinstance(value, dict) and len(value) == 1:  # a.b = 1 is parsed as {"a": {"b": 1}}
            name, value = value.popitem()
            path = (*path, name)
            check_depth(len(path), line)
            lines.setdefault(path, line)
        if is_header:
            current_table = path
    return lines


def _to_tree(value: object, path: _Path, lines: dict[_Path, int], line: int) -> object:
    check_depth(len(path), line)
    match value:
        case dict():
            members = []
            for name, item in value.items():
                item_path = (*path, name)
                item_line = lines.get(item_path, line)
                members.append(Member(name, _to_tree(item, item_path, lines, item_line), item_line))
            return Table(members)
        case list():
            return [_to_tree(item, (*path, str(index)), lines, line) for index, item in enumerate(value)]
        case bool() | int():
            return JsonLiteral(json.dumps(value))
        case date() | time():
            return value.isoformat().replace("+00:00", "Z")
    return value
