"""ConfigMaps and Secrets of Kubernetes, from JSON or YAML.

A single one gives its keys as they are. Of several, and in a list, the keys of each begin with its name and a
slash. Resources of other kinds are skipped with a notice.

Source: the API reference of Kubernetes, ConfigMap v1, Secret v1.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from kvgossip.cli.data.formats.parsed import (
    REPEATED,
    Fields,
    Found,
    FoundKey,
    UnreadableError,
    Unsupported,
    found_base64,
    found_value,
    notice,
    place_of,
)
from kvgossip.config import KEY_BYTES_MAX

_DATA_FIELDS = {"ConfigMap": ("binaryData", "data"), "Secret": ("data", "stringData")}
"""For each kind, the field with values in base64 and the one with text."""
_OTHER_FIELDS = ("apiVersion", "immutable", "kind", "metadata", "type")


class ConflictOptions(NamedTuple):
    """What to do about resources that would give one key different values. By default that is an error."""

    qualify: bool = False
    """Name every key ``NAMESPACE/KIND/NAME/KEY``."""
    last_wins: bool = False


class _Resource(NamedTuple):
    kind: str
    fields: Fields
    number: int
    """Its position among the resources of the file, from 1."""

    def metadata(self, name: str) -> str:
        """Empty if it is missing, or too long to be part of a key."""
        metadata = self.fields.get("metadata")
        found = metadata.get(name) if isinstance(metadata, dict) else None
        text = str(found) if isinstance(found, str | int | float) else ""
        return text if len(text) <= KEY_BYTES_MAX else ""

    @property
    def qualified_name(self) -> str:
        return f"{self.metadata('namespace') or 'default'}/{self.kind.lower()}/{self.metadata('name')}"

    def __str__(self) -> str:
        name = "/".join(filter(None, (self.metadata("namespace"), self.metadata("name"))))
        return f"{self.kind[:100]} {name}".rstrip()


def is_resource(document: object) -> bool:
    return isinstance(document, dict) and isinstance(document.get("kind"), str) and "apiVersion" in document


def read_resources(documents: Sequence[object], options: ConflictOptions) -> Found:
    """The keys of all ConfigMaps and Secrets in the documents of one file. Raises ``UnreadableError``."""
    flat = [one for document in documents for one in _flatten(document, "")]
    resources = [_Resource(kind, fields, number) for number, (kind, fields) in enumerate(flat, start=1)]
    wanted = [resource for resource in resources if resource.kind in _DATA_FIELDS]
    skipped = [resource for resource in resources if resource.kind not in _DATA_FIELDS]
    if skipped and not wanted:
        raise UnreadableError(
            f"holds a Kubernetes {skipped[0].kind[:100]}: import reads ConfigMaps and Secrets, and the file"
            " has none"
        )
    is_single = len(wanted) == 1 and any(document is wanted[0].fields for document in documents)
    prefixes = [_prefix(resource, options, is_single=is_single) for resource in wanted]
    keys, overridden = _merge(wanted, prefixes, options)
    if options.qualify:
        what = "a Kubernetes manifest; its keys are prefixed with namespace, kind and name"
    elif is_single:
        what = f"a Kubernetes {wanted[0].kind}"
    else:
        what = (
            "a list of Kubernetes resources; its keys are prefixed with the name of their ConfigMap or Secret"
        )
    kinds = Counter(resource.kind[:100] for resource in skipped)
    counted = (kind if count == 1 else f"{kind} ({count:,})" for kind, count in kinds.items())
    notices = [
        *notice("skipped, because only ConfigMaps and Secrets are imported", counted),
        *notice("skipped, because they have no data", (str(one) for one in wanted if not any(_data(one)))),
        *notice("skipped fields that Kubernetes does not define for the kind", _unknown_fields(wanted)),
        *notice(REPEATED, [*overridden, *_repeated(wanted, prefixes)]),
        *_notices_of_shadowed(wanted, prefixes),
    ]
    return Found(what, keys, notices)


def _flatten(document: object, default_kind: str) -> Iterator[tuple[str, Fields]]:
    """The resource, or those in a list, each with its kind. Items of a ``SecretList`` may omit it."""
    kind = document.get("kind", default_kind) if isinstance(document, Fields) else None
    if not (isinstance(document, Fields) and isinstance(kind, str) and kind):
        raise UnreadableError("has a document or an item without a kind, which is not a Kubernetes resource")
    is_list = kind == "List" or (kind.endswith("List") and "items" in document)
    if document.repeated and (is_list or kind in _DATA_FIELDS or "kind" in document.repeated):
        raise UnreadableError(
            f"has a resource with the field {document.repeated[0][:100]} twice: merge the two, or separate"
            " the resources with a line ---"
        )
    if not is_list:
        yield kind, document
        return
    items = document.get("items") or []
    if not isinstance(items, list):
        raise UnreadableError(f"has a Kubernetes {kind[:100]} whose items are not a list")
    for item in items:
        yield from _flatten(item, kind.removesuffix("List"))


def _prefix(resource: _Resource, options: ConflictOptions, *, is_single: bool) -> str:
    if is_single and not options.qualify:
        return ""
    if not resource.metadata("name"):
        raise UnreadableError(
            f"lists a {resource.kind} without a name (resource {resource.number}): set its metadata.name"
        )
    return f"{resource.qualified_name if options.qualify else resource.metadata('name')}/"


def _merge(
    resources: Sequence[_Resource], prefixes: Sequence[str], options: ConflictOptions
) -> tuple[list[FoundKey], list[str]]:
    """Each key once, and the names of those whose value a later resource has replaced."""
    found: dict[str, tuple[FoundKey, _Resource]] = {}
    overridden: list[str] = []
    for resource, prefix in zip(resources, prefixes, strict=True):
        for name, key in _read_keys(resource, prefix):
            earlier, owner = found.get(name, (key, resource))
            if earlier.problem:
                key = earlier
            elif not key.problem and earlier.fields != key.fields:
                if not options.last_wins:
                    raise _conflict(key, owner, resource)
                overridden.append(name)
            found[name] = key, resource
    return [key for key, _ in found.values()], overridden


def _conflict(key: FoundKey, first: _Resource, second: _Resource) -> UnreadableError:
    remedy = "--last-wins takes the later value"
    if first.qualified_name != second.qualified_name:
        remedy = f"--qualify imports both, as NAMESPACE/KIND/NAME/KEY, and {remedy}"
    return UnreadableError(
        f"gives the {key.place} different values in {first} (resource {first.number}) and {second} (resource"
        f" {second.number}), so nothing was written: {remedy}"
    )


def _read_keys(resource: _Resource, prefix: str) -> Iterator[tuple[str, FoundKey]]:
    encoded, texts = _data(resource)
    for name, value in {**encoded, **texts}.items():  # Kubernetes lets stringData win, too
        yield prefix + name, _read_key(prefix + name, value, is_base64=name not in texts)


def _read_key(key: str, value: object, *, is_base64: bool) -> FoundKey:
    match value:
        case Unsupported(problem):
            return FoundKey(place_of(key), {}, problem)
        case str() if is_base64:
            return found_base64(key, "".join(value.split()))  # base64(1) wraps its output
        case bytes() | None if is_base64:
            return found_base64(key, value)
        case str() | bytes():
            return found_value(key, value)
    return FoundKey(place_of(key), {}, "its value is not a string; put it in quotes")


def _data(resource: _Resource) -> list[Fields]:
    """The entries in base64, and those with text."""
    found = []
    for name in _DATA_FIELDS[resource.kind]:
        entries = resource.fields.get(name) or Fields([])
        if not isinstance(entries, Fields):
            raise UnreadableError(f"has a {resource} whose {name} is not a mapping of names to values")
        found.append(entries)
    return found


def _unknown_fields(resources: Sequence[_Resource]) -> Iterator[str]:
    for resource in resources:
        known = (*_OTHER_FIELDS, *_DATA_FIELDS[resource.kind])
        yield from (f"{name[:100]} of {resource}" for name in resource.fields if name not in known)


def _repeated(resources: Sequence[_Resource], prefixes: Sequence[str]) -> Iterator[str]:
    for resource, prefix in zip(resources, prefixes, strict=True):
        encoded, texts = _data(resource)
        yield from (prefix + name for name in (*encoded.repeated, *texts.repeated))


def _notices_of_shadowed(resources: Sequence[_Resource], prefixes: Sequence[str]) -> Iterator[str]:
    """Name the keys that are in both data fields. The field with text wins, whichever comes first."""
    for kind, (encoded_field, text_field) in _DATA_FIELDS.items():
        names: list[str] = []
        for resource, prefix in zip(resources, prefixes, strict=True):
            if resource.kind == kind:
                encoded, texts = _data(resource)
                names += [prefix + name for name in encoded if name in texts]
        yield from notice(
            f"in both {text_field} and {encoded_field}, and the value in {text_field} is used", names
        )
