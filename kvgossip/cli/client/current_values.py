"""What a node holds now for given keys: all their values."""

import json
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from kvgossip.cli.client.batches import named, perform, refusal_in
from kvgossip.cli.client.client import Client, key_target, raw
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.terminal.output import bytes_in
from kvgossip.client import listings
from kvgossip.client.http.urls import FLAG, prefix_target
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.ids import COLLECTIONS, Key, Kind, make_collection_key, make_element, make_key, name_of


class Present(NamedTuple):
    """The live values of a key; none if it was deleted, has expired, or never had one."""

    values: tuple[Value, ...]
    context: str | None
    """For an ``mv`` key: what has seen these values."""
    etag: str | None


def read_present(nodes: Nodes, keys: Sequence[Key]) -> Iterator[Present]:
    """What the node has for each key, in order. One answer is held at a time. Raises ``CommandError``."""
    answers = perform(Client(nodes), [{"op": "get", **named(key)} for key in keys])
    for key, answer in zip(keys, answers, strict=True):
        yield _read_answer(nodes, key, answer)


def read_range(
    nodes: Nodes, kind: Kind, prefix: str, *, is_partial: bool = False
) -> Iterator[tuple[Key, Present]]:
    """Every key that begins with ``prefix`` and has a value, in order. A page is held at a time.

    Of sets and maps these are the elements. ``is_partial`` accepts what an incomplete node has.
    Raises ``CommandError``.
    """
    options: dict[str, Any] = {"allow-partial": FLAG} if is_partial else {}
    if kind in COLLECTIONS:
        yield from _read_elements(Client(nodes), kind, prefix, options)
        return
    for item in Client(nodes).iterate(listings.items(kind.name.lower(), raw(prefix), values=FLAG, **options)):
        key = make_key(kind, item["key"].encode())
        if "problem" in item:  # too large for a page
            yield from zip([key], read_present(nodes, [key]), strict=True)
        else:
            values = tuple(_value_of(value, bytes_in(value)) for value in item.get("values", [item]))
            yield key, Present(values, item.get("context"), item["etag"])


def _read_elements(
    client: Client, kind: Kind, prefix: str, options: dict[str, Any]
) -> Iterator[tuple[Key, Present]]:
    word = kind.name.lower()
    if client.request("GET", prefix_target(word, raw(prefix), {"limit": 1})).problem == "unknown-path":
        return  # a node of an older release has none
    for line in client.follow(prefix_target(word, raw(prefix), options), {"Accept": "application/x-ndjson"}):
        item = json.loads(line)
        if "problem" in item:
            raise refusal_in(item)
        if "key" in item:  # else it is the session
            element = str(item.get("member", item.get("field")))
            key = make_element(make_collection_key(kind, item["key"].encode()), element.encode())
            yield key, Present((_value_of(item, b"" if kind is Kind.SET else bytes_in(item)),), None, None)


def _value_of(shown: Mapping[str, Any], body: bytes) -> Value:
    """A value with the type and expiry that an answer shows. Equal values are equal here."""
    content_type = shown.get("type", DEFAULT_CONTENT_TYPE)
    content_type = "" if content_type == DEFAULT_CONTENT_TYPE else content_type
    return Value(body, content_type, shown.get("expires_ms", 0))


def _read_answer(nodes: Nodes, key: Key, answer: Mapping[str, Any]) -> Present:
    status, context, etag = answer["status"], answer.get("context"), answer.get("etag")
    if status == 404:
        return Present((), context, None)
    if status == 413:  # too large for a line
        target, headers = key_target("mv", name_of(key)), {"Accept": "application/json"}
        reply = Client(nodes).request("GET", target, headers=headers).check(200, 300)
        siblings, context, etag = json.loads(reply.body), reply.context, reply.headers.get("ETag")
    elif status not in (200, 300):
        raise refusal_in(answer)
    elif "siblings" in answer:
        siblings = answer["siblings"]
    else:
        return Present((_value_of(answer, bytes_in(answer)),), None, etag)
    return Present(tuple(_value_of(one, b64decode(one["value"])) for one in siblings), context, etag)
