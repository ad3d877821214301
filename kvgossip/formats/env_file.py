r"""Files with one variable per line, such as ``.env``, read as Docker Compose reads them.

A statement is ``NAME=value`` or ``NAME: value``, perhaps after ``export``. An unquoted value ends before
`` #``; leading blanks are dropped first, so ``A= # b`` is ``# b``. In single quotes only ``\'`` is an escape,
in double quotes also ``\n``, ``\t`` and so on. Both may span lines.

The file may be someone else's, so a bare ``NAME`` takes its value from the environment only if the user has
named it too. Otherwise it is invalid.

Unlike Compose, this does not interpolate: ``$HOME`` and ``$$`` stay as they are. It also rejects nested YAML,
which Compose would flatten.

Sources: the package ``dotenv`` of compose-go 2.13; the output of ``docker-compose config`` 5.5.
"""

import os
import re
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from kvgossip.formats.parsed import (
    KEY_LIMIT,
    REPEATED,
    SECTION_HEADER,
    ImportFormatError,
    ParsedFile,
    ParsedKey,
    ReadOptions,
    key_from_value,
    notice,
)
from kvgossip.formats.text import pluralize

ENV_FORMAT_NAME = "a file of environment variables"

# What looks like a bare name may be the second line of a secret, so the message does not repeat it.
_BARE_NAME_PROBLEM = (
    "it has a name but no value; write NAME=VALUE, or take it from your environment with --from-env NAME"
)
_INTERPOLATED = re.compile(r"\$[$({A-Za-z_]")  # $$, $(command), ${NAME} or $NAME
_ESCAPE = re.compile(r"\\(0[0-3][0-7]{2}|.)", re.DOTALL)  # an octal code such as \0101, or one character
_ESCAPED_CHARS = dict(zip('abfnrtv\\"$', '\a\b\f\n\r\t\v\\"$', strict=True))


def read_env_file(text: str, options: ReadOptions) -> ParsedFile:
    """Parse the file. The last value of a repeated name wins. Raises ``ImportFormatError``."""
    KEY_LIMIT.check(_count_statements(text, KEY_LIMIT.maximum + 1), options)
    keys: dict[str, ParsedKey] = {}
    repeated: list[str] = []
    inherited: list[str] = []
    unset: dict[str, str] = {}
    commented: list[str] = []
    interpolated: list[str] = []
    for statement in split_statements(text):
        name, location = statement.name, statement.location
        if statement.is_nested:
            raise ImportFormatError(f"is nested at {location}, unlike an .env file: use --input-format yaml")
        if statement.problem:
            keys[location] = ParsedKey(location, {}, statement.problem)
            continue
        if statement.single_quoted is not None:
            value = _ESCAPE.sub(_unescape_quote, statement.single_quoted)
        elif statement.double_quoted is not None:
            value = _ESCAPE.sub(_unescape, statement.double_quoted)
            if _INTERPOLATED.search(_ESCAPE.sub("", statement.double_quoted)):
                interpolated.append(name)
        elif statement.unquoted is not None:
            value = statement.unquoted.partition(" #")[0].rstrip()
            if _INTERPOLATED.search(value):
                interpolated.append(name)
            if value.startswith("#") or "\t#" in value:
                commented.append(name)
        elif name not in options.inherited_names and not SECTION_HEADER.fullmatch(name):
            keys[location] = ParsedKey(location, {}, _BARE_NAME_PROBLEM)
            continue
        elif name in options.inherited_names and name in os.environ:
            value = os.environ[name]
            inherited.append(name)
        else:
            unset[name] = location
            continue
        key = key_from_value(name, value, location)
        if keys.get(name, key).fields != key.fields:
            repeated.append(name)
        keys[name] = key
    skipped_lines = (location for name, location in unset.items() if name not in keys)
    interpolation_note = (
        f"{pluralize(len(interpolated), 'value')} with something that a shell would expand, such as $HOME"
    )
    notices = [
        *notice(f"{interpolation_note}, stored literally", interpolated),
        *notice("taken from the environment, because the file gives no value", inherited),
        *notice("skipped, because the file gives no value", skipped_lines),
        *notice("as in Compose, # starts a comment only after a value and a space, so it is kept", commented),
        *notice(REPEATED, repeated),
    ]
    return ParsedFile(ENV_FORMAT_NAME, keys.values(), notices)


def _unescape_quote(escape: re.Match[str]) -> str:
    return "'" if escape[1] == "'" else escape[0]


