r"""Reads Java properties: ``db.url=jdbc\:h2`` gives ``db.url`` the text ``jdbc:h2``.

Names keep their dots, and every value is text. As in Java, the last value of a repeated name wins. As in
Spring Boot, a line ``#---`` or ``!---`` starts a new document, which may belong to a profile.

``javaproperties`` only decodes the escapes, because its parser takes quadratic time for a continued line.
"""

import re
from collections.abc import Iterator

import javaproperties

from kvgossip.formats.parsed import (
    KEY_LIMIT,
    SECTION_HEADER,
    TABLE_LIMIT,
    ImportFormatError,
    ParsedFile,
    ReadOptions,
    notice,
)
from kvgossip.formats.spring_profiles import DOCUMENT_SEPARATOR, flatten_documents, is_condition
from kvgossip.formats.tree import Member, Table

_UNESCAPED_WINDOWS_PATH = re.compile(r"\b[A-Za-z]:\\\w")
_LOGICAL_LINE = re.compile(
    r"[ \t\f]*+(?:(?P<comment>[#!])[^\r\n]*+|(?P<property>(?>[^\\\r\n]++|\\(?:\r\n|.|\Z))*+))(?:\r\n|.|\Z)",
    re.DOTALL,
)
_ESCAPE_OR_CONTINUATION = re.compile(r"(\\[^\r\n])|\\(?:\r\n|[\r\n]|\Z)[ \t\f]*+")
_PROPERTY = re.compile(r"((?>[^\\=: \t\f]++|\\.)*+)[ \t\f]*+[=:]?[ \t\f]*+(.*)", re.DOTALL)


def read_properties(text: str, options: ReadOptions) -> ParsedFile:
    """Raises ``ImportFormatError``."""
    members: list[Member] = []
    windows_paths: list[str] = []
    separators: list[tuple[int, bool]] = []
    line, previous_comment = 1, None
    for match in _LOGICAL_LINE.finditer(text):
        source = match[0]
        if match["comment"] and DOCUMENT_SEPARATOR.match(source):
            separators.append((len(members), previous_comment == match["comment"]))
            TABLE_LIMIT.check(len(separators), options)
        elif match["property"] and (joined := _ESCAPE_OR_CONTINUATION.sub(r"\1", match["property"])):
            members.append(_parse_property(joined, source, line))
            KEY_LIMIT.check(len(members), options)
            if _UNESCAPED_WINDOWS_PATH.search(source):
                windows_paths.append(members[-1].name)
        line += source.count("\n")
        previous_comment = match["comment"]
    padded = [name for name, value, _ in members if str(value).endswith((" ", "\t"))]
    quoted = [name for name, value, _ in members if str(value).startswith(('"', "'"))]
    notices = [
        *notice("as in Java, trailing spaces are part of the value", padded),
        *notice("as in Java, quotes are part of the value", quoted),
        *notice(r"as in Java, a backslash starts an escape, so write \\ in a path", windows_paths),
    ]
    documents = list(_documents(members, separators))
    return flatten_documents("a Java properties file", documents, options._replace(last_wins=True), notices)


def _documents(members: list[Member], separators: list[tuple[int, bool]]) -> Iterator[Table]:
    """Split ``members``. A separator has the index of the next member, and whether it follows a comment.

    Spring takes a separator after a comment for more of that comment. It counts here if a condition follows,
    so that a misplaced separator does not merge a profile into the defaults.
    """
    start = 0
    ends = [index for index, _ in separators[1:]] + [len(members)]
    for (index, follows_comment), end in zip(separators, ends, strict=False):
        if not follows_comment or any(is_condition(member.name) for member in members[index:end]):
            yield Table(members[start:index])
            start = index
    yield Table(members[start:])


def _parse_property(joined: str, source: str, line: int) -> Member:
    parts = _PROPERTY.match(joined)
    assert parts is not None
    try:
        name, value = map(javaproperties.unescape, parts.groups())
    except javaproperties.InvalidUEscapeError:
        raise ImportFormatError(
            rf"has \u without four hexadecimal digits at line {line}: write a backslash as \\"
        ) from None
    _check_is_property(name, source, line)
    return Member(name, value, line)


def _check_is_property(name: str, source: str, line: int) -> None:
    """Reject a line that is clearly a mistake, since Java accepts any text as a property."""
    statement = source.strip()
    if SECTION_HEADER.fullmatch(statement):
        raise ImportFormatError(
            f"has a section at line {line}, but properties have none: remove it, or use --input-format ini"
        )
    if statement.startswith("<<<<<<<"):
        raise ImportFormatError(f"has a merge conflict at line {line}: resolve it")
    if name == "export" and statement.startswith("export ") and "=" in statement.split(maxsplit=2)[1][1:]:
        raise ImportFormatError(f"has a shell export at line {line}: remove it, or use --input-format env")
    if "\xa0" in name and "\xa0" in source:
        raise ImportFormatError(f"has a no-break space in the name at line {line}: use an ordinary space")
