"""Reads the current values of keys from a node, including all siblings."""

import json
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kvgossip.cli.client.batches import error_from_result, key_fields, send_batch
from kvgossip.cli.client.client import Client, key_target, raw
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.output import body_from_json
from kvgossip.client import listings
from kvgossip.client.http.urls import FLAG, prefix_target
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


class CurrentValues(NamedTuple):
    """The live values of a key; none if it was deleted, has expired, or never had one."""

    values: tuple[Value, ...]
    context: str | None
    """For an ``mv`` key, the causal context that covers these values."""
    etag: str | None


def read_current_values(nodes: Nodes, keys: Sequence[Key]) -> Iterator[CurrentValues]:
    """Yield the values of each key in order, buffering one at a time. Raises ``CommandError``."""
    results = send_batch(Client(nodes), [{"op": "get", **key_fields(key)} for key in keys])
    for key, result in zip(keys, results, strict=True):
        yield _parse_get_result(nodes, key, result)


def read_range(
    nodes: Nodes, kind: Kind, prefix: str, *, allow_partial: bool = False
) -> Iterator[tuple[Key, CurrentValues]]:
    """Yield every live key under ``prefix`` in order, buffering one page at a time.

    For sets and maps, it yields the elements. ``allow_partial`` accepts the data of a node that has not
    finished bootstrapping. Raises ``CommandError``.
    """
    options: dict[str, Any] = {"allow-partial": FLAG} if allow_partial else {}
    if kind in COLLECTIONS:
        yield from _read_elements(Client(nodes), kind, prefix, options)
        return
    for item in Client(nodes).iterate(listings.items(kind.name.lower(), raw(prefix), values=FLAG, **options)):
        key = make_key(kind, item["key"].encode())
        if "problem" in item:  # too large for a page
            yield from zip([key], read_current_values(nodes, [key]), strict=True)
        else:
            values = tuple(_value_of(value, body_from_json(value)) for value in item.get("values", [item]))
            yield key, CurrentValues(values, item.get("context"), item["etag"])


def _read_elements(
    client: Client, kind: Kind, prefix: str, options: dict[str, Any]
) -> Iterator[tuple[Key, CurrentValues]]:
    kind_name = kind.name.lower()
    if client.request("GET", prefix_target(kind_name, raw(prefix), {"limit": 1})).problem == "unknown-path":
        return  # older releases have no sets or maps
    for line in client.get_stream(
        prefix_target(kind_name, raw(prefix), options), {"Accept": "application/x-ndjson"}
    ):
        item = json.loads(line)
        if "problem" in item:
            raise error_from_result(item)
        if "key" in item:  # the other line carries the session token
            element = str(item.get("member", item.get("field")))
            key = make_element_key(make_collection_key(kind, item["key"].encode()), element.encode())
            yield (
                key,
                CurrentValues(
                    (_value_of(item, b"" if kind is Kind.SET else body_from_json(item)),), None, None
                ),
            )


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
