"""Reads the current values of keys from a node, including all siblings."""

import json
from base64 import b64decode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kvgossip.client import listings
from kvgossip.client.http.urls import FLAG, prefix_target
from kvgossip.client.values import FORM
from kvgossip.formats.text import body_from_json
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.ids import (
    COLLECTIONS,
    Key,
    Kind,
    make_collection_key,
    make_element_key,
    make_key,
    name_of,
)
from kvgossip.tools.remote.batches import error_from_result, key_fields, send_batch
from kvgossip.tools.remote.client import Client, key_target, raw
from kvgossip.tools.remote.nodes import Nodes
lazy from kvgossip.replica.reads.view import response_content_type


class CurrentValues(NamedTuple):
    """The live values of a key; none if it was deleted, has expired, or never had one."""

    values: tuple[Value, ...]
    context: str | None
    etag: str | None
    collection_expires_ms: int = 0
    """For a live element, when its set or map expires, or 0. ``values`` has only the element's own TTL."""


def read_current_values(nodes: Nodes, keys: Sequence[Key]) -> Iterator[CurrentValues]:
    """Yield the values of each key in order, buffering one at a time. Raises ``CommandError``."""
    results = send_batch(Client(nodes), [{"op": "get", **key_fields(key)} for key in keys])
    return parse_get_results(nodes, keys, results)


def parse_get_results(
    nodes: Nodes, keys: Sequence[Key], results: Iterable[Mapping[str, Any]]
) -> Iterator[CurrentValues]:
    """Yield the values in the results of a batch that got ``keys``. Raises ``CommandError``."""
    for key, result in zip(keys, results, strict=True):
        yield _separate_ttls(_parse_get_result(nodes, key, result), result)


def read_range(
    nodes: Nodes, kind: Kind, prefix: str, *, allow_partial: bool = False
) -> Iterator[tuple[Key, CurrentValues]]:
    """Yield every live key under ``prefix`` in order, buffering one page at a time.

    For sets and maps, it yields the elements. ``allow_partial`` accepts the data of an incomplete node.
    Raises ``CommandError``.
    """
    options: dict[str, Any] = {"allow-partial": FLAG} if allow_partial else {}
    if kind in COLLECTIONS:
        yield from _read_elements(nodes, kind, prefix, options)
        return
    for item in Client(nodes).iterate(listings.items(kind.name.lower(), raw(prefix), values=FLAG, **options)):
        key = make_key(kind, item["key"].encode())
        if "problem" in item:  # too large for a page
            yield from zip([key], read_current_values(nodes, [key]), strict=True)
        else:
            values = tuple(_value_of(value, body_from_json(value)) for value in item.get("values", [item]))
            yield key, CurrentValues(values, item.get("context"), item["etag"])


def as_served(value: Value) -> Value:
    """Give a value the type that ``get`` prints, which is plain text for one that ``curl -d`` has stored."""
    if not value.content_type.startswith(FORM):
        return value
    return value._replace(content_type=response_content_type(value))


def _read_elements(
    nodes: Nodes, kind: Kind, prefix: str, options: dict[str, Any]
) -> Iterator[tuple[Key, CurrentValues]]:
    client = Client(nodes)
    kind_name = kind.name.lower()
    for line in client.get_stream(
        prefix_target(kind_name, raw(prefix), options), {"Accept": "application/x-ndjson"}
    ):
        item = json.loads(line)
        if "problem" in item:
            raise error_from_result(item)
        if "key" in item:  # the other line carries the session token
            element = str(item.get("member", item.get("field")))
            key = make_element_key(make_collection_key(kind, item["key"].encode()), element.encode())
            value = _value_of(item, b"" if kind is Kind.SET else body_from_json(item))
            yield key, _separate_ttls(CurrentValues((value,), None, None), item)


def _separate_ttls(current: CurrentValues, line: Mapping[str, Any]) -> CurrentValues:
    """Split the expiry time that a read reports for an element into its own and its collection's.

    A read reports the earlier of the two. A copy that took this time as the element's own TTL would still
    expire then, even after the collection had been renewed.
    """
    if "expiries" not in line:  # not an element, or the collection has no TTL
        return current
    (value,) = current.values
    own_value = value._replace(expires_ms=line["expiries"]["element_ms"])
    return current._replace(values=(own_value,), collection_expires_ms=line["expiries"]["collection_ms"])


def _value_of(fields: Mapping[str, Any], body: bytes) -> Value:
    """Build a value from a response, normalizing its content type so that values are comparable."""
    content_type = fields.get("type", DEFAULT_CONTENT_TYPE)
    content_type = "" if content_type == DEFAULT_CONTENT_TYPE else content_type
    return Value(body, content_type, fields.get("expires_ms", 0))


def _parse_get_result(nodes: Nodes, key: Key, result: Mapping[str, Any]) -> CurrentValues:
    status, context, etag = result["status"], result.get("context"), result.get("etag")
    if status == 404:
        return CurrentValues((), context, None)
    if status == 413:  # too large for a batch line
        target, headers = key_target("mv", name_of(key)), {"Accept": "application/json"}
        reply = Client(nodes).request("GET", target, headers=headers).check(200, 300)
        siblings, context, etag = json.loads(reply.body), reply.context, reply.headers.get("ETag")
    elif status not in (200, 300):
        raise error_from_result(result)
    elif "siblings" in result:
        siblings = result["siblings"]
    else:
        return CurrentValues((_value_of(result, body_from_json(result)),), None, etag)
    return CurrentValues(
        tuple(_value_of(sibling, b64decode(sibling["value"])) for sibling in siblings), context, etag
    )
