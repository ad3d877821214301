"""Reads INI: ``host = db1`` in the section ``[primary]`` gives ``primary/host``.

INI has no types, so every value is text. Its dialects disagree about quotes, inline comments, indentation and
``[DEFAULT]``. The *plain* dialect is that of ``configparser``: values are stored as written, with a notice
where another program may differ. The dialects of MySQL and PHP remove quotes and comments, and ignore
indentation. PHP's constants, variables and words such as ``Off`` stay as they are written. An option that
these programs accumulate, such as ``extension``, becomes a list if it has several values.

Sources: the MySQL manual, "Using Option Files"; the results of ``parse_ini_file`` in PHP 8.2.
"""

import configparser
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import PurePath

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats.parsed import (
    KEY_LIMIT,
    TABLE_LIMIT,
    ImportFormatError,
    ParsedFile,
    ParsedKey,
    ReadOptions,
    notice,
)
from kvgossip.formats.tree import Flattener, Member, Table

_Sections = dict[str, list[Member]]

_TOP_LEVEL = "\0"
"""The section that holds the options before the first header, which ``configparser`` would reject."""
_HEADER = re.compile(r"\[\s*+(?P<header>[^\[\]]++)\]\s*+(?:[#;].*)?$")
_BARE_NAME = re.compile(r"\w[\w.-]*")
"""Matches an option without a value, such as MySQL's ``skip-networking``."""
_INCLUDE = re.compile(r"^!include(?:dir)?[ \t]+(.*)", re.MULTILINE)
"""Matches MySQL's directives, such as ``!includedir /etc/mysql/conf.d/``."""

_DIALECT_ADVICE = "--ini-dialect php or --ini-dialect mysql"
_COMMENT_NOTICE = f"without {_DIALECT_ADVICE}, the text after ; or # is kept"
_NOTICES = {
    f"without {_DIALECT_ADVICE}, the quotes are stored as part of the value": re.compile(r"\A[\"']"),
    _COMMENT_NOTICE: re.compile(r"(?:\A|\s)[;#]|[;#]\s"),
    f"without {_DIALECT_ADVICE}, an indented line continues the previous value": re.compile(
        r"\n[\w.-]++ *+=(?!=)"
    ),
}

_DIALECT_FILES = {"mysql": re.compile(r"\.?my\.(?:cnf|ini)"), "php": re.compile(r"(?:php|\.user)\.ini")}
_DIALECT_HEADERS = {
    "mysql": re.compile(r"^\[(?:mysqld|mysqld_safe|mariadbd|client-server)\]", re.MULTILINE),
    "php": re.compile(r"^\[PHP\]", re.MULTILINE),
}
"""Sections that other programs are unlikely to have, in contrast to ``[mysql]`` and ``[client]``."""
_ACCUMULATING = {
    "mysql": re.compile(
        r"(?:loose-)?(?:[\w-]+\.)?(?:(?:replicate|binlog)-(?:wild-)?(?:do|ignore|rewrite)-(?:db|table)"
        r"|(?:plugin-load|init-command)-add|performance-schema-instrument"
        r"|ignore-(?:db-dir|database|table|table-data))"
    ),
    "php": re.compile(r"(?:zend-)?extension|.*\[\]"),
}
"""Matches the options of which every occurrence counts, in lower case and with ``-`` for ``_``."""

_PHP_DOUBLE_QUOTED = r'"(?>[^"\\]++|\\"(?![\r\n]|\Z)|\\[^"]|\\(?="))*+"'  # may end as in "C:\dir\"
_PHP_UNQUOTED = r"""(?>[^"';$\n]++|\$.?)++"""  # any character after $ is literal
_PHP_PART = re.compile(rf"""{_PHP_DOUBLE_QUOTED}|'[^']*+'|{_PHP_UNQUOTED}""")
_PHP_ESCAPE = re.compile(r'\\([\\"$])')
_MYSQL_VALUE = r"""(?>[^"'#\n]++|"(?>[^"\\\n]++|\\.?)*+"?|'(?>[^'\\\n]++|\\.?)*+'?)*+"""
_MYSQL_ESCAPE = re.compile(r"""\\([btnrs\\"'])""")
_MYSQL_ESCAPED_CHARS = dict(zip("btnrs", "\b\t\n\r ", strict=True))
_STATEMENTS = {
    dialect: re.compile(
        rf"""[^\S\n]*+ (?:
            [#;].*+
            | (?P<header>\[.*+)
            | (?P<name>[^={comment}\n]*+) (?:=(?P<value>{value}))? (?P<comment>[{comment}].*+)?
        ) (?:\n|\Z)""",
        re.VERBOSE,
    )
    for dialect, comment, value in (("mysql", "#", _MYSQL_VALUE), ("php", ";", f"(?>{_PHP_PART.pattern})*+"))
}


