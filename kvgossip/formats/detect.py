"""Detects the format of an import file: native JSON lines, or one of those in ``text_formats.py``.

A saved HTTP listing counts as native. After its keys, it may have a ``{"session": ...}`` line, or a
``{"problem": ...}`` line with the error that cut it short.

A file of one line can be ambiguous. ``{"key": "a", "value": "b"}`` is either the exported key ``a``, or two
settings named ``key`` and ``value``. It counts as native unless ``options.expects_settings`` is set, as it is
by ``kvgossip apply`` and by ``--input-format``.
"""

import json
import re
from io import SEEK_END
from typing import IO

from kvgossip.formats.json_file import (
    READ_AS_ONE_KEY,
    check_json_size,
    describes_one_key,
    may_be_settings,
    problem_detail,
)
from kvgossip.formats.parsed import (
    ImportFormatError,
    NativeFile,
    ParsedFile,
    ReadOptions,
    format_of_name,
)
from kvgossip.formats.text_formats import read_text_format
from kvgossip.formats.text_lines import NotUtf8Error, read_first_two_lines, read_text

_NATIVE_FIELDS = {"op", "key", "session", "problem"}
"""Every native line has at least one of these fields."""
_NATIVE_PREFIXES = tuple(f'{{"{name}"'.encode() for name in _NATIVE_FIELDS)
"""Prefixes that identify a native line even if it is truncated."""
_SESSION = re.compile(r"new|[\w=.-]{16,}")
"""Matches a session token, which is the only content of an empty listing made in a session."""
_NOT_LATIN_1 = re.compile(rb"[\x80-\x9f]|[\xc2\xc3][\xa0-\xbf]")
"""Finds bytes that indicate a Windows code page, or a file that is partly UTF-8."""


def parse_foreign_format(file: IO[bytes], name: str, options: ReadOptions) -> ParsedFile | NativeFile:
    """Parse a foreign file. A native file is only recognized, and a blank one may count as native.

    Raises ``ImportFormatError``, or ``TextFileError`` if the file is not text.
    """
    start, second = read_first_two_lines(file, name)
    file_format = options.explicit_format or format_of_name(name)
    if not start:
        return _read_blank(file, file_format)
    if _is_native(start, second, options):
        may_be_misread = file_format and not second and _is_ambiguous(start)
        return NativeFile([READ_AS_ONE_KEY] if may_be_misread else [])
    notices = []
    try:
        text = read_text(file, name, options)
    except NotUtf8Error as error:
        if file_format != "properties" or _NOT_LATIN_1.search(error.content):
            raise
        text = error.content.decode("latin-1")
        notices.append("the file is not valid UTF-8, so it is read as ISO 8859-1, as in Java")
    parsed = read_text_format(text, name, options)
    return parsed._replace(notices=[*notices, *parsed.notices])


def _read_blank(file: IO[bytes], file_format: str | None) -> ParsedFile | NativeFile:
    if file_format is None:
        return NativeFile()  # the native reader rejects zero bytes, which suggest a failed export
    if file.seek(0, SEEK_END) > 0:
        return NativeFile()  # an export without keys is one blank line, whatever the file's name
    if file_format == "json":
        raise ImportFormatError("is empty, which is not valid JSON: create it again, or write {} for no keys")
    return ParsedFile("empty", [])


def _is_ambiguous(line: bytes) -> bool:
    try:
        fields = json.loads(line)
    except (ValueError, RecursionError):
        return False
    return describes_one_key(fields) and may_be_settings(fields)


def _is_native(first: bytes, second: bytes, options: ReadOptions) -> bool:
    """Decide from the first two lines. ``second`` is empty if the file has only one."""
    if not first.startswith(b"{"):
        return False
    check_json_size(first.decode("latin-1"), options)
    try:
        fields = json.loads(first)
    except (ValueError, RecursionError):
        return not options.expects_settings and _is_damaged_native_line(first, second)
    if second:
        # More text after a complete object rules out a single JSON document, so one native field is enough.
        return not _NATIVE_FIELDS.isdisjoint(fields)
    if options.expects_settings and may_be_settings(fields):
        return False
    return _is_lone_native_object(fields)


def _is_damaged_native_line(first: bytes, second: bytes) -> bool:
    """Tell a damaged native line from the start of a JSON object that continues on the second line."""
    continues_object = bool(second) and not second.startswith(b"{")
    return first.startswith(_NATIVE_PREFIXES) and not continues_object


def _is_lone_native_object(fields: dict[str, object]) -> bool:
    """Check the whole shape of a file's only object, since flat JSON may also have a field named ``key``."""
    is_problem = problem_detail(fields) is not None
    is_session = fields.keys() == {"session"} and _SESSION.fullmatch(str(fields["session"])) is not None
    return describes_one_key(fields) or is_problem or is_session
