"""Extracts keys from Kubernetes ConfigMaps and Secrets, in JSON or YAML.

The keys of a single resource keep their names. With several resources or a list, each key is prefixed with
its resource's name and a slash. Other kinds of resources are skipped with a notice.

Source: the Kubernetes API reference, ConfigMap v1 and Secret v1.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.formats.parsed import (
    EXPANDED_LIMIT,
    KEY_LIMIT,
    REPEATED,
    Fields,
    ImportFormatError,
    ParsedFile,
    ParsedKey,
    ReadOptions,
    Unsupported,
    key_from_base64,
    key_from_value,
    key_location,
    notice,
)

MANIFEST_KINDS = ("ConfigMap", "ConfigMapList", "List", "Secret", "SecretList")

_DATA_FIELDS = {"ConfigMap": ("binaryData", "data"), "Secret": ("data", "stringData")}
"""For each kind, the field with values in base64 and the one with text."""
_OTHER_FIELDS = ("apiVersion", "immutable", "kind", "metadata", "type")


class _Resource(NamedTuple):
    kind: str
    fields: Fields
    number: int
    """Its position among the resources of the file, from 1."""
    prefix: str = ""
    """What precedes the names of its keys."""

    def metadata(self, name: str) -> str:
        """Return a metadata field, or an empty string if it is missing or too long for a key."""
        metadata = self.fields.get("metadata")
        value = metadata.get(name) if isinstance(metadata, dict) else None
        text = str(value) if isinstance(value, str | int | float) else ""
        return text if len(text) <= KEY_BYTES_MAX else ""

    @property
    def qualified_name(self) -> str:
        return f"{self.metadata('namespace') or 'default'}/{self.kind.lower()}/{self.metadata('name')}"

    @property
    def key_count(self) -> int:
        return sum(map(len, _data(self)))

    def __str__(self) -> str:
        name = "/".join(filter(None, (self.metadata("namespace"), self.metadata("name"))))
        return f"{self.kind[:100]} {name}".rstrip()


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
    skipped = [resource for resource in resources if resource.kind not in _DATA_FIELDS]
    if skipped and not importable:
        raise ImportFormatError(
            f"holds a Kubernetes {skipped[0].kind[:100]}: import reads ConfigMaps and Secrets, and the file"
            " has none. To read its fields as settings, use --input-format"
        )
    is_single = len(importable) == 1 and any(document is importable[0].fields for document in documents)
    importable = [item._replace(prefix=_prefix(item, options, is_single=is_single)) for item in importable]
    KEY_LIMIT.check(sum(resource.key_count for resource in importable), options)
    EXPANDED_LIMIT.check(sum(resource.key_count * len(resource.prefix) for resource in importable), options)
    keys, overridden = _merge(importable, options)
    if options.qualify:
        format_name = "a Kubernetes manifest; its keys are prefixed with namespace, kind and name"
    elif is_single:
        format_name = f"a Kubernetes {importable[0].kind}"
    else:
        format_name = (
            "a list of Kubernetes resources; its keys are prefixed with the name of their ConfigMap or Secret"
        )
    kinds = Counter(resource.kind[:100] for resource in skipped)
    kind_counts = (kind if count == 1 else f"{kind} ({count:,})" for kind, count in kinds.items())
    notices = [
        *notice("skipped, because only ConfigMaps and Secrets are imported", kind_counts),
        *notice(
            "skipped, because they have no data", (str(item) for item in importable if not any(_data(item)))
        ),
        *notice("skipped fields that Kubernetes does not define for the kind", _unknown_fields(importable)),
        *notice(REPEATED, [*overridden, *_repeated(importable)]),
        *_shadowed_key_notices(importable),
    ]
    return ParsedFile(format_name, keys, notices)


def _flatten(document: object, default_kind: str) -> Iterator[tuple[str, Fields]]:
    """Expand lists into resources, each with its kind. Items of a ``SecretList`` may omit it."""
    kind = document.get("kind", default_kind) if isinstance(document, Fields) else None
    if not (isinstance(document, Fields) and isinstance(kind, str) and kind):
        raise ImportFormatError(
            "has a document or an item without a kind, which is not a Kubernetes resource"
        )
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


def _prefix(resource: _Resource, options: ReadOptions, *, is_single: bool) -> str:
    if is_single and not options.qualify:
        return ""
    if not resource.metadata("name"):
        raise ImportFormatError(
            f"lists a {resource.kind} without a name (resource {resource.number}): set its metadata.name"
        )
    return f"{resource.qualified_name if options.qualify else resource.metadata('name')}/"


def _merge(resources: Sequence[_Resource], options: ReadOptions) -> tuple[list[ParsedKey], list[str]]:
    """Return the distinct keys, and the names of those that a later resource overrode."""
    merged: dict[str, tuple[ParsedKey, _Resource]] = {}
    overridden: list[str] = []
    for resource in resources:
        encoded, texts = _data(resource)
        for field, value in {**encoded, **texts}.items():  # Kubernetes lets stringData win, too
            name = resource.prefix + field
            key = _read_key(name, value, is_base64=field not in texts)
            earlier, owner = merged.get(name, (key, resource))
            if earlier.problem:
                key = earlier
            elif not key.problem and earlier.fields != key.fields:
                if not options.last_wins:
                    raise _conflict(key, owner, resource)
                overridden.append(name)
            merged[name] = key, resource
    return [key for key, _ in merged.values()], overridden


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
            return ParsedKey(key_location(key), {}, problem)
        case str() if is_base64:
            return key_from_base64(key, "".join(value.split()))  # base64(1) wraps its output
        case bytes() | None if is_base64:
            return key_from_base64(key, value)
        case str() | bytes():
            return key_from_value(key, value)
    return ParsedKey(key_location(key), {}, "its value is not a string; put it in quotes")


def _data(resource: _Resource) -> list[Fields]:
    """Return the resource's base64 entries and its text entries."""
    sections = []
    for name in _DATA_FIELDS[resource.kind]:
        entries = resource.fields.get(name) or Fields([])
        if not isinstance(entries, Fields):
            raise ImportFormatError(f"has a {resource} whose {name} is not a mapping of names to values")
        sections.append(entries)
    return sections


def _unknown_fields(resources: Sequence[_Resource]) -> Iterator[str]:
    for resource in resources:
        known = (*_OTHER_FIELDS, *_DATA_FIELDS[resource.kind])
        label = str(resource)[:100]
        yield from (f"{name[:100]} of {label}" for name in resource.fields if name not in known)


def _repeated(resources: Sequence[_Resource]) -> Iterator[str]:
    """Yield the keys that a single data field defines more than once with different values."""
    for resource in resources:
        encoded, texts = _data(resource)
        yield from (resource.prefix + name for name in (*encoded.repeated, *texts.repeated))


def _shadowed_key_notices(resources: Sequence[_Resource]) -> Iterator[str]:
    """Name the keys that are in both data fields. The field with text wins, whichever comes first."""
    for kind, (encoded_field, text_field) in _DATA_FIELDS.items():
        names: list[str] = []
        for resource in resources:
            if resource.kind == kind:
                encoded, texts = _data(resource)
                names += [resource.prefix + name for name in encoded if name in texts]
        yield from notice(
            f"in both {text_field} and {encoded_field}, and the value in {text_field} is used", names
        )