class _IniSyntaxError(ImportFormatError):
    def __init__(self, line: int, advice: str = "") -> None:
        self.line = line
        super().__init__(f"is not valid INI at line {line}: expected [SECTION] or NAME = VALUE{advice}")


def detect_dialect(name: str, text: str) -> str | None:
    """Return the dialect if the file clearly belongs to MySQL or PHP."""
    file_name = PurePath(name).name.lower().removesuffix(".gz")
    by_name = (dialect for dialect, pattern in _DIALECT_FILES.items() if pattern.fullmatch(file_name))
    by_header = (dialect for dialect, pattern in _DIALECT_HEADERS.items() if pattern.search(text))
    return next(by_name, None) or next(by_header, None)


def read_ini(text: str, options: ReadOptions, detected_dialect: str | None = None) -> ParsedFile:
    """Raises ``ImportFormatError``. A file that is invalid in the detected dialect is read as plain."""
    notices = notice("included files are not read", _INCLUDE.findall(text))
    statements = _INCLUDE.sub("", text)
    dialect = options.ini_dialect or detected_dialect or "plain"
    if dialect == "plain":
        try:
            sections = _LineNumberParser(options).read_sections(statements)
        except _IniSyntaxError as error:
            raise _IniSyntaxError(error.line, _dialect_advice(statements, options)) from None
        notices += _plain_notices(sections)
    else:
        try:
            sections, changed = _read_dialect(statements, dialect, options)
        except _IniSyntaxError:
            if detected_dialect is None:
                raise
            return read_ini(text, options)
        if detected_dialect is not None:
            program = "MySQL" if dialect == "mysql" else "PHP"
            message = f"without --ini-dialect plain, quotes, escapes and comments are read as in {program}"
            notices += notice(message, changed)
        notices += _accumulate(sections, dialect, options)
    flattener = Flattener(options)
    for section, members in sections.items():
        if members and len(section.strip()) > KEY_BYTES_MAX:
            raise ImportFormatError(
                f"has a section name before line {members[0].line} that exceeds the key size limit of"
                f" {KEY_BYTES_MAX:,} bytes: shorten it"
            )
        flattener.add_table(Table(members), _prefix(section))
    return flattener.result("INI", notices)


def comment_notices(keys: Iterable[ParsedKey]) -> list[str]:
    """For a file without sections that was read as .env, name the values that may end in a comment."""
    pattern = _NOTICES[_COMMENT_NOTICE]
    names = (key.fields["key"] for key in keys if pattern.search(key.fields.get("value", "")))
    return notice(_COMMENT_NOTICE, names)


def _prefix(section: str) -> str:
    return "" if section == _TOP_LEVEL else f"{section.strip()}/"


class _LineNumberParser(configparser.RawConfigParser):
    """Stores each option as ``LINE:NAME``, which preserves its position, its case and any duplicates."""

    SECTCRE = _HEADER
    # The standard pattern takes quadratic time for a run of spaces.
    OPTCRE_NV = re.compile(r"(?P<option>[^=:]*+)(?:(?P<vi>[=:])(?P<value>.*))?$")

    def __init__(self, options: ReadOptions) -> None:
        # No header can contain a newline, so [DEFAULT] is an ordinary section.
        super().__init__(strict=False, allow_no_value=True, default_section="\n")
        self._read_options = options
        self._line = self._option_count = 0

    def optionxform(self, optionstr: str) -> str:
        if not optionstr or optionstr.startswith("["):
            raise _IniSyntaxError(self._line)
        self._option_count += 1
        KEY_LIMIT.check(self._option_count, self._read_options)
        return f"{self._line}:{optionstr}"

    def read_sections(self, text: str) -> _Sections:
        try:
            self.read_file(self._counted_lines(text))
        # Before Python 3.13, an indented line after an option without a value raises AttributeError.
        except (configparser.Error, AttributeError):
            raise _IniSyntaxError(self._line) from None
        return {section: list(self._members(section)) for section in self.sections()}

    def _members(self, section: str) -> Iterator[Member]:
        for option, value in self.items(section):
            line, _, name = option.partition(":")
            if value is None and not _BARE_NAME.fullmatch(name):
                raise _IniSyntaxError(int(line))
            yield Member(name, value or "", int(line))

    def _counted_lines(self, text: str) -> Iterator[str]:
        yield f"[{_TOP_LEVEL}]"
        for line in text.split("\n"):
            self._line += 1
            yield line
            TABLE_LIMIT.check(len(self) - 2, self._read_options)  # without the top level and the defaults


