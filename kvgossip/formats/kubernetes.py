"""Extracts keys from Kubernetes ConfigMaps and Secrets, in JSON or YAML.

The keys of a single resource keep their names. With several resources or a list, each key is prefixed with
its resource's name and a slash. Other kinds of resources are skipped with a notice.

Source: the Kubernetes API reference, ConfigMap v1 and Secret v1.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats import limits
from kvgossip.formats.parsed import REPEATED, ImportFormatError, ParsedFile, ParsedKey, ReadOptions, notice
from kvgossip.formats.tree import JsonLiteral, Table, Unsupported

MANIFEST_KINDS = ("ConfigMap", "ConfigMapList", "List", "Secret", "SecretList")
_DATA_FIELDS = {"ConfigMap": ("binaryData", "data"), "Secret": ("data", "stringData")}
"""For each kind, the field with values in base64 and the one with text."""
_OTHER_FIELDS = ("apiVersion", "immutable", "kind", "metadata", "type")


class _Resource(NamedTuple):
    kind: str
    fields: Table
    number: int  # its position in the file, from 1

    def metadata(self, name: str) -> str:
        """Return a metadata field, or an empty string if it is missing or too long for a key."""
        metadata = self.fields.get("metadata")
        value = metadata.get(name) if isinstance(metadata, dict) else None
        return str(value) if isinstance(value, str) and len(value) <= KEY_BYTES_MAX else ""

    def entries(self, field: str) -> Table:
        if isinstance(entries := self.fields.get(field) or Table([]), Table):
            return entries
        raise ImportFormatError(f"has a {self} whose {field} is not a mapping of names to values")

    @property
    def qualified_name(self) -> str:
        return f"{self.metadata('namespace') or 'default'}/{self.kind.lower()}/{self.metadata('name')}"

    def __str__(self) -> str:
        name = "/".join(filter(None, (self.metadata("namespace"), self.metadata("name"))))
        return f"{self.kind} {name}".rstrip()


def is_resource(document: object) -> bool:
    return isinstance(document, dict) and isinstance(document.get("kind"), str) and "apiVersion" in document


def is_manifest(document: object, options: ReadOptions) -> bool:
    """With ``--input-format``, other kinds of resources, such as a ``KubeletConfiguration``, are settings."""
    can_hold_data = isinstance(document, dict) and document.get("kind") in MANIFEST_KINDS
    return is_resource(document) and (can_hold_data or options.explicit_format is None)


def read_resources(documents: Sequence[object], options: ReadOptions) -> ParsedFile:
    """Collect the keys of all ConfigMaps and Secrets in one file. Raises ``ImportFormatError``."""
    flat = [item for document in documents for item in _flatten(document, "")]
    resources = [_Resource(kind, fields, number) for number, (kind, fields) in enumerate(flat, start=1)]
    importable = [resource for resource in resources if resource.kind in _DATA_FIELDS]
    skipped = Counter(resource.kind[:100] for resource in resources if resource.kind not in _DATA_FIELDS)
    if skipped and not importable:
        raise ImportFormatError(
            f"holds a Kubernetes {next(iter(skipped))}: import reads ConfigMaps and Secrets, and the file"
            " has none. To read its fields as settings, use --input-format"
        )
    if options.qualify:
        format_name = "a Kubernetes manifest; its keys are prefixed with namespace, kind and name"
    else:
        format_name = "a list of Kubernetes resources; its keys are prefixed with the name of their resource"
    is_single = len(importable) == 1 and any(document is importable[0].fields for document in documents)
    if is_unprefixed := is_single and not options.qualify:
        format_name = f"a Kubernetes {importable[0].kind}"
    keys, notices = _merge(importable, options, is_unprefixed=is_unprefixed)
    kinds = (kind if count == 1 else f"{kind} ({count:,})" for kind, count in skipped.items())
    notices += notice("skipped, because only ConfigMaps and Secrets are imported", kinds)
    return ParsedFile(format_name, keys, notices)


def _flatten(document: object, default_kind: str) -> Iterator[tuple[str, Table]]:
    """Expand lists into resources, each with its kind. Items of a ``SecretList`` may omit it."""
    kind = document.get("kind", default_kind) if isinstance(document, Table) else None
    if not (isinstance(document, Table) and isinstance(kind, str) and kind):
        raise ImportFormatError("has a document or an item without a kind, unlike a Kubernetes resource")
    is_list = kind == "List" or (kind.endswith("List") and "items" in document)
    if document.repeated and (is_list or kind in _DATA_FIELDS or "kind" in document.repeated):
        raise ImportFormatError(
            f"has a resource with the field {document.repeated[0][:100]} twice: merge the two, or separate"
            " the resources with a line ---"
        )
    if not is_list:
        yield kind, document
        return
    items = document.get("items") or []
    if not isinstance(items, list):
        raise ImportFormatError(f"has a Kubernetes {kind[:100]} whose items are not a list")
    for item in items:
        yield from _flatten(item, kind.removesuffix("List"))


def _merge(
    resources: Sequence[_Resource], options: ReadOptions, *, is_unprefixed: bool
) -> tuple[list[ParsedKey], list[str]]:
    """Return the distinct keys, and the notices."""
    merged: dict[str, tuple[ParsedKey, _Resource]] = {}
    notices: dict[str, list[str]] = defaultdict(list)
    key_count = prefix_char_count = 0
    for resource in resources:
        prefix = "" if is_unprefixed else _prefix(resource, options)
        fields = _DATA_FIELDS[resource.kind]
        encoded, texts = map(resource.entries, fields)
        key_count += len(encoded) + len(texts)
        prefix_char_count += (len(encoded) + len(texts)) * len(prefix)
        limits.KEYS.check(key_count, options)
        limits.EXPANDED.check(prefix_char_count, options)
        if not (encoded or texts):
            notices["skipped, because they have no data"].append(str(resource))
        unknown = (f"{name} of {resource}" for name in resource.fields if name not in fields + _OTHER_FIELDS)
        notices["skipped fields that Kubernetes does not define for the kind"] += unknown
        notices[REPEATED] += (prefix + name for name in encoded.repeated + texts.repeated)
        shadowed = (prefix + name for name in encoded if name in texts)
        notices[f"also in {fields[0]}, but the value in {fields[1]} is used"] += shadowed
        for field, value in {**encoded, **texts}.items():  # Kubernetes lets stringData win, too
            key = _read_key(name := prefix + field, value, is_base64=field not in texts)
            earlier, owner = merged.get(name, (key, resource))
            if not (earlier.problem or key.problem) and earlier.fields != key.fields:
                if not options.last_wins:
                    raise _conflict(key, owner, resource)
                notices[REPEATED].append(name)
            merged[name] = earlier if earlier.problem else key, resource
    lines = [line for message, names in notices.items() for line in notice(message, names)]
    return [key for key, _ in merged.values()], lines


def _prefix(resource: _Resource, options: ReadOptions) -> str:
    if not resource.metadata("name"):
        raise ImportFormatError(f"has a {resource.kind} without a name (resource {resource.number}): add one")
    return f"{resource.qualified_name if options.qualify else resource.metadata('name')}/"


def _conflict(key: ParsedKey, first: _Resource, second: _Resource) -> ImportFormatError:
    remedy = "--last-wins takes the later value"
    if first.qualified_name != second.qualified_name:
        remedy = f"--qualify imports both, as NAMESPACE/KIND/NAME/KEY, and {remedy}"
    return ImportFormatError(
        f"gives the {key.location} different values in {first} (resource {first.number}) and {second}"
        f" (resource {second.number}), so nothing was written: {remedy}"
    )


def _read_key(key: str, value: object, *, is_base64: bool) -> ParsedKey:
    match value:
        case Unsupported(problem):
            return ParsedKey.invalid(key, problem)
        case JsonLiteral():
            pass
        case str() if is_base64:
            return ParsedKey.from_base64(key, "".join(value.split()))  # base64(1) wraps its output
        case bytes() | None if is_base64:
            return ParsedKey.from_base64(key, value)
        case str() | bytes():
            return ParsedKey.from_value(key, value)
    return ParsedKey.invalid(key, "its value is not a string; put it in quotes")