def _unescape(escape: re.Match[str]) -> str:
    """Decode an escape in double quotes. An unknown one is kept, with its backslash."""
    is_octal = len(escape[1]) > 1
    return chr(int(escape[1], 8)) if is_octal else _ESCAPED_CHARS.get(escape[1], escape[0])


# -- the grammar


_BLANK = r"[ \t\v\f\x85\xa0]"
_BLANKS = rf"{_BLANK}*+"
_LINE_END = r"(?:[\r\n]|\Z)"
_COMMENT = r"\#[^\r\n]*+"

_EXPORT = rf"export{_BLANK}++(?=\w)"
_ONLY_PUNCTUATION = r"[-.\[\]]++(?!\w)"  # such as YAML's ---
_NAME = rf"(?:{_EXPORT})?(?!{_ONLY_PUNCTUATION})(?P<name>[\w.\[\]-]++){_BLANKS}"  # export db.hosts[0]
_SEPARATOR = r"(?P<separator>[=:])"

_DOUBLE_QUOTED = r'"(?P<double_quoted>(?>[^"\\]++|\\.)*+)"'  # "a \" b"
_SINGLE_QUOTED = r"'(?P<single_quoted>(?>[^'\\]++|\\.)*+)'"  # 'a \' b'
_NEXT_ASSIGNMENT = rf"{_BLANK}++[\w.-]++="  # the B= in A="1" B="2"
_AFTER_QUOTE = rf"{_BLANKS}(?:\#|{_LINE_END})|{_NEXT_ASSIGNMENT}"
_QUOTED = rf"(?:{_DOUBLE_QUOTED}|{_SINGLE_QUOTED})(?={_AFTER_QUOTE})"
_UNQUOTED = r"(?P<unquoted>[^\r\n]*+)"  # the rest of the line, which also catches a malformed quote
_VALUE = rf"{_SEPARATOR}{_BLANKS}(?:{_QUOTED}|{_UNQUOTED})"

_STATEMENT = re.compile(
    rf"""
    (?P<indent>{_BLANKS}) (?:
        (?:{_COMMENT})? {_LINE_END}                 # a blank line or a comment
        | {_NAME} (?: {_VALUE} | (?={_LINE_END}) )  # an assignment or a bare name
        | (?P<invalid_line>[^\r\n]++)               # anything else
    )
    """,
    re.VERBOSE | re.DOTALL,
)
ASSIGNMENT = re.compile(rf"(?:^|(?<=\r)){_BLANKS}{_NAME}{_SEPARATOR}", re.MULTILINE)
"""Finds ``NAME=`` or ``NAME:`` at the start of a line."""
BARE_NAME = re.compile(rf"{_BLANKS}{_NAME}")

_YAML_BLOCK_OPENERS = (
    "#",  # only a comment
    "|",  # a literal block of text
    ">",  # a folded block of text
    "&",  # an anchor
    "!",  # a tag
    "[",  # a list
    "{",  # a mapping
)
"""In YAML, a value that starts with one of these may continue on the following lines."""


class Statement(NamedTuple):
    """One statement. An assignment has exactly one of the three values, with its escapes still in place."""

    location: str
    text: str
    name: str
    separator: str | None
    double_quoted: str | None
    single_quoted: str | None
    unquoted: str | None
    problem: str
    """Why the statement is invalid, or empty if it is valid."""
    is_nested: bool
    """Whether YAML would read it as part of the previous statement's value."""


def split_statements(text: str) -> Iterator[Statement]:
    """Yield the statements, including invalid lines, and skip blank lines and comments."""
    line_number = 1
    previous: re.Match[str] | None = None
    for match in _STATEMENT.finditer(text.replace("\r\n", "\n")):
        if match["name"] or match["invalid_line"]:
            yield Statement(
                location=f"line {line_number}",
                text=match[0],
                name=match["name"] or "",
                separator=match["separator"],
                double_quoted=match["double_quoted"],
                single_quoted=match["single_quoted"],
                unquoted=match["unquoted"],
                problem=_problem(match),
                is_nested=previous is not None and _is_nested(match, previous),
            )
            previous = match
        line_number += match[0].count("\n") + match[0].count("\r")


def _count_statements(text: str, count_max: int) -> int:
    """Count the statements, but stop at ``count_max``. This is much faster than splitting them."""
    statements = (match for match in _STATEMENT.finditer(text) if match.lastgroup != "indent")
    return sum(1 for _ in islice(statements, count_max))


