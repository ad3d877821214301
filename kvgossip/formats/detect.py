"""Chooses the parser for a file. Its extension or ``--input-format`` names the format.

A kvgossip export is recognized under any name. Any other file whose format is not named must be JSON.
"""

import json
import re

from kvgossip.decoding import DecodingError, decode_text
from kvgossip.formats import limits
from kvgossip.formats.env_file import read_env_file
from kvgossip.formats.ini_file import read_ini
from kvgossip.formats.json_file import check_json_size, read_json
from kvgossip.formats.own_output import describes_one_key, may_be_settings, problem_detail
from kvgossip.formats.parsed import FORMATS, ImportFormatError, ParsedFile, ReadOptions, format_of_name
from kvgossip.formats.toml_file import read_toml

_NATIVE_FIELDS = {"op", "key", "session", "problem"}
"""Every native line has one of these. A saved HTTP listing may end with a session token or a problem."""
_NATIVE_PREFIXES = tuple(f'{{"{name}"'.encode() for name in _NATIVE_FIELDS)
_SESSION = re.compile(r"new|[\w=.-]{16,}")
_JSON_START = re.compile(r"\s*+(?:\{(?!\s*+\w)|\[(?!\[?\s*+[^\W\d])|/[/*])")  # but not {a: 1} or [section]
_CSV_ROW = re.compile(r"""\s*+(?![^=:\s]*+(?:\s*+=|:(?!\S)))(?:"[^"]*+"|\w[\w./-]*+)[,;]""")
_NOT_LATIN_1 = re.compile(rb"[\0\x80-\x9f]|[\xc2\xc3][\xa0-\xbf]")
"""Finds bytes that indicate UTF-16, a Windows code page, or a file that is partly UTF-8."""
_SYNTAX_ADVICE = {
    r"^<{7} |^={7}": "resolve the merge conflict",
    r"^```": "remove the Markdown code fence",
    r"\xa0": "replace the no-break space with an ordinary space",
    r"[“”‘’]": "replace the typographic quotes with straight ones",
}


def parse_foreign(content: bytes, name: str, options: ReadOptions) -> ParsedFile:
    """Raises ``ImportFormatError`` or ``DecodingError``."""
    file_format = options.explicit_format or format_of_name(name)
    notices = []
    try:
        text = decode_text(content)
    except DecodingError:
        if file_format != "properties" or _NOT_LATIN_1.search(content):
            raise
        text = decode_text(content.decode("latin-1").encode())
        notices.append("the file is not valid UTF-8, so it is read as ISO 8859-1, as in Java")
    del content
    limits.LINES.check(text.count("\n"), options)
    try:
        parsed = _parse_text(text, name, file_format, options)
    except ImportFormatError as error:
        position = re.match(r"(?:is not valid|has no property) .*?line (\d+)", str(error))
        raise ImportFormatError(f"{error}{_advice(text, int(position[1])) if position else ''}") from None
    return parsed._replace(notices=[*notices, *parsed.notices])


def _parse_text(text: str, name: str, file_format: str | None, options: ReadOptions) -> ParsedFile:
    if name.lower().removesuffix(".gz").endswith((".csv", ".tsv")) or _CSV_ROW.match(text):
        raise ImportFormatError("looks like CSV, which kvgossip does not read: convert it to a JSON object")
    match file_format:
        case "env":
            return read_env_file(text, options)
        case "ini":
            return read_ini(text, name, options)
        case "toml":
            return read_toml(text, options)
        case "yaml":
            from kvgossip.formats.yaml_file import read_yaml_config  # PyYAML takes 25 ms to import

            return read_yaml_config(text, options)
        case "properties":
            from kvgossip.formats.properties_file import read_properties  # loads an XML parser

            return read_properties(text, options)
        case None if not _JSON_START.match(text):
            raise ImportFormatError(
                "is neither JSON nor an export of kvgossip, Consul or etcd (etcdctl get --prefix '' -w json):"
                f" name its format with --input-format, which takes {', '.join(FORMATS)}"
            )
    return read_json(text, options)


def _advice(text: str, error_line: int) -> str:
    """Name a likely cause of a syntax error, which a parser may notice up to two lines late."""
    lines = text.split("\n", error_line)[:error_line]
    for number in range(len(lines), 0, -1)[:3]:
        for pattern, advice in _SYNTAX_ADVICE.items():
            if re.search(pattern, lines[number - 1]):
                return f"; {advice} at line {number}"
    return ""


def is_native(first: bytes, second: bytes, options: ReadOptions) -> bool:
    """Decide from the first two lines that are not blank. ``second`` is empty if the file has only one."""
    if not first.startswith(b"{"):
        return False
    check_json_size(first.decode("latin-1"), options)
    try:
        fields = json.loads(first)
    except ValueError, RecursionError:  # a damaged line, or an object that continues on the next one
        return first.startswith(_NATIVE_PREFIXES) and second[:1] in b"{" and not options.expects_settings
    if second:  # more text after a complete object rules out a single JSON document
        return not _NATIVE_FIELDS.isdisjoint(fields)
    if options.expects_settings and may_be_settings(fields):
        return False
    is_session = fields.keys() == {"session"} and _SESSION.fullmatch(str(fields["session"])) is not None
    return describes_one_key(fields) or is_session or problem_detail(fields) is not None
