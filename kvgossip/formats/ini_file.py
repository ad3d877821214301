"""Reads INI: ``host = db1`` in the section ``[primary]`` gives ``primary/host``.

Every value is text. ``configparser`` reads the *plain* dialect, whose values are stored as written. The
dialects of MySQL and PHP remove quotes and comments, and ignore indentation.

Sources: the MySQL manual, "Using Option Files"; the results of ``parse_ini_file`` in PHP 8.2.
"""

import configparser
import re
from collections.abc import Iterator
from pathlib import PurePath

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats import limits
from kvgossip.formats.env_file import read_env_file
from kvgossip.formats.parsed import ImportFormatError, ParsedFile, ReadOptions, notice
from kvgossip.formats.tree import Flattener, Member, Table

type _Sections = dict[str, list[Member]]

_TOP_LEVEL = "\0"
"""The section that holds the options before the first header, which ``configparser`` would reject."""
_HEADER = re.compile(r'\[\s*+(?!\{\s*+")(?P<header>[^\[\]]++)\]\s*+(?:[#;].*)?$')  # but not a JSON list
_BARE_NAME = re.compile(r"\w[\w.-]*")
"""Matches an option without a value, such as MySQL's ``skip-networking``."""
_INCLUDE = re.compile(r"^!include(?:dir)?[ \t]+(.*)", re.MULTILINE)
"""Matches MySQL's directives, such as ``!includedir /etc/mysql/conf.d/``."""

