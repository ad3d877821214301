"""Reads Java properties with ``javaproperties``. As in Spring Boot, ``#---`` starts a new document."""

import re
from itertools import pairwise

import javaproperties

from kvgossip.formats import limits
from kvgossip.formats.parsed import ImportFormatError, ParsedFile, ReadOptions, notice
from kvgossip.formats.spring_profiles import flatten_documents, is_condition
from kvgossip.formats.tree import Member, Table

_SEPARATOR = re.compile(r"[#!]---[ \t\f]*+$")
_CONTINUED_LINES = re.compile(r"^[ \t\f]*+(?![#!]|\\$)(?:(?:[^\\\n]++|\\.)*+\\\n)++.*", re.MULTILINE)
_MISTAKE = re.compile(r"\s*+(?:\[[^=:]*\]\s*+$|[\[{]\s*+(?:[\"{]|$)|<{7}|```|export \w++=|[\w.-]*+\xa0)")
"""Java accepts any text: a section, JSON, a merge conflict, a code fence, an export or a no-break space."""
_REMEDY = "write NAME=VALUE, or name another format with --input-format"
_NOTICES = {
    "as in Java, trailing spaces are part of the value": re.compile(r"[ \t]\Z").search,
    "as in Java, quotes are part of the value": re.compile("[\"']").match,
}
_UNESCAPED_WINDOWS_PATH = re.compile(r"\b[A-Za-z]:\\\w")


def read_properties(text: str, options: ReadOptions) -> ParsedFile:
    """The last value of a repeated name wins. Raises ``ImportFormatError``."""
    members: list[Member] = []
    paths: list[str] = []
    separators: list[tuple[int, bool]] = []
    line, previous = 0, ""
    joined = _CONTINUED_LINES.sub(_join, text) if "\\\n" in text else text
    try:
        for line, element in enumerate(javaproperties.parse(joined), start=1):
            source = element.source
            if isinstance(element, javaproperties.KeyValue):
                if _MISTAKE.match(source):
                    raise ImportFormatError(f"has no property at line {line}: {_REMEDY}")
                members.append(Member(element.key, element.value, line))
                limits.KEYS.check(len(members), options)
                if ":\\" in source and _UNESCAPED_WINDOWS_PATH.search(source):
                    paths.append(element.key)
            elif _SEPARATOR.match(source):
                separators.append((len(members), previous.lstrip()[:1] == source[0]))
                limits.TABLES.check(len(separators), options)
            previous = source
    except javaproperties.InvalidUEscapeError:
        problem = rf"has \u without four hexadecimal digits at line {line + 1}: write a backslash as \\"
        raise ImportFormatError(problem) from None
    notices = notice(r"as in Java, a backslash starts an escape, so write \\ in a path", paths)
    for message, applies in _NOTICES.items():
        notices += notice(message, (name for name, value, _ in members if applies(str(value))))
    documents = _documents(members, separators)
    return flatten_documents("a Java properties file", documents, options._replace(last_wins=True), notices)


def _join(lines: re.Match[str]) -> str:
    """Join continued lines, for which the library takes quadratic time, and keep the later line numbers."""
    return re.sub(r"\\\n[ \t\f]*+", "", lines[0]) + "\n" * lines[0].count("\n")


def _documents(members: list[Member], separators: list[tuple[int, bool]]) -> list[Table]:
    """Split ``members``. A separator has the index of the next member, and whether it follows a comment.

    Spring takes a separator after a comment for more of that comment. It counts here if a condition follows,
    so that a misplaced separator does not merge a profile into the defaults.
    """
    starts = [0]
    for (index, follows_comment), (end, _) in pairwise([*separators, (len(members), False)]):
        if not follows_comment or any(is_condition(member.name) for member in members[index:end]):
            starts.append(index)
    return [Table(members[start:end]) for start, end in pairwise([*starts, len(members)])]
