r"""Reads ``.env`` files as Docker Compose does, but without interpolation, and rejects nested YAML.

A statement is ``NAME=value`` or ``NAME: value``, perhaps after ``export``. An unquoted value ends before
`` #``; leading blanks are dropped first, so ``A= # b`` is ``# b``. In single quotes only ``\'`` is an escape,
in double quotes also ``\n``, ``\t`` and so on. Both may span lines. The file may be someone else's, so a bare
``NAME`` takes its value from the environment only if the user has named it too.

Sources: the package ``dotenv`` of compose-go 2.13; the output of ``docker-compose config`` 5.5.
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterator

from kvgossip.formats import limits
from kvgossip.formats.parsed import REPEATED, ImportFormatError, ParsedFile, ParsedKey, ReadOptions, notice

ENV_FORMAT_NAME = "a file of environment variables"

_BLANK = r"[ \t\v\f\x85\xa0]"
_STATEMENT = re.compile(
    rf"""(?P<indent>{_BLANK}*+) (?:
        (?:\#[^\n]*+)? (?:\n|\Z)                                       # a blank line or a comment
        | (?:export{_BLANK}++(?=\w))? (?![-.\[\]]++(?!\w))             # but not YAML's ---
          (?P<name>[\w.\[\]-]++) {_BLANK}*+ (?:
            (?=\n|\Z)                                                  # a bare name
            | (?P<separator>[=:]) {_BLANK}*+ (?:
                (?: "(?P<double>(?:[^"\\]++|\\.)*+)" | '(?P<single>(?:[^'\\]++|\\.)*+)' )
                (?= {_BLANK}*+(?:\#|\n|\Z) | {_BLANK}++[\w.-]++= )     # as in A="1" B="2"
                | (?P<unquoted>[^\n]*+)))                              # also catches a malformed quote
        | (?P<invalid>[^\n]++))""",
    re.VERBOSE | re.DOTALL,
)
_INTERPOLATED = re.compile(r"\$[$({A-Za-z_]")  # $$, $(command), ${NAME} or $NAME
_ESCAPE = re.compile(r"\\(0[0-3][0-7]{2}|.)", re.DOTALL)  # an octal code such as \0101, or one character
_ESCAPED_CHARS = dict(zip('abfnrtv\\"$', '\a\b\f\n\r\t\v\\"$', strict=True))
_LITERAL_NOTICE = "stored literally, although a shell would expand something in it, such as $HOME"
_COMMENT_NOTICE = "as in Compose, # starts a comment only after a value and a space, so it is kept"


def read_env_file(text: str, options: ReadOptions) -> ParsedFile:
    """Parse the file. The last value of a repeated name wins. Raises ``ImportFormatError``."""
    keys: dict[str, ParsedKey] = {}
    unset: dict[str, str] = {}
    notices: dict[str, list[str]] = defaultdict(list)
    for count, (location, statement) in enumerate(_statements(text), start=1):
        limits.KEYS.check(count, options)
        name = statement["name"]
        if problem := _problem(statement, options):
            keys[location] = ParsedKey(location, {}, problem)
            continue
        if statement["separator"]:
            value = _value(statement, notices)
        elif name in os.environ:
            value = os.environ[name]
            notices["taken from the environment, because the file gives no value"].append(name)
        else:
            unset[name] = location
            continue
        key = ParsedKey.from_value(name, value, location)
        if keys.get(name, key).fields != key.fields:
            notices[REPEATED].append(name)
        keys[name] = key
    notices["skipped, because the file gives no value"] = [unset[name] for name in unset if name not in keys]
    lines = [line for message, names in notices.items() for line in notice(message, names)]
    return ParsedFile(ENV_FORMAT_NAME, keys.values(), lines)


def bare_names(text: str) -> list[str]:
    """Return the variables for which the file gives no value, so that the environment supplies it."""
    return [match["name"] for match in _STATEMENT.finditer(text) if match.lastgroup == "name"]


def _statements(text: str) -> Iterator[tuple[str, re.Match[str]]]:
    """Yield the statements and invalid lines, each with its location."""
    line, previous = 1, None
    for match in _STATEMENT.finditer(text):
        if match.lastgroup != "indent":
            if previous and previous["separator"] == ":" and _continues_as_yaml(previous, match):
                raise ImportFormatError(f"is nested at line {line}, unlike .env: use --input-format yaml")
            yield f"line {line}", match
            previous = match
        line += match[0].count("\n")


def _continues_as_yaml(previous: re.Match[str], statement: re.Match[str]) -> bool:
    value = previous["unquoted"]
    opens_block = value is not None and value[:1] in "#|>&![{"  # also if it is empty
    if len(statement["indent"]) > len(previous["indent"]):
        return opens_block or (value is not None and statement["separator"] is None)
    return opens_block and (statement["invalid"] or "").startswith("- ")  # a list needs no indentation


def _problem(statement: re.Match[str], options: ReadOptions) -> str:
    """Explain why a statement is invalid. A bare name may be part of a secret, so it is not repeated."""
    if statement["invalid"]:
        return "it is not of the form NAME=VALUE; a value of several lines needs quotes"
    if statement["separator"] or statement["name"] in options.inherited_names:
        is_open = (statement["unquoted"] or "").startswith(('"', "'"))
        return "its quote is not closed, or is followed by more text" if is_open else ""
    if statement["name"].startswith("["):
        return "it is a section header; remove it, or use --input-format ini"
    return "it has a name but no value; write NAME=VALUE, or use --from-env NAME to read your environment"


def _value(statement: re.Match[str], notices: dict[str, list[str]]) -> str:
    if statement["single"] is not None:
        return _ESCAPE.sub(lambda escape: "'" if escape[1] == "'" else escape[0], statement["single"])
    if statement["double"] is not None:
        value, unescaped = _ESCAPE.sub(_unescape, statement["double"]), _ESCAPE.sub("", statement["double"])
    else:
        value = unescaped = statement["unquoted"].partition(" #")[0].rstrip()
        if value.startswith("#") or "\t#" in value:
            notices[_COMMENT_NOTICE].append(statement["name"])
    if _INTERPOLATED.search(unescaped):
        notices[_LITERAL_NOTICE].append(statement["name"])
    return value


def _unescape(escape: re.Match[str]) -> str:
    return chr(int(escape[1], 8)) if len(escape[1]) > 1 else _ESCAPED_CHARS.get(escape[1], escape[0])
