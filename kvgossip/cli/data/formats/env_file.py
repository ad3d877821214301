r"""Files with one variable per line, such as ``.env``, read as Docker Compose reads them.

A statement is ``NAME=value`` or ``NAME: value``, perhaps after ``export``. A bare ``NAME`` takes its value
from the environment. An unquoted value ends before `` #``; leading blanks are dropped first, so ``A= # b`` is
``# b``. In single quotes only ``\'`` is an escape, in double quotes also ``\n``, ``\t`` and so on. Both may
span lines.

Unlike Compose, this does not interpolate: ``$HOME`` and ``$$`` stay as they are. It also rejects nested YAML,
which Compose would flatten.

Sources: the package ``dotenv`` of compose-go 2.13; the output of ``docker-compose config`` 5.5.
"""

import os
import re
from collections.abc import Iterator
from typing import NamedTuple

from kvgossip.cli.data.formats.parsed import (
    REPEATED,
    SECTION_HEADER,
    ImportFormatError,
    ParsedFile,
    ParsedKey,
    key_from_value,
    notice,
)
from kvgossip.cli.terminal.humanize import pluralize
from kvgossip.client.nodes.credentials import TOKEN_VARIABLE

_BLANK = r"[ \t\v\f\x85\xa0]"
_NAME = rf"(?:export{_BLANK}++(?=\w))?(?P<name>(?![-.\[\]]++(?!\w))[\w.\[\]-]++){_BLANK}*+"
"""A variable name, with an optional ``export`` before it. Punctuation alone, such as ``---``, is no name."""
_STATEMENT = re.compile(
    rf"""
    (?P<indent>{_BLANK}*+) (?:
        (?:\#[^\r\n]*+)?(?:[\r\n]|\Z)
        | {_NAME} (?:
            (?P<separator>[=:]) {_BLANK}*+ (?:
                (?: "(?P<double>(?:[^"\\]++|\\.)*+)" | '(?P<single>(?:[^'\\]++|\\.)*+)' )
                (?= {_BLANK}*+(?:[\#\r\n]|\Z) | {_BLANK}++[\w.-]++= )
                | (?P<plain>[^\r\n]*+)
            )
            | (?=[\r\n]|\Z)
        )
        | (?P<other>[^\r\n]++)
    )
    """,
    re.VERBOSE | re.DOTALL,
)
"""Matches a blank or comment line, a variable, or an invalid line (the group ``other``).

A variable's value is in the group ``double``, ``single`` or ``plain``, according to its quotes. A bare name
has none of them. A closing quote must be followed by a comment, the end of the line or another assignment.
Otherwise the text falls through to ``plain``, where ``_problem`` rejects it.
"""
_ASSIGNMENT = re.compile(rf"(?:^|(?<=\r)){_BLANK}*+{_NAME}(?P<separator>[=:])", re.MULTILINE)
_BARE_NAME = re.compile(rf"{_BLANK}*+{_NAME}")
_UPPER_CASE_ASSIGNMENT = re.compile(r"[A-Z_][A-Z0-9_]*+=")
_EXPORT = re.compile(r"export[ \t]++\w++=")
_INTERPOLATED = re.compile(r"\$[$({A-Za-z_]")
_ESCAPE = re.compile(r"\\(0[0-3][0-7]{2}|.)", re.DOTALL)
_ESCAPED_CHARS = dict(zip('abfnrtv\\"$', '\a\b\f\n\r\t\v\\"$', strict=True))
_YAML_VALUE = re.compile(r"[*&][\w-]+(?:\s|$)|!!|[\[{]|(?:~|null)\s*(?:#|$)")
_UNICODE_ESCAPE = re.compile(r"\\[uU][0-9a-fA-F]{4}")
_PROPERTIES_ESCAPE = re.compile(r"\\(?:[:=#!\\]|u[0-9a-fA-F]{4}|$)")


class EnvSurvey(NamedTuple):
    """The signs that a file has another format. Each is the location where it first occurs, or empty."""

    section: str = ""
    nesting: str = ""
    non_assignment: str = ""
    yaml_value: str = ""
    """An anchor, an alias, a tag, a flow collection or a null."""
    properties_value: str = ""
    """An unquoted escape, a continued line, or a ``#`` in the value of a dotted name."""
    toml_value: str = ""
    """A quoted Unicode escape."""


def survey_env_file(text: str) -> EnvSurvey:
    """Look for the syntax of other formats. The lines inside a quoted value do not count."""
    locations: dict[str, str] = {}
    for location, statement, is_nested in _statements(text):
        if is_nested:
            locations.setdefault("nesting", location)
        for sign in _foreign_signs(statement):
            locations.setdefault(sign, location)
    return EnvSurvey(**locations)


def is_env_file(text: str, first_line: str) -> bool:
    """Decide from the first non-comment line. A list of ordinary words is not an env file."""
    if not first_line or _ASSIGNMENT.match(first_line):
        return True
    bare = _BARE_NAME.fullmatch(first_line)
    if bare is None:
        return False
    return bare["name"].isupper() or any(match["separator"] == "=" for match in _ASSIGNMENT.finditer(text))


