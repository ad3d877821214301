"""What a file of another program holds: keys with their values, in the fields of our own lines."""

from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kvgossip.cli.files.content_type import type_of_file
from kvgossip.cli.terminal.names import escape_fully
from kvgossip.cli.terminal.output import value_json

LONE_SURROGATE = "half a surrogate pair is not valid text"
REPEATED = "defined more than once, and the last value is used"
NOTICE_NAMES_MAX = 10


class ParsedKey(NamedTuple):
    """One key, or what is wrong with it."""

    location: str
    """Where a person finds it in the file."""
    fields: Mapping[str, Any]
    """Those of a line of an export. Empty if there is a problem."""
    problem: str = ""


class ParsedFile(NamedTuple):
    """What a file was taken for, and its keys."""

    format_name: str
    """Such as "an export of Consul"."""
    keys: Iterable[ParsedKey]
    notices: Sequence[str] = ()
    """What the file has that is not stored, or not as its author may expect. One line each."""


class Fields(dict[str, Any]):
    """A JSON object or a YAML mapping. Of several values for one name it keeps the last."""

    __slots__ = ("repeated",)

    def __init__(self, pairs: Sequence[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.repeated: Sequence[str] = ()
        """The names that lost a value to a later one."""
        if len(self) < len(pairs):
            self.repeated = list(dict.fromkeys(name for name, value in pairs if value != self[name]))


class Unsupported(NamedTuple):
    """Stands for a value that cannot be stored. It is an error only in a part that is imported."""

    problem: str


class ImportFormatError(Exception):
    """The file cannot be imported as it is. The message goes on after the name of the file."""


def key_from_value(key: str, value: bytes | str, location: str = "") -> ParsedKey:
    """A key whose file tells no type. The end of its name does, or the value itself."""
    location = location or key_location(key)
    try:
        key.encode()
        body = value.encode() if isinstance(value, str) else value
    except UnicodeEncodeError:
        return ParsedKey(location, {}, LONE_SURROGATE)
    fields = value_json(body)
    default = "text/plain; charset=utf-8" if "value" in fields else ""
    return ParsedKey(location, {"key": key, **fields, "type": type_of_file(key, body) or default})


def key_from_base64(key: str, value: object) -> ParsedKey:
    """The same for a value in base64. None is an empty one."""
    try:
        return key_from_value(key, b64decode(value or "", validate=True))  # type: ignore[arg-type]
    except (TypeError, ValueError):
        return ParsedKey(key_location(key), {}, "its value is not base64")


def notice(message: str, names: Iterable[str]) -> list[str]:
    """A line that says ``what`` of the first few of ``names``; no line if there are none."""
    distinct = list(dict.fromkeys(names))
    listed = ", ".join(escape_fully(name[:200]) for name in distinct[:NOTICE_NAMES_MAX])
    more = f" and {len(distinct) - NOTICE_NAMES_MAX:,} more" if len(distinct) > NOTICE_NAMES_MAX else ""
    return [f"{message}: {listed}{more}"] if distinct else []


def key_location(key: str) -> str:
    return f"key {escape_fully(key)}"
