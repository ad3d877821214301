"""The options, results and limits that all parsers share."""

import re
from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any, NamedTuple

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats.content_type import type_of_file
from kvgossip.formats.text import escape_fully, value_json

# -- options

FORMATS = ("env", "ini", "json", "properties", "toml", "yaml")
INI_DIALECTS = ("mysql", "php", "plain")
_EXTENSIONS = {name: name for name in FORMATS} | {"cfg": "ini", "cnf": "ini", "yml": "yaml"}


class ReadOptions(NamedTuple):
    qualify: bool = False
    """Name every key of a Kubernetes manifest ``NAMESPACE/KIND/NAME/KEY``."""
    last_wins: bool = False
    """If a file gives one key different values, use the last one instead of failing."""
    explicit_format: str | None = None
    """The value of ``--input-format``, which overrides the file's extension."""
    typed: bool = False
    """Store the numbers and booleans of a flat file as JSON instead of text."""
    expects_settings: bool = False
    """Read ``{"key": "a", "value": "b"}`` as two settings instead of as the exported key ``a``."""
    profiles: tuple[str, ...] = ()
    ini_dialect: str | None = None
    """One of ``INI_DIALECTS``, or None to detect it."""
    allows_large: bool = False
    """Accept a file beyond the limits below."""
    inherited_names: tuple[str, ...] = ()
    """The variables that an .env file may take from the environment, by naming them without a value."""


def format_of_name(name: str) -> str | None:
    """Return the format that a name such as ``app.yml.gz`` or ``.env.local`` indicates, if any."""
    file_name = PurePath(name).name.lower().removesuffix(".gz")
    _, dot, extension = file_name.rpartition(".")
    if dot and extension in _EXTENSIONS:
        return _EXTENSIONS[extension]
    return "env" if file_name.startswith(".env.") else None


# -- results, errors and limits

LONE_SURROGATE = "an unpaired surrogate is not valid Unicode"
REPEATED = "defined more than once, and the last value is used"
UNTYPED = "import stores the numbers and booleans of a flat file as text, unless you use --typed"
NOTICE_NAMES_MAX = 10
JSON_TYPE = "application/json"
TEXT_TYPE = "text/plain; charset=utf-8"
SECTION_HEADER = re.compile(r"\[++[ \t]*+[^\[\]{},]++\]++[ \t]*+(?:[#;].*)?")
"""Matches the header of an INI section or a TOML table."""

_SYNTAX_ADVICE = {
    r"^<{7} |^={7}": "resolve the merge conflict",
    r"^```": "remove the Markdown code fence",
    r"\xa0": "replace the no-break space with an ordinary space",
    r"[“”‘’]": "replace the typographic quotes with straight ones",
}


class ParsedKey(NamedTuple):
    location: str
    """Where the key is in the file, for error messages."""
    fields: Mapping[str, Any]
    """The JSON fields that ``kvgossip export`` would write for this key. Empty if ``problem`` is set."""
    problem: str = ""


class ParsedFile(NamedTuple):
    format_name: str
    """A description such as "a Consul export"."""
    keys: Iterable[ParsedKey]
    notices: Sequence[str] = ()
    typed_keys: Iterable[ParsedKey] = ()
    """For a flat file that was read as text, the same keys as ``apply`` stores them."""


class NativeFile(NamedTuple):
    """A file in the native format, which the caller reads line by line."""

    notices: Sequence[str] = ()


class Fields(dict[str, Any]):
    """A JSON object or YAML mapping. The last value of a repeated name wins."""

    __slots__ = ("repeated",)

    def __init__(self, pairs: Sequence[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.repeated: Sequence[str] = ()
        """The names for which a later value replaced a different one."""
        if len(self) < len(pairs):
            self.repeated = list(dict.fromkeys(name for name, value in pairs if value != self[name]))


class Unsupported(NamedTuple):
    """A placeholder for a value that cannot be stored. It is an error only if it is imported."""

    problem: str


class ImportFormatError(Exception):
    """The file cannot be imported. The message completes a sentence that starts with the file name."""


class NeedsFlagError(ImportFormatError):
    """The file needs a flag, which the message names. It must not be tried in another format instead."""


@dataclass(slots=True)
class Limit:
    """A bound on a file that is parsed in memory. Parsers check it before they allocate what it counts."""

    maximum: int
    unit: str

    def check(self, count: int, options: ReadOptions) -> None:
        if count > self.maximum and not options.allows_large:
            raise NeedsFlagError(
                f"exceeds the limit of {self.maximum:,} {self.unit}: split it, or use --allow-large if there"
                " is enough memory"
            )


SIZE_LIMIT = Limit(64 << 20, "bytes")
LINE_LIMIT = Limit(2_000_000, "lines")
KEY_LIMIT = Limit(200_000, "settings")
VALUE_LIMIT = Limit(1_000_000, "values, including list items")
MAPPING_LIMIT = Limit(300_000, "objects or mappings")
TABLE_LIMIT = Limit(100_000, "sections, tables or documents")
EXPANDED_LIMIT = Limit(64 << 20, "characters in its full keys and values")
"""Nesting repeats a name in every key below it, so the keys can be far larger than the file."""


# -- building keys and notices


def key_from_value(key: str, value: bytes | str, location: str = "", content_type: str = "") -> ParsedKey:
    """Build a key. By default, its content type is inferred from its extension or from the value."""
    location = location or key_location(key)
    try:
        key.encode()
        body = value.encode() if isinstance(value, str) else value
    except UnicodeEncodeError:
        return ParsedKey(location, {}, LONE_SURROGATE)
    fields = value_json(body)
    default = TEXT_TYPE if "value" in fields else ""
    return ParsedKey(
        location, {"key": key, **fields, "type": content_type or type_of_file(key, body) or default}
    )


def key_from_base64(key: str, value: object) -> ParsedKey:
    """Like ``key_from_value``, for a base64-encoded value. None means an empty value."""
    try:
        return key_from_value(key, b64decode(value or "", validate=True))  # type: ignore[arg-type]
    except (TypeError, ValueError):
        return ParsedKey(key_location(key), {}, "its value is not base64")


def notice(message: str, names: Iterable[str]) -> list[str]:
    """Return one line with ``message`` and the first few ``names``, or none if there are no names."""
    distinct = list(dict.fromkeys(names))
    listed = ", ".join(escape_fully(name[:200]) for name in distinct[:NOTICE_NAMES_MAX])
    more = f" and {len(distinct) - NOTICE_NAMES_MAX:,} more" if len(distinct) > NOTICE_NAMES_MAX else ""
    return [f"{message}: {listed}{more}"] if distinct else []


def syntax_advice(text: str, error_line: int) -> str:
    """Return a clause that names a likely cause of a syntax error, or an empty string.

    The two preceding lines are searched too, because a parser may notice a mistake late.
    """
    lines = text.split("\n", error_line)[:error_line]
    for number in range(len(lines), max(0, len(lines) - 3), -1):
        for pattern, advice in _SYNTAX_ADVICE.items():
            if re.search(pattern, lines[number - 1]):
                return f"; {advice} at line {number}"
    return ""


def key_location(key: str) -> str:
    name = key[:KEY_BYTES_MAX]
    needs_escapes = not (name.isascii() and name.isprintable()) or "\\" in name
    return f"key {escape_fully(name) if needs_escapes else name}"
