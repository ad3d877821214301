"""Reads YAML, as a Kubernetes manifest or as nested settings, within limits on depth and alias expansion.

As with PyYAML's ``BaseLoader``, a scalar is first kept as it is written: ``8080``, ``1.10`` and ``yes`` are
strings, and no tag constructs an object. The values are built here from the parser's events, because the
loaders have no limits: libyaml's overflows the C stack on deep nesting, and a few hundred bytes of aliases
can stand for gigabytes ("billion laughs").

In settings, an unquoted scalar is typed only if YAML 1.1 and 1.2 agree about it and no digit is lost. Thus
``8080``, ``0.5`` and ``true`` become JSON, whereas ``no``, ``1.10`` and ``0755`` remain text, with a notice.

Sources: YAML 1.1, with its types ``merge`` and ``binary``, which kubectl supports too.
"""

import re
from base64 import b64decode
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import NamedTuple

import yaml

from kvgossip.formats.kubernetes import MANIFEST_KINDS, is_manifest, read_resources
from kvgossip.formats.parsed import (
    EXPANDED_LIMIT,
    KEY_LIMIT,
    MAPPING_LIMIT,
    TABLE_LIMIT,
    VALUE_LIMIT,
    ImportFormatError,
    Limit,
    ParsedFile,
    ReadOptions,
    Unsupported,
    notice,
    syntax_advice,
)
from kvgossip.formats.spring_profiles import flatten_documents
from kvgossip.formats.tree import DEPTH_MAX, AmbiguousText, JsonLiteral, Member, Table

_BOOLEANS = ("true", "True", "TRUE", "false", "False", "FALSE")
_INTEGER = re.compile(r"0|-?[1-9][0-9]*")
_DECIMAL = re.compile(r"-?(?:0|[1-9][0-9]*)\.(?:0|[0-9]*[1-9])")
_AMBIGUOUS = re.compile(
    r"""
    yes | no | on | off
    | [-+]? (?:
        \.inf | \.nan
        | 0[box][0-9a-f_]++
        | [0-9]++ (?> :[0-5]?[0-9] )++                                   # base 60, such as 22:22
        | (?: [0-9][0-9_]*+ \.? | \.[0-9] ) [0-9_]*+ (?: e[-+]?[0-9]++ )?
    )
    """,
    re.VERBOSE | re.IGNORECASE,
)
_NO_BREAK_SPACE_AS_SYNTAX = re.compile(r"(?:[\w.-]++:|-)?\xa0")
"""Matches a scalar that would be a mapping, a list item or indentation if its space were an ordinary one."""
_NO_BREAK_SPACE = Unsupported(
    "YAML does not treat a no-break space as a space: replace it with an ordinary one"
)


def read_yaml_config(text: str, options: ReadOptions) -> ParsedFile:
    """Turn a manifest or nested settings into keys. Raises ``ImportFormatError``."""
    documents = read_yaml(text, options)
    if any(_is_yaml_manifest(document, options) for document in documents):
        manifest = read_resources(documents, options)
        differing = _keys_that_kubectl_reads_differently(text, manifest, options)
        message = "kubectl reads another value, because of a << merge, an unquoted NULL or no final newline"
        return manifest._replace(notices=[*manifest.notices, *notice(message, differing)])
    if not text.endswith("\n"):  # a final block scalar must not depend on how an editor ends the file
        documents.clear()
        documents = read_yaml(text + "\n", options)
    settings = [_settings(document) for document in documents]
    documents.clear()
    return flatten_documents("YAML", settings, options)


def _is_yaml_manifest(document: object, options: ReadOptions) -> bool:
    """Without ``--input-format``, a manifest in YAML may omit its ``apiVersion``."""
    has_manifest_kind = isinstance(document, Table) and document.get("kind") in MANIFEST_KINDS
    return is_manifest(document, options) or (has_manifest_kind and options.explicit_format is None)


def _keys_that_kubectl_reads_differently(text: str, manifest: ParsedFile, options: ReadOptions) -> list[str]:
    if text.endswith("\n") and not re.search("<<|Null|NULL", text):
        return []
    try:
        documents = read_yaml(text.removesuffix("\n") + "\n", options, like_kubectl=True)
        kubectl_keys = read_resources(documents, options._replace(last_wins=True)).keys
    except ImportFormatError:  # such as a resource named NULL, of which kubectl reads no key at all
        kubectl_keys = []
    kubectl_fields = {key.location: key.fields for key in kubectl_keys}
    valid_keys = (key for key in manifest.keys if not key.problem)
    return [key.fields["key"] for key in valid_keys if key.fields != kubectl_fields.get(key.location)]


