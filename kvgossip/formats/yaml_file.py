"""Reads YAML, as a Kubernetes manifest or as nested settings, within limits on depth and alias expansion.

The values are built from PyYAML's events, because its loaders have no limits: libyaml's overflows the C stack
on deep nesting, and a few hundred bytes of aliases can stand for gigabytes. A manifest keeps every scalar as
it is written.

In settings, an unquoted scalar is typed only if YAML 1.1 and 1.2 agree about it and no digit is lost. Thus
``8080``, ``0.5`` and ``true`` become JSON, whereas ``no``, ``1.10`` and ``0755`` remain text, with a notice.
"""

import re
from base64 import b64decode
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any

import yaml

from kvgossip.formats import limits
from kvgossip.formats.kubernetes import MANIFEST_KINDS, is_manifest, read_resources
from kvgossip.formats.parsed import ImportFormatError, ParsedFile, ReadOptions, notice
from kvgossip.formats.spring_profiles import flatten_documents
from kvgossip.formats.tree import AmbiguousText, JsonLiteral, Member, Table, Unsupported

_BOOLEANS = ("true", "True", "TRUE", "false", "False", "FALSE")
_INTEGER = re.compile(r"0|-?[1-9][0-9]*")
_DECIMAL = re.compile(r"-?(?:0|[1-9][0-9]*)\.(?:0|[0-9]*[1-9])")
_AMBIGUOUS = re.compile(
    r"""
    yes | no | on | off
    | [-+]? (?:
        \.inf | \.nan
        | 0[box][0-9a-f_]++
        | [0-9]++ (?: :[0-5]?[0-9] )++                                   # base 60, such as 22:22
        | (?: [0-9][0-9_]*+ \.? | \.[0-9] ) [0-9_]*+ (?: e[-+]?[0-9]++ )?
    )
    """,
    re.VERBOSE | re.IGNORECASE,
)
_NO_BREAK_SPACE_AS_SYNTAX = re.compile(r"(?:[\w.-]++:|-)?\xa0")
"""Matches a scalar that would be a mapping, a list item or indentation if its space were an ordinary one."""
_NO_BREAK_SPACE = Unsupported("to YAML, a no-break space is not a space: replace it with an ordinary one")
ALIASED_NODES_MAX = 200_000
ALIASED_CHARS_MAX = 32 << 20
"""The limit on the total expanded size of all aliases in a file."""

_STANDARD_TAG = "tag:yaml.org,2002:"
_TEXT_TAGS = {None, "!", f"{_STANDARD_TAG}str", f"{_STANDARD_TAG}timestamp"}
_TYPE_TAGS = {_STANDARD_TAG + name for name in ("int", "float", "bool")}
_COLLECTION_TAGS = {None, "!", *(_STANDARD_TAG + name for name in ("map", "seq", "omap", "pairs", "set"))}
_UNSUPPORTED_TAG = Unsupported("its value has a YAML tag: remove it, or quote a string that starts with !")
_QUOTED_TEXT = re.compile(r"""(?:, but (?:found|got)|(?<=character) ['"]|(?<=handle) ['"]|(?<=decode) ).*""")
"""Finds where an error of the pure Python parser repeats the input, which may be part of a value."""


class PlainScalar(str):
    """A scalar that may have a type: it is unquoted, or tagged as a number or boolean."""

    __slots__ = ()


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
    settings = list(map(_with_types, documents))
    documents.clear()
    if not all(isinstance(document, Table) for document in settings):
        raise ImportFormatError(
            "has a YAML document that is not a mapping of the form NAME: VALUE; use --input-format for"
            " another format, or kvgossip put KEY FILE to store the file as one value"
        )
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
    kubectl_fields = {key.fields.get("key"): key.fields for key in kubectl_keys}
    own_fields = (key.fields for key in manifest.keys if not key.problem)
    return [fields["key"] for fields in own_fields if fields != kubectl_fields.get(fields["key"])]


def _with_types(value: object) -> Any:
    match value:
        case Table():
            return Table([_typed_member(*member) for member in value.members])
        case list():
            return [_with_types(item) for item in value]
        case PlainScalar():
            return _typed_scalar(str(value))
    return value


def _typed_member(name: str, value: object, line: int) -> Member:
    has_no_break_space = name != name.strip("\xa0")
    return Member(name, _NO_BREAK_SPACE if has_no_break_space else _with_types(value), line)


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


def read_yaml(text: str, options: ReadOptions, *, like_kubectl: bool = False) -> list[object]:
    """Return the non-empty documents. Raises ``ImportFormatError``.

    With ``like_kubectl``, a ``<<`` overrides the keys before it, and ``Null`` and ``NULL`` are None.
    """
    limits.TAG_DIRECTIVES.check(text.count("%TAG"), options)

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
        advice = "; render a Helm chart with helm template first" if "{{" in text else ""
        if not advice and "\n\t" in text:
            advice = "; indent with spaces instead of tabs"
        problem = _QUOTED_TEXT.sub("", str(error.problem))
        raise ImportFormatError(f"is not valid YAML{location}: {problem}{advice}") from None
    except yaml.YAMLError, ValueError, OverflowError:
        raise ImportFormatError("is not valid YAML: it has a zero byte or an invalid escape") from None