_ADVICE = "--ini-dialect php or --ini-dialect mysql"
_NOTICES = {
    "the text after ; or # is kept": re.compile(r"(?:\A|\s)[;#]|[;#]\s"),
    "the quotes are stored as part of the value": re.compile(r"\A[\"']"),
    "an indented line continues the previous value": re.compile(r"\n[\w.-]++ *+=(?!=)"),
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

_PHP_DOUBLE_QUOTED = r'"(?:[^"\\]++|\\"(?!\n|\Z)|\\[^"]|\\(?="))*+"'  # may end as in "C:\dir\"
_PHP_UNQUOTED = r"""(?:[^"';$\n]++|\$.?)++"""  # any character after $ is literal
_PHP_PART = re.compile(rf"""{_PHP_DOUBLE_QUOTED}|'[^']*+'|{_PHP_UNQUOTED}""")
_PHP_ESCAPE = re.compile(r'\\([\\"$])')
_MYSQL_VALUE = r"""(?:[^"'#\n]++|"(?:[^"\\\n]++|\\.?)*+"?|'(?:[^'\\\n]++|\\.?)*+'?)*+"""
_MYSQL_ESCAPE = re.compile(r"""\\([btnrs\\"'])""")
_MYSQL_ESCAPED_CHARS = dict(zip("btnrs", "\b\t\n\r ", strict=True))
_STATEMENTS = {
    dialect: re.compile(
        rf"""[^\S\n]*+ (?:
            [#;].*+
            | (?P<header>\[.*+)
            | (?P<name>[^={comment}\n]*+) (?:=(?P<value>{value}))? (?:[{comment}].*+)?
        ) (?:\n|\Z)""",
        re.VERBOSE,
    )
    for dialect, comment, value in (("mysql", "#", _MYSQL_VALUE), ("php", ";", f"(?:{_PHP_PART.pattern})*+"))
}


class _IniSyntaxError(ImportFormatError):
    def __init__(self, line: int, advice: str = "") -> None:
        super().__init__(f"is not valid INI at line {line}: expected [SECTION] or NAME = VALUE{advice}")


def read_ini(text: str, name: str, options: ReadOptions) -> ParsedFile:
    """Raises ``ImportFormatError``. A file that is invalid in the detected dialect is read as plain."""
    dialect = options.ini_dialect or _detect_dialect(name, text)
    notices = notice("included files are not read", _INCLUDE.findall(text))
    statements = _INCLUDE.sub("", text)
    if dialect in _STATEMENTS:
        try:
            sections = _read_dialect(statements, dialect, options)
        except _IniSyntaxError:
            if options.ini_dialect:
                raise
            return read_ini(text, name, options._replace(ini_dialect="plain"))
    else:
        sections = _LineNumberParser(options).read_sections(statements)
        notices += _notices(sections)
        defaults = (f"DEFAULT/{member.name}" for member in sections.get("DEFAULT", ()))
        notices += notice("[DEFAULT] is not copied into the other sections", defaults)
    flattener = Flattener(options)
    for section, members in sections.items():
        flattener.add_table(Table(members), _prefix(section))
    parsed = flattener.result("INI", notices)
    is_cfg = name.lower().removesuffix(".gz").endswith(".cfg")
    if is_cfg and not (dialect or options.explicit_format) and list(sections) == [_TOP_LEVEL]:
        _check_same_as_env(sections[_TOP_LEVEL], text, options)
    return parsed


def _check_same_as_env(members: list[Member], text: str, options: ReadOptions) -> None:
    """Shell variables are often kept in a ``.cfg`` file too, so refuse one that has two meanings."""
    keys = list(read_env_file(text, options).keys)
    if any(key.problem for key in keys):
        return
    if {key.fields["key"]: key.fields["value"] for key in keys} != {
        name: value for name, value, _ in members
    }:
        raise ImportFormatError(
            "gives different values when read as INI and as .env: rename it to .ini or .env, or use"
            " --input-format"
        )


def _detect_dialect(name: str, text: str) -> str | None:
    file_name = PurePath(name).name.lower().removesuffix(".gz")
    by_name = (dialect for dialect, pattern in _DIALECT_FILES.items() if pattern.fullmatch(file_name))
    by_header = (dialect for dialect, pattern in _DIALECT_HEADERS.items() if pattern.search(text))
    return next(by_name, None) or next(by_header, None)


def _prefix(section: str) -> str:
    """Truncate a name that is too long anyway, because it is copied for every key."""
    return "" if section == _TOP_LEVEL else f"{section[: 2 * KEY_BYTES_MAX].strip()}/"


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
        if not optionstr or optionstr.startswith(("[", "{")):
            raise _IniSyntaxError(self._line)
        self._option_count += 1
        limits.KEYS.check(self._option_count, self._read_options)
        return f"{self._line}:{optionstr}"

    def read_sections(self, text: str) -> _Sections:
        try:
            self.read_file(self._counted_lines(text))
        except configparser.Error:
            raise _IniSyntaxError(self._line, f"; the file may need {_ADVICE}") from None
        return {section: list(self._members(section)) for section in self.sections()}

    def _members(self, section: str) -> Iterator[Member]:
        for option, value in self.items(section):
            line, _, name = option.partition(":")
            if value is None and not _BARE_NAME.fullmatch(name):
                raise _IniSyntaxError(int(line), f"; the file may need {_ADVICE}")
            yield Member(name, value or "", int(line))

    def _counted_lines(self, text: str) -> Iterator[str]:
        yield f"[{_TOP_LEVEL}]"
        for line in text.split("\n"):
            self._line += 1
            yield line
            limits.TABLES.check(len(self) - 2, self._read_options)  # without the top level and the defaults


def _notices(sections: _Sections) -> Iterator[str]:
    for message, pattern in _NOTICES.items():
        names = (
            _prefix(section) + name
            for section, members in sections.items()
            for name, value, _ in members
            if pattern.search(str(value))
        )
        yield from notice(f"without {_ADVICE}, {message}", names)


def _read_dialect(text: str, dialect: str, options: ReadOptions) -> _Sections:
    decode = _mysql_value if dialect == "mysql" else _php_value
    section = _TOP_LEVEL
    sections: _Sections = {section: []}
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
            limits.TABLES.check(len(sections) - 1, options)
        elif statement["name"] or statement["value"] is not None:
            name, written = statement["name"].strip(), (statement["value"] or "").strip()
            if not name or (statement["value"] is None and not _BARE_NAME.fullmatch(name)):
                raise _IniSyntaxError(line)
            option_count += 1
            limits.KEYS.check(option_count, options)
            sections[section].append(Member(name, decode(written), line))
        position = statement.end()
        line += statement[0].count("\n")
    if options.last_wins:
        return sections
    return {section: _accumulate(members, _ACCUMULATING[dialect]) for section, members in sections.items()}


def _accumulate(members: list[Member], accumulating: re.Pattern[str]) -> list[Member]:
    """Replace the repeated options that accumulate with lists."""
    groups: dict[str, list[Member]] = {}
    for member in members:
        if accumulating.fullmatch(member.name.lower().replace("_", "-")):
            groups.setdefault(member.name, []).append(member)
    lists = {name: group for name, group in groups.items() if len({item.value for item in group}) > 1}
    return [member for member in members if member.name not in lists] + [
        Member(name, [item.value for item in group], group[0].line) for name, group in lists.items()
    ]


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

    return _PHP_PART.sub(decode, written)