def _settings(document: object) -> Table:
    settings = _with_types(document)
    if isinstance(settings, Unsupported):
        raise ImportFormatError(f"cannot be read as YAML: {settings.problem}")
    if not isinstance(settings, Table):
        raise ImportFormatError(
            "has a YAML document that is not a mapping of the form NAME: VALUE; use --input-format for"
            " another format, or kvgossip put KEY FILE to store the file as one value"
        )
    return settings


def _with_types(value: object) -> object:
    match value:
        case Table():
            return Table([_typed_member(member) for member in value.members])
        case list():
            return [_with_types(item) for item in value]
        case PlainScalar():
            return _typed_scalar(str(value))
    return value


def _typed_member(member: Member) -> Member:
    has_no_break_space = member.name != member.name.strip("\xa0")
    return member._replace(value=_NO_BREAK_SPACE if has_no_break_space else _with_types(member.value))


def _typed_scalar(text: str) -> object:
    if text in ("", "Null", "NULL"):
        return None
    if text in _BOOLEANS:
        return JsonLiteral(text.lower())
    is_exact_float = _DECIMAL.fullmatch(text) and Decimal(repr(float(text))) == Decimal(text)
    if is_exact_float or _INTEGER.fullmatch(text):
        return JsonLiteral(text)
    if _NO_BREAK_SPACE_AS_SYNTAX.match(text):
        return _NO_BREAK_SPACE
    return AmbiguousText(text) if _AMBIGUOUS.fullmatch(text) else text


# -- building documents from the parser's events


ALIASED_NODES_MAX = 200_000
ALIASED_CHARS_MAX = 32 << 20
"""The limit on the total expanded size of all aliases in a file."""

_STANDARD_TAG = "tag:yaml.org,2002:"
_TEXT_TAGS = {None, "!", f"{_STANDARD_TAG}str", f"{_STANDARD_TAG}timestamp"}
_TYPE_TAGS = {_STANDARD_TAG + name for name in ("int", "float", "bool")}
_COLLECTION_TAGS = {None, "!", *(_STANDARD_TAG + name for name in ("map", "seq", "omap", "pairs", "set"))}
_UNSUPPORTED_TAG = Unsupported(
    "its value has a YAML tag: put a string that starts with ! in quotes, or replace the tag with its result"
)
_TAG_DIRECTIVE_LIMIT = Limit(10_000, "%TAG directives")
"""libyaml compares each directive with all earlier ones."""
_QUOTED_TEXT = re.compile(r"""(?:, but (?:found|got)|(?<=character) ['"]|(?<=handle) ['"]|(?<=decode) ).*""")
"""Finds where an error of the pure Python parser repeats the input, which may be part of a value."""


class PlainScalar(str):
    """A scalar that may have a type: it is unquoted, or tagged as a number or boolean."""

    __slots__ = ()


def read_yaml(text: str, options: ReadOptions, *, like_kubectl: bool = False) -> list[object]:
    """Return the non-empty documents. Raises ``ImportFormatError``.

    With ``like_kubectl``, a ``<<`` overrides the keys before it, and ``Null`` and ``NULL`` are None.
    """
    _TAG_DIRECTIVE_LIMIT.check(text.count("%TAG"), options)

    def read_with(loader: type[yaml.BaseLoader]) -> list[object]:
        return list(_Builder(yaml.parse(text, loader), options, like_kubectl=like_kubectl).documents())

    try:
        try:
            return read_with(getattr(yaml, "CBaseLoader", _LenientLoader))
        except yaml.YAMLError as error:
            # libyaml is ten times as fast, but rejects a block scalar that begins with a tab.
            if not (isinstance(error, yaml.reader.ReaderError) or "found a tab" in str(error)):
                raise
        return read_with(_LenientLoader)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        location = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        advice = syntax_advice(text, mark.line + 1) if mark else ""
        if not advice and "{{" in text:
            advice = "; render a Helm chart with helm template first"
        if not advice and "\n\t" in text:
            advice = "; indent with spaces instead of tabs"
        problem = _QUOTED_TEXT.sub("", str(error.problem))
        raise ImportFormatError(f"is not valid YAML{location}: {problem}{advice}") from None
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