def _dialect_advice(text: str, options: ReadOptions) -> str:
    """Return a clause that suggests the dialects in which ``text`` is valid, if there are any."""
    flags = []
    for dialect in _STATEMENTS:
        with suppress(ImportFormatError):
            _read_dialect(text, dialect, options)
            flags.append(f"--ini-dialect {dialect}")
    return f"; use {' or '.join(flags)}" if flags else ""


def _plain_notices(sections: _Sections) -> Iterator[str]:
    for message, pattern in _NOTICES.items():
        names = (
            _prefix(section[:200]) + name
            for section, members in sections.items()
            for name, value, _ in members
            if pattern.search(str(value))
        )
        yield from notice(message, names)
    defaults = (f"DEFAULT/{member.name}" for member in sections.get("DEFAULT", ()))
    yield from notice("[DEFAULT] is not copied into the other sections", defaults)


def _read_dialect(text: str, dialect: str, options: ReadOptions) -> tuple[_Sections, list[str]]:
    """Return the sections, and the keys whose values lost quotes, escapes or a comment."""
    decode = _mysql_value if dialect == "mysql" else _php_value
    section = _TOP_LEVEL
    sections: _Sections = {section: []}
    changed: list[str] = []
    position, line, option_count = 0, 1, 0
    while position < len(text):
        statement = _STATEMENTS[dialect].match(text, position)
        if statement is None:
            raise _IniSyntaxError(line, ", with every quote closed")
        if statement["header"]:
            if (header := _HEADER.match(statement["header"].rstrip())) is None:
                raise _IniSyntaxError(line)
            section = header["header"].strip()
            sections.setdefault(section, [])
            TABLE_LIMIT.check(len(sections) - 1, options)
        elif statement["name"] or statement["value"] is not None:
            name, written = statement["name"].strip(), (statement["value"] or "").strip()
            if not name or (statement["value"] is None and not _BARE_NAME.fullmatch(name)):
                raise _IniSyntaxError(line)
            option_count += 1
            KEY_LIMIT.check(option_count, options)
            value = decode(written)
            sections[section].append(Member(name, value, line))
            if value != written or statement["comment"]:
                changed.append(_prefix(section[:200]) + name)
        position = statement.end()
        line += statement[0].count("\n")
    return sections, changed


def _accumulate(sections: _Sections, dialect: str, options: ReadOptions) -> list[str]:
    """Replace the repeated options that accumulate with lists. With ``--last-wins``, only return a notice."""
    dropped: list[str] = []
    for section, members in sections.items():
        groups: dict[str, list[Member]] = {}
        for member in members:
            if _ACCUMULATING[dialect].fullmatch(member.name.lower().replace("_", "-")):
                groups.setdefault(member.name, []).append(member)
        lists = {name: group for name, group in groups.items() if len({item.value for item in group}) > 1}
        if options.last_wins:
            earlier = (member for group in lists.values() for member in group[:-1])
            dropped += (f"{_prefix(section[:200])}{name} at line {line}" for name, _, line in earlier)
        else:
            members[:] = [member for member in members if member.name not in lists] + [
                Member(name, [item.value for item in group], group[0].line) for name, group in lists.items()
            ]
    return notice("--last-wins drops these values, which are otherwise stored in a list", dropped)


def _mysql_value(written: str) -> str:
    is_quoted = len(written) > 1 and written[0] == written[-1] and written[0] in "\"'"
    text = written[1:-1] if is_quoted else written
    return _MYSQL_ESCAPE.sub(lambda escape: _MYSQL_ESCAPED_CHARS.get(escape[1], escape[1]), text)


def _php_value(written: str) -> str:
    """Join the quoted and unquoted parts of a value."""

    def decode(match: re.Match[str]) -> str:
        part = match[0]
        if part.startswith('"'):
            return _PHP_ESCAPE.sub(r"\1", part[1:-1])
        return part[1:-1] if part.startswith("'") else part.strip()

    return _PHP_PART.sub(decode, written).replace("\r\n", "\n")
