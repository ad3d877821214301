"""The options and results that all parsers share."""

from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from pathlib import PurePath
from typing import Any, NamedTuple

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats.content_type import UTF_8_TEXT, type_of_file
from kvgossip.formats.text import escape_fully, value_json

FORMATS = ("env", "ini", "json", "properties", "toml", "yaml")
INI_DIALECTS = ("mysql", "php", "plain")
_EXTENSIONS = {name: name for name in FORMATS} | {"cfg": "ini", "cnf": "ini", "yml": "yaml"}
LONE_SURROGATE = "an unpaired surrogate is not valid Unicode"
REPEATED = "defined more than once, and the last value is used"
NOTICE_NAMES_MAX = 10


class ReadOptions(NamedTuple):
    """The flags of ``cli/flags/read_options.py``, whose help explains them."""

    explicit_format: str | None = None
    qualify: bool = False
    last_wins: bool = False
    profiles: tuple[str, ...] = ()
    ini_dialect: str | None = None
    allows_large: bool = False
    inherited_names: tuple[str, ...] = ()
    expects_settings: bool = False
    """Read ``{"key": "a", "value": "b"}`` as two settings instead of as the exported key ``a``."""


def format_of_name(name: str) -> str | None:
    """Return the format that a name such as ``app.yml.gz`` or ``.env.local`` indicates, if any."""
    file_name = PurePath(name).name.lower().removesuffix(".gz")
    _, dot, extension = file_name.rpartition(".")
    if dot and extension in _EXTENSIONS:
        return _EXTENSIONS[extension]
    return "env" if file_name.startswith(".env.") else None


class ParsedKey(NamedTuple):
    location: str
    """Where the key is in the file, for error messages."""
    fields: Mapping[str, Any]
    """The JSON fields that ``kvgossip export`` would write for this key. Empty if ``problem`` is set."""
    problem: str = ""

    @staticmethod
    def from_value(key: str, value: bytes | str, location: str = "", content_type: str = "") -> ParsedKey:
        """Build a key. By default, its content type is inferred from its extension or from the value."""
        location = location or ParsedKey.location_of(key)
        try:
            key.encode()
            body = value.encode() if isinstance(value, str) else value
        except UnicodeEncodeError:
            return ParsedKey(location, {}, LONE_SURROGATE)
        fields = {"value": str(value)} if isinstance(value, str) else value_json(body)
        content_type = content_type or type_of_file(key, body) or (UTF_8_TEXT if "value" in fields else "")
        return ParsedKey(location, {"key": key, **fields, "type": content_type})

    @staticmethod
    def from_base64(key: str, value: Any) -> ParsedKey:
        try:
            return ParsedKey.from_value(key, b64decode(value or "", validate=True))
        except TypeError, ValueError:
            return ParsedKey.invalid(key, "its value is not base64")

    @staticmethod
    def location_of(key: str) -> str:
        """Name a key in a message, in full unless it is too long to be stored."""
        name = key[:KEY_BYTES_MAX]
        return f"key {name if name.isascii() and name.isprintable() else escape_fully(name)}"

    @staticmethod
    def invalid(key: str, problem: str) -> ParsedKey:
        return ParsedKey(ParsedKey.location_of(key), {}, problem)


class ParsedFile(NamedTuple):
    format_name: str
    """A description such as "a Consul export"."""
    keys: Iterable[ParsedKey]
    notices: Sequence[str] = ()


class ImportFormatError(Exception):
    """The file cannot be imported. The message completes a sentence that starts with the file name."""


def notice(message: str, names: Iterable[str]) -> list[str]:
    """Return one line with ``message`` and the first few ``names``, or none if there are no names."""
    distinct = list(dict.fromkeys(names))
    listed = ", ".join(escape_fully(name[:200]) for name in distinct[:NOTICE_NAMES_MAX])
    more = f" and {len(distinct) - NOTICE_NAMES_MAX:,} more" if len(distinct) > NOTICE_NAMES_MAX else ""
    return [f"{message}: {listed}{more}"] if distinct else []