def _is_nested(statement: re.Match[str], previous: re.Match[str]) -> bool:
    previous_value = previous["unquoted"]
    if previous["separator"] != ":" or previous_value is None:
        return False
    opens_block = previous_value == "" or previous_value.startswith(_YAML_BLOCK_OPENERS)
    if len(statement["indent"]) > len(previous["indent"]):
        continues_text = statement["separator"] is None
        return opens_block or continues_text
    is_list_item = (statement["invalid_line"] or "").startswith("- ")  # these need no indentation
    return opens_block and is_list_item


def _problem(statement: re.Match[str]) -> str:
    """Explain why a statement is invalid, or return an empty string."""
    if statement["invalid_line"]:
        return "it is not of the form NAME=VALUE; a value of several lines needs quotes"
    if (statement["unquoted"] or "").startswith(('"', "'")):
        return "its quote is not closed, or is followed by more text"
    return ""


# -- telling .env from similar formats


_UPPER_CASE_ASSIGNMENT = re.compile(r"[A-Z_][A-Z0-9_]*+=")
_EXPORTED_ASSIGNMENT = re.compile(r"export[ \t]++\w++=")
_YAML_VALUE = re.compile(r"[*&][\w-]+(?:\s|$)|!!|[\[{]|(?:~|null)\s*(?:#|$)")  # &base, !!str, [a], null
_UNICODE_ESCAPE = re.compile(r"\\[uU][0-9a-fA-F]{4}")
_PROPERTIES_ESCAPE = re.compile(r"\\(?:[:=#!\\]|u[0-9a-fA-F]{4}|$)")  # \=, \u00e9, or a final backslash


class EnvSurvey(NamedTuple):
    """The signs that a file has another format. Each is the location where it first occurs, or empty.

    A line such as ``port=80`` or ``port: 80`` may also be INI, TOML, YAML or Java properties. In contrast,
    ``export PORT=80`` suggests .env, and ``hosts: [a, b]`` suggests YAML.
    """

    section: str = ""
    """A ``[section]`` header, as in INI and TOML."""
    nesting: str = ""
    """A nested value, as in YAML."""
    non_assignment: str = ""
    """An invalid line, or a name without a value."""
    yaml_value: str = ""
    """An anchor, an alias, a tag, a flow collection or a null."""
    properties_value: str = ""
    """An unquoted escape, a continued line, or a ``#`` in the value of a dotted name."""
    toml_value: str = ""
    """A quoted Unicode escape."""

    @property
    def is_plain_env(self) -> bool:
        return not any(self)


def survey_env_file(text: str) -> EnvSurvey:
    """Look for the syntax of other formats. The lines inside a quoted value do not count."""
    locations: dict[str, str] = {}
    for statement in _leading_statements(text):
        if statement.is_nested:
            locations.setdefault("nesting", statement.location)
        for sign in _foreign_signs(statement):
            locations.setdefault(sign, statement.location)
    return EnvSurvey(**locations)


def is_env_file(text: str, first_line: str) -> bool:
    """Decide from the first non-comment line. A list of ordinary words is not an env file."""
    if not first_line or ASSIGNMENT.match(first_line):
        return True
    bare = BARE_NAME.fullmatch(first_line)
    if bare is None:
        return False
    return bare["name"].isupper() or any(match["separator"] == "=" for match in ASSIGNMENT.finditer(text))


def has_shell_style(text: str) -> bool:
    """Return whether the file uses ``export``, or at least half of its statements are ``UPPER_CASE=``."""
    statements = [statement.text.lstrip() for statement in _leading_statements(text)]
    upper_case_count = sum(1 for statement in statements if _UPPER_CASE_ASSIGNMENT.match(statement))
    return any(map(_EXPORTED_ASSIGNMENT.match, statements)) or 2 * upper_case_count >= len(statements)


def _leading_statements(text: str) -> Iterator[Statement]:
    """Stop at the limit, so that detecting the format does not delay the rejection of a large file."""
    return islice(split_statements(text), KEY_LIMIT.maximum)


def _foreign_signs(statement: Statement) -> Iterator[str]:
    """Yield the names of the ``EnvSurvey`` fields that apply to a single statement."""
    name, unquoted = statement.name, statement.unquoted or ""
    if SECTION_HEADER.fullmatch(statement.text.strip()):
        yield "section"
    if name.isupper():  # the convention for environment variables, which outweighs the other signs
        return
    if statement.problem or not statement.separator:
        yield "non_assignment"
    if statement.separator == ":" and _YAML_VALUE.match(unquoted):
        yield "yaml_value"
    if _PROPERTIES_ESCAPE.search(unquoted) or ("." in name and " #" in unquoted):
        yield "properties_value"
    if _UNICODE_ESCAPE.search(statement.double_quoted or ""):
        yield "toml_value"
