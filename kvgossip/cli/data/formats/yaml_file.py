"""YAML documents as dicts, lists and strings, parsed by PyYAML, within limits on depth and alias expansion.

As with PyYAML's ``BaseLoader``, a scalar stays as it is written: ``8080``, ``1.10`` and ``yes`` are strings,
and no tag constructs an object. The values are built here from the parser's events, because the loaders have
no limits: libyaml's overflows the C stack on deep nesting, and a few hundred bytes of aliases can stand for
gigabytes ("billion laughs").

Sources: YAML 1.1, with its types ``merge`` and ``binary``, which kubectl supports too.
"""

import re
from base64 import b64decode
from collections.abc import Iterator
from typing import NamedTuple

import yaml

from kvgossip.cli.data.formats.parsed import Fields, ImportFormatError, Unsupported

DEPTH_MAX = 200
ALIASED_NODES_MAX = 200_000
ALIASED_CHARS_MAX = 32 << 20
"""The limit on the total expanded size of all aliases in a file."""

_STANDARD_TAG = "tag:yaml.org,2002:"
_LITERAL_TAGS = {None, "!", *(_STANDARD_TAG + name for name in ("str", "int", "float", "bool", "timestamp"))}


def read_yaml(text: str) -> list[object]:
    """Return the non-empty documents. Raises ``ImportFormatError``."""
    try:
        try:
            return _read(text, getattr(yaml, "CBaseLoader", _LenientLoader))
        except yaml.YAMLError as error:
            # libyaml is ten times as fast, but rejects a block scalar that begins with a tab.
            if not (isinstance(error, yaml.reader.ReaderError) or "found a tab" in str(error)):
                raise
        return _read(text, _LenientLoader)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        location = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        advice = "; render a Helm chart with helm template first" if "{{" in text else ""
        raise ImportFormatError(f"is not valid YAML{location}: {error.problem}{advice}") from None
    except (yaml.YAMLError, ValueError, OverflowError):
        raise ImportFormatError("is not valid YAML: it has a zero byte or an invalid escape") from None


class _LenientLoader(yaml.BaseLoader):
    """The pure Python parser. It accepts control characters, such as the color codes of a banner."""

    NON_PRINTABLE = re.compile("\0")  # type: ignore[misc]


class _Anchored(NamedTuple):
    """A value with an anchor, and its size with all aliases expanded."""

    value: object
    node_count: int
    char_count: int
    height: int
    """The number of nesting levels below the value. An alias adds them to the depth at which it appears."""


def _read(text: str, loader: type[yaml.BaseLoader]) -> list[object]:
    return list(_Builder(yaml.parse(text, loader)).documents())


class _Builder:
    """Builds values from events. An alias shares the value of its anchor, and counts as a copy of it."""

    def __init__(self, events: Iterator[yaml.Event]) -> None:
        self._events = events
        self._anchors: dict[str, _Anchored] = {}
        self._node_count = self._char_count = self._deepest = 0
        self._aliased_node_count = self._aliased_char_count = 0

    def documents(self) -> Iterator[object]:
        for event in self._events:
            if isinstance(event, yaml.DocumentStartEvent):
                self._anchors.clear()
                if document := self._build(next(self._events), 0):
                    yield document

    def _build(self, event: yaml.Event, depth: int) -> object:
        """Build the value that starts with ``event``.

        The counts of YAML nodes and characters are running totals, so their growth during this call is the
        expanded size of the value. ``_deepest`` is reset here to measure the value's height in the same way.
        """
        if isinstance(event, yaml.AliasEvent):
            return self._resolve(event, depth)
        node_count, char_count, deepest = self._node_count, self._char_count, self._deepest
        self._node_count += 1
        self._deepest = _checked_depth(depth, event)
        value: object
        if isinstance(event, yaml.ScalarEvent):
            self._char_count += len(event.value)
            value = _scalar(event)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [self._build(item, depth + 1) for item in self._until_end()]
        else:
            value = self._mapping(depth + 1)
        if isinstance(event, yaml.NodeEvent) and event.anchor is not None:
            self._anchors[event.anchor] = _Anchored(
                value, self._node_count - node_count, self._char_count - char_count, self._deepest - depth
            )
        self._deepest = max(deepest, self._deepest)
        return value

    def _until_end(self) -> Iterator[yaml.Event]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _mapping(self, depth: int) -> Fields:
        """Build a mapping. Its own keys take precedence over those merged in with ``<<``."""
        pairs: list[tuple[str, object]] = []
        merged: list[Fields] = []
        for event in self._until_end():
            key, value = self._build(event, depth), self._build(next(self._events), depth)
            if isinstance(event, yaml.ScalarEvent) and event.value == "<<" and _is_plain(event):
                for source in value if isinstance(value, list) else [value]:
                    if not isinstance(source, Fields):
                        raise ImportFormatError(f"is not valid YAML at {_line(event)}: << needs a mapping")
                    merged.append(source)
            elif isinstance(key, str):
                pairs.append((key, value))
            elif isinstance(event, yaml.ScalarEvent):
                pairs.append((event.value, value))
            else:  # such as {{ .Values.x }}, which is harmless in a part that is not imported
                pairs.append((f"at {_line(event)}", Unsupported("its name is not a string")))
        fields = Fields(pairs)
        for source in merged:
            for name, value in source.items():
                fields.setdefault(name, value)
        return fields

    def _resolve(self, event: yaml.AliasEvent, depth: int) -> object:
        """Return the value of an alias, and charge its expanded size against the limits."""
        anchored = self._anchors.get(str(event.anchor))
        if anchored is None:
            raise ImportFormatError(
                f"has the alias *{event.anchor} at {_line(event)}, but no complete value with that anchor"
                " before it: if it is a string, put it in quotes"
            )
        self._deepest = max(self._deepest, _checked_depth(depth + anchored.height, event))
        self._node_count += anchored.node_count
        self._char_count += anchored.char_count
        self._aliased_node_count += anchored.node_count
        self._aliased_char_count += anchored.char_count
        if self._aliased_node_count > ALIASED_NODES_MAX or self._aliased_char_count > ALIASED_CHARS_MAX:
            raise ImportFormatError(
                f"has YAML aliases that expand to more than {ALIASED_NODES_MAX:,} values or"
                f" {ALIASED_CHARS_MAX:,} characters by {_line(event)}: import it in parts"
            )
        return anchored.value


def _scalar(event: yaml.ScalarEvent) -> object:
    if event.tag == f"{_STANDARD_TAG}null" or (event.value in ("null", "~") and _is_plain(event)):
        return None
    if event.tag in _LITERAL_TAGS:
        return event.value
    if event.tag != f"{_STANDARD_TAG}binary":
        return Unsupported(f"its value has the YAML tag {event.tag}: replace it with the value itself")
    try:
        return b64decode("".join(event.value.split()), validate=True)
    except ValueError:
        return Unsupported("its value is not base64")


def _is_plain(event: yaml.ScalarEvent) -> bool:
    return event.tag is None and not event.style


def _checked_depth(depth: int, event: yaml.Event) -> int:
    if depth > DEPTH_MAX:
        raise ImportFormatError(
            f"is YAML that is nested more than {DEPTH_MAX} levels deep at {_line(event)}: remove that part"
        )
    return depth


def _line(event: yaml.Event) -> str:
    return f"line {event.start_mark.line + 1 if event.start_mark else 1}"