class _Builder:
    """Builds values from events. An alias shares the value of its anchor, and counts as a copy of it."""

    def __init__(self, events: Iterator[yaml.Event], options: ReadOptions, *, like_kubectl: bool) -> None:
        self._options = options
        self._like_kubectl = like_kubectl
        self._events = events
        self._anchors: dict[str, _Anchored] = {}
        self._node_count = self._char_count = self._deepest = 0
        self._aliased_node_count = self._aliased_char_count = 0
        self._name_count = self._mapping_count = self._tag_char_count = 0

    def documents(self) -> Iterator[object]:
        starts = (event for event in self._events if isinstance(event, yaml.DocumentStartEvent))
        for count, _ in enumerate(starts, start=1):
            TABLE_LIMIT.check(count, self._options)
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
        VALUE_LIMIT.check(self._node_count - self._name_count, self._options)
        if tag := getattr(event, "tag", None):  # a %TAG directive can expand it
            self._tag_char_count += len(tag)
            EXPANDED_LIMIT.check(self._tag_char_count, self._options)
        self._deepest = _checked_depth(depth, event)
        value: object
        if isinstance(event, yaml.ScalarEvent):
            self._char_count += len(event.value)
            value = _scalar(event, like_kubectl=self._like_kubectl)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [self._build(item, depth + 1) for item in self._until_end()]
        else:
            value = self._mapping(depth + 1)
        if isinstance(event, yaml.CollectionStartEvent) and event.tag not in _COLLECTION_TAGS:
            value = _UNSUPPORTED_TAG
        if isinstance(event, yaml.NodeEvent) and event.anchor is not None:
            self._anchors[event.anchor] = _Anchored(
                value, self._node_count - node_count, self._char_count - char_count, self._deepest - depth
            )
        self._deepest = max(deepest, self._deepest)
        return value

    def _until_end(self) -> Iterator[yaml.Event]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _mapping(self, depth: int) -> Table:
        """Build a mapping. Its own keys take precedence over those merged in with ``<<``."""
        self._mapping_count += 1
        MAPPING_LIMIT.check(self._mapping_count, self._options)
        own: list[Member] = []
        merged: dict[str, Member] = {}
        for event in self._until_end():
            self._name_count += 1
            KEY_LIMIT.check(len(own), self._options)
            key, value = self._build(event, depth), self._build(next(self._events), depth)
            line = _line_number(event)
            if isinstance(event, yaml.ScalarEvent) and event.value == "<<" and _is_plain(event):
                for member in _members_to_merge(value, event):
                    if self._like_kubectl:
                        own.append(member)
                    else:
                        merged.setdefault(member.name, member)
            elif isinstance(key, str):
                own.append(Member(str(key), value, line))
            elif isinstance(event, yaml.ScalarEvent):
                own.append(Member(event.value, value, line))
            else:  # such as {{ .Values.x }}, which is harmless in a part that is not imported
                problem = "its name is not a string; if it is a {{ template }}, render or quote it"
                own.append(Member(f"at line {line}", Unsupported(problem), line))
        last_members = {member.name: member for member in own}
        if self._like_kubectl:
            return Table(list(last_members.values()))
        return Table(own + [member for name, member in merged.items() if name not in last_members])

    def _resolve(self, event: yaml.AliasEvent, depth: int) -> object:
        """Return the value of an alias, and charge its expanded size against the limits."""
        anchored = self._anchors.get(str(event.anchor))
        if anchored is None:
            raise ImportFormatError(
                f"has an alias at {_line(event)}, but no complete value with that anchor"
                " before it: put a string that starts with * in quotes"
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


def _members_to_merge(value: object, event: yaml.Event) -> Iterable[Member]:
    """Return what one ``<<`` adds. In a list of mappings, the earlier ones take precedence."""
    members: dict[str, Member] = {}
    for source in value if isinstance(value, list) else [value]:
        if not isinstance(source, Table):
            raise ImportFormatError(f"is not valid YAML at {_line(event)}: << needs a mapping")
        members |= {member.name: member for member in source.members if member.name not in members}
    return members.values()


def _scalar(event: yaml.ScalarEvent, *, like_kubectl: bool) -> object:
    nulls = ("null", "~", "Null", "NULL") if like_kubectl else ("null", "~")
    if event.tag == f"{_STANDARD_TAG}null" or (event.value in nulls and _is_plain(event)):
        return None
    if _is_plain(event) or event.tag in _TYPE_TAGS:
        return PlainScalar(event.value)
    if event.tag in _TEXT_TAGS:
        return event.value
    if event.tag != f"{_STANDARD_TAG}binary":
        return _UNSUPPORTED_TAG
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
    return f"line {_line_number(event)}"


def _line_number(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 1