class _LenientLoader(yaml.BaseLoader):
    """The pure Python parser. It accepts control characters, such as the color codes of a banner."""

    NON_PRINTABLE = re.compile("\0")  # type: ignore[misc]


class _Builder:
    """Builds values from events. An alias shares the value of its anchor, and counts as a copy of it."""

    def __init__(self, events: Iterator[yaml.Event], options: ReadOptions, *, like_kubectl: bool) -> None:
        self._options = options
        self._like_kubectl = like_kubectl
        self._events = events
        self._anchors: dict[str, object] = {}
        self._value_count = self._mapping_count = self._tag_char_count = 0
        self._aliased_node_count = self._aliased_char_count = 0

    def documents(self) -> Iterator[object]:
        starts = (event for event in self._events if isinstance(event, yaml.DocumentStartEvent))
        for count, _ in enumerate(starts, start=1):
            limits.TABLES.check(count, self._options)
            self._anchors.clear()
            if document := self._build(next(self._events), 0):
                yield document

    def _build(self, event: yaml.Event, depth: int) -> object:
        """Build the value that starts with ``event``."""
        limits.check_depth(depth)
        self._value_count += 1
        limits.VALUES.check(self._value_count, self._options)
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise ImportFormatError(
                    f"has an alias at line {_line(event)}, but no complete value with that anchor before it:"
                    " put a string that starts with * in quotes"
                )
            self._count_copy(self._anchors[event.anchor], depth)
            return self._anchors[event.anchor]
        if tag := getattr(event, "tag", None):  # a %TAG directive can expand it
            self._tag_char_count += len(tag)
            limits.EXPANDED.check(self._tag_char_count, self._options)
        value: object
        if isinstance(event, yaml.ScalarEvent):
            value = _scalar(event, like_kubectl=self._like_kubectl)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [self._build(item, depth + 1) for item in self._until_end()]
        else:
            value = self._mapping(depth + 1)
        if isinstance(event, yaml.CollectionStartEvent) and tag not in _COLLECTION_TAGS:
            value = _UNSUPPORTED_TAG
        if anchor := getattr(event, "anchor", None):
            self._anchors[anchor] = value
        return value

    def _until_end(self) -> Iterator[yaml.Event]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _mapping(self, depth: int) -> Table:
        """Build a mapping. Its own keys take precedence over those merged in with ``<<``."""
        self._mapping_count += 1
        limits.MAPPINGS.check(self._mapping_count, self._options)
        own: list[Member] = []
        merged: list[Member] = own if self._like_kubectl else []
        for event in self._until_end():
            self._value_count -= 1  # a name is not a value
            limits.KEYS.check(len(own), self._options)
            key, value, line = self._build(event, depth), self._build(next(self._events), depth), _line(event)
            if isinstance(event, yaml.ScalarEvent) and event.value == "<<" and _is_plain(event):
                merged += _members_to_merge(value, line)
            elif isinstance(key, str):
                own.append(Member(str(key), value, line))
            elif isinstance(event, yaml.ScalarEvent):
                own.append(Member(event.value, value, line))
            else:  # such as {{ .Values.x }}, which is harmless in a part that is not imported
                problem = "its name is not a string; if it is a {{ template }}, render or quote it"
                own.append(Member(f"at line {line}", Unsupported(problem), line))
        winners = {member.name: member for member in own}
        if self._like_kubectl:
            return Table(list(winners.values()))
        own_count = len(winners)
        for member in merged:
            winners.setdefault(member.name, member)
        return Table(own + list(winners.values())[own_count:])

    def _count_copy(self, value: object, depth: int) -> None:
        limits.check_depth(depth)
        self._aliased_node_count += 1
        self._aliased_char_count += len(value) if isinstance(value, str | bytes) else 0
        if self._aliased_node_count > ALIASED_NODES_MAX or self._aliased_char_count > ALIASED_CHARS_MAX:
            raise ImportFormatError(
                f"has YAML aliases that expand to more than {ALIASED_NODES_MAX:,} values or"
                f" {ALIASED_CHARS_MAX:,} characters: import it in parts"
            )
        if isinstance(value, Table):
            value = [part for member in value.members for part in (member.name, member.value)]
        for item in value if isinstance(value, list) else ():
            self._count_copy(item, depth + 1)


def _members_to_merge(value: object, line: int) -> Iterable[Member]:
    """Return what one ``<<`` adds. In a list of mappings, the earlier ones take precedence."""
    members: dict[str, Member] = {}
    for source in value if isinstance(value, list) else [value]:
        if not isinstance(source, Table):
            raise ImportFormatError(f"is not valid YAML at line {line}: << needs a mapping")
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


def _line(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 1
