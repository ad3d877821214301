"""Flattens a parsed configuration file into keys, in the same way for every format.

Nesting becomes a path, such as ``primary/host``. A string is stored as text, and any other value as JSON.
A parser supplies a tree of ``Table``, ``list``, ``str``, ``JsonLiteral``, ``AmbiguousText``, ``bytes``, bool,
None and ``Unsupported``. Numbers are never converted to floats, so they keep their digits.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats import limits
from kvgossip.formats.content_type import UTF_8_TEXT
from kvgossip.formats.parsed import REPEATED, ImportFormatError, ParsedFile, ParsedKey, ReadOptions, notice

type _Shape = dict[str, "_Shape | None"]
"""The names in a table, each with the shape of its nested table, or None if it gave a key."""


class JsonLiteral(str):
    """A number or boolean in JSON syntax."""

    __slots__ = ()


class AmbiguousText(str):
    """Text that other parsers may read as a number or boolean, such as YAML's ``no``. It gets a notice."""

    __slots__ = ()


class Unsupported(NamedTuple):
    """A placeholder for a value that cannot be stored. It is an error only if it is imported."""

    problem: str


class Member(NamedTuple):
    name: str
    value: Any
    line: int = 0  # zero if the parser reports no positions


class Table(dict[str, Any]):
    """A mapping that also keeps every definition of a name, of which the last one wins."""

    __slots__ = ("members",)

    def __init__(self, members: Sequence[Member]) -> None:
        super().__init__([(member.name, member.value) for member in members])
        self.members = members

    @property
    def repeated(self) -> list[str]:
        """The names for which a later value replaced a different one."""
        return [name for name, value, _ in self.members if value is not self[name] and value != self[name]]


def flatten(
    format_name: str, documents: Sequence[Table], options: ReadOptions, notices: Sequence[str] = ()
) -> ParsedFile:
    """Return the keys of a file's documents. Raises ``ImportFormatError`` if two of them collide."""
    flattener = Flattener(options)
    shape: _Shape = {}
    for document in documents:
        if options.last_wins and len(documents) > 1:  # a value replaces an earlier table, and vice versa
            flattener.remove_replaced(document, "", shape)
        flattener.add_table(document, "")
    return flattener.result(format_name, notices)


def _has_keys_below(path: str, value: object) -> bool:
    """A path that is too long is reported once, instead of being copied for every key below it."""
    return isinstance(value, Table) and bool(value) and len(path) <= KEY_BYTES_MAX


class Flattener:
    """Collects the keys of one file. Its methods raise ``ImportFormatError``."""

    def __init__(self, options: ReadOptions) -> None:
        self.keys: dict[str, ParsedKey] = {}
        self._options = options
        self._lines: dict[str, int] = {}
        self._ambiguous: list[str] = []
        self._overridden: dict[str, None] = {}
        self._key_count = self._char_count = 0

    def result(self, format_name: str, notices: Sequence[str]) -> ParsedFile:
        texts = notice("stored as text, exactly as written, and not as a number or boolean", self._ambiguous)
        repeated = notice(REPEATED, self._overridden)
        return ParsedFile(format_name, self.keys.values(), [*notices, *texts, *repeated])

    def add_table(self, table: Table, prefix: str, depth: int = 1) -> None:
        limits.check_depth(depth, prefix)
        for name, value, line in self._distinct_members(table, prefix):
            path = prefix + name
            if _has_keys_below(path, value):
                self.add_table(value, f"{path}/", depth + 1)
            else:
                self._add_key(path, value, line, depth)

    def remove_replaced(self, table: Table, prefix: str, shape: _Shape) -> None:
        """Remove the keys that ``table`` replaces with another kind of value, and update ``shape``."""
        for name, value in table.items():
            path, earlier = prefix + name, shape.get(name)
            if _has_keys_below(path, value):
                if earlier is None:
                    if name in shape:
                        self._remove(path, None)
                    earlier = shape[name] = {}
                self.remove_replaced(value, f"{path}/", earlier)
            elif earlier is None:
                shape[name] = None
            elif not isinstance(value, Table):  # an empty table adds nothing to the earlier one
                self._remove(path, earlier)
                shape[name] = None

    def _remove(self, path: str, shape: _Shape | None) -> None:
        if shape is None:
            self.keys.pop(path, None)
            self._overridden[path[:200]] = None
        for name, nested in (shape or {}).items():
            self._remove(f"{path}/{name}", nested)

    def _distinct_members(self, table: Table, prefix: str) -> Iterable[Member]:
        if len(table) == len(table.members):
            return table.members
        members: dict[str, Member] = {}
        for member in table.members:
            _, old, line = members.get(member.name, member)
            if old != member.value or isinstance(old, JsonLiteral) != isinstance(member.value, JsonLiteral):
                self._handle_collision(prefix + member.name, line, member.line)
            members[member.name] = member
        return members.values()

    def _add_key(self, path: str, value: object, line: int, depth: int) -> None:
        location = (f"line {line}, " if line else "") + ParsedKey.location_of(path)
        key = self._build_key(path, value, location, depth)
        self._key_count += 1
        self._char_count += len(path) + len(key.fields.get("value", ""))
        limits.KEYS.check(self._key_count, self._options)
        limits.EXPANDED.check(self._char_count, self._options)
        if path in self.keys and self.keys[path].fields != key.fields:
            self._handle_collision(path, self._lines[path], line)
        self.keys[path] = key
        self._lines[path] = line

    def _handle_collision(self, path: str, first_line: int, second_line: int) -> None:
        if not self._options.last_wins:
            lines = f" at line {first_line} and line {second_line}" if first_line else ""
            raise ImportFormatError(
                f"gives the {ParsedKey.location_of(path)} different values{lines}, so nothing was written:"
                " remove one, or use --last-wins"
            )
        self._overridden[path[:200]] = None

    def _build_key(self, path: str, value: object, location: str, depth: int) -> ParsedKey:
        if isinstance(value, bytes):
            return ParsedKey.from_value(path, value, location)
        if isinstance(value, AmbiguousText):
            self._ambiguous.append(path)
        if isinstance(value, str) and not isinstance(value, JsonLiteral):
            return ParsedKey.from_value(path, value, location, UTF_8_TEXT)
        try:
            text = self._to_json(value, path, path, depth)
        except ValueError as error:
            return ParsedKey(location, {}, str(error))
        return ParsedKey.from_value(path, text, location, "application/json")

    def _to_json(self, value: object, key: str, path: str, depth: int) -> str:
        path = path[:KEY_BYTES_MAX]  # for errors: the key, followed by the position inside its value
        limits.check_depth(depth, path)
        match value:
            case JsonLiteral():
                return str(value)
            case list():
                items = [self._to_json(item, key, f"{path}/{n}", depth + 1) for n, item in enumerate(value)]
                return "[" + ",".join(items) + "]"
            case Table():
                pairs = [
                    f"{json.dumps(name, ensure_ascii=False)}:"
                    + self._to_json(item, key, f"{path}/{name}", depth + 1)
                    for name, item, _ in self._distinct_members(value, f"{path}/")
                ]
                return "{" + ",".join(pairs) + "}"
            case Unsupported(problem):
                raise ValueError(problem)
            case bytes():
                raise ValueError("a list is stored as JSON, which cannot hold !!binary data")
            case AmbiguousText():
                self._ambiguous.append(key)
        return json.dumps(value, ensure_ascii=False)