def has_shell_style(text: str) -> bool:
    """Return whether the file uses ``export``, or at least half of its statements are ``UPPER_CASE=``."""
    statements = [statement[0].lstrip() for _, statement, _ in _statements(text)]
    upper_case_count = sum(1 for statement in statements if _UPPER_CASE_ASSIGNMENT.match(statement))
    return any(map(_EXPORT.match, statements)) or 2 * upper_case_count >= len(statements)


def read_env_file(text: str) -> ParsedFile:
    """Parse the file. The last value of a repeated name wins. Raises ``ImportFormatError``."""
    keys: dict[str, ParsedKey] = {}
    repeated: list[str] = []
    inherited: list[str] = []
    unset: list[str] = []
    commented: list[str] = []
    interpolated: list[str] = []
    for location, statement, is_nested in _statements(text):
        if is_nested:
            raise ImportFormatError(f"is nested at {location}, unlike an .env file: use --input-format yaml")
        name, double, single, plain = statement.group("name", "double", "single", "plain")
        if problem := _problem(statement):
            keys[location] = ParsedKey(location, {}, problem)
            continue
        if single is not None:
            value = _ESCAPE.sub(lambda escape: "'" if escape[1] == "'" else escape[0], single)
        elif double is not None:
            value = _ESCAPE.sub(_unescape, double)
            if _INTERPOLATED.search(_ESCAPE.sub("", double)):
                interpolated.append(name)
        elif plain is not None:
            value = plain.partition(" #")[0].rstrip()
            if _INTERPOLATED.search(value):
                interpolated.append(name)
            if value.startswith("#") or "\t#" in value:
                commented.append(name)
        elif name in os.environ and name != TOKEN_VARIABLE:  # the importer's own credentials stay private
            value = os.environ[name]
            inherited.append(name)
        else:
            unset.append(name)
            continue
        key = key_from_value(name, value, location)
        if keys.get(name, key).fields != key.fields:
            repeated.append(name)
        keys[name] = key
    interpolation_note = (
        f"{pluralize(len(interpolated), 'value')} with something that a shell would expand, such as $HOME"
    )
    notices = [
        *notice(f"{interpolation_note}, stored literally", interpolated),
        *notice("taken from the environment, because the file gives no value", inherited),
        *notice("skipped, because the file gives no value", (name for name in unset if name not in keys)),
        *notice("as in Compose, # starts a comment only after a value and a space, so it is kept", commented),
        *notice(REPEATED, repeated),
    ]
    return ParsedFile("a file of environment variables", keys.values(), notices)


def _statements(text: str) -> Iterator[tuple[str, re.Match[str], bool]]:
    """Yield the location of each statement, the statement, and whether it is nested as in YAML."""
    line_number = 1
    previous: re.Match[str] | None = None
    for statement in _STATEMENT.finditer(text.replace("\r\n", "\n")):
        location = f"line {line_number}"
        line_number += statement[0].count("\n") + statement[0].count("\r")
        if statement["name"] or statement["other"]:
            yield location, statement, previous is not None and _is_nested(statement, previous)
            previous = statement


def _foreign_signs(statement: re.Match[str]) -> Iterator[str]:
    """Yield the names of the ``EnvSurvey`` fields that apply to a single statement."""
    name, plain = statement["name"] or "", statement["plain"] or ""
    if SECTION_HEADER.fullmatch(statement[0].strip()):
        yield "section"
    if name.isupper():  # the convention for environment variables, which outweighs the other signs
        return
    if _problem(statement) or not statement["separator"]:
        yield "non_assignment"
    if statement["separator"] == ":" and _YAML_VALUE.match(plain):
        yield "yaml_value"
    if _PROPERTIES_ESCAPE.search(plain) or ("." in name and " #" in plain):
        yield "properties_value"
    if _UNICODE_ESCAPE.search(statement["double"] or ""):
        yield "toml_value"


def _is_nested(statement: re.Match[str], previous: re.Match[str]) -> bool:
    """Return whether YAML would read ``statement`` as part of the previous statement's value."""
    if previous["separator"] != ":" or previous["plain"] is None:
        return False
    opens_block = previous["plain"][:1] in ("", *"#|>&![{")
    if len(statement["indent"]) > len(previous["indent"]):
        return opens_block or statement["separator"] is None
    return opens_block and (statement["other"] or "").startswith("- ")


def _problem(statement: re.Match[str]) -> str:
    """Explain why a statement is invalid, or return an empty string."""
    if statement["other"]:
        return "it is not of the form NAME=VALUE; a value of several lines needs quotes"
    if (statement["plain"] or "").startswith(('"', "'")):
        return "its quote is not closed, or is followed by more text"
    return ""


def _unescape(escape: re.Match[str]) -> str:
    return chr(int(escape[1], 8)) if len(escape[1]) > 1 else _ESCAPED_CHARS.get(escape[1], escape[0])
