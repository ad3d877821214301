"""Builds batch operations and sends them to ``/v1/batch``."""

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kvgossip.client.http.request import describe_problem
from kvgossip.formats.text import escape_fully, value_json
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, collection_of, element_name, is_element, kind_of, name_of
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.reply import exit_code_of

BatchOperation = Mapping[str, object]

ESCAPED_BYTES = 6
r"""The worst-case size of one byte in JSON, as in ``\u0000``."""
TEXT_BYTES_MAX = 1_500_000
"""A value whose JSON-escaped text is longer than this is sent as base64 instead.

A node accepts batch lines of up to 2 MiB, and a base64-encoded value needs at most 1.4 MB.
"""


def send_batch(client: Client, operations: Sequence[BatchOperation]) -> Iterator[dict[str, Any]]:
    """Yield the result of each operation in order, as it arrives. Raises ``CommandError``."""
    if not operations:
        return
    for line in client.post_stream("/v1/batch", map(encode_operation, operations)):
        yield json.loads(line)


def encode_operation(operation: BatchOperation, *, is_ascii: bool = False) -> bytes:
    """Encode one line of a batch. With ``is_ascii``, the line is safe to print on a terminal."""
    return json.dumps(operation, ensure_ascii=is_ascii).encode() + b"\n"


def key_fields(key: Key) -> dict[str, object]:
    kind = kind_of(key)
    if is_element(key):
        element_field, element = "member" if kind is Kind.SET else "field", element_name(key).decode()
        return {
            "kind": kind.name.lower(),
            "key": name_of(collection_of(key)).decode(),
            element_field: element,
        }
    return {"kind": kind.name.lower(), "key": name_of(key).decode()}


def display_name(key: Key) -> str:
    """Return the escaped key name, followed by a tab and the element name if there is one."""
    return "\t".join(escape_fully(str(name)) for field, name in key_fields(key).items() if field != "kind")


def value_fields(value: Value) -> dict[str, object]:
    """Return the JSON fields of a put for a value's body, content type and expiry."""
    fields: dict[str, object] = {**_body_fields(value.body)}
    if value.content_type:
        fields["type"] = value.content_type
    if value.expires_ms:
        fields["expires_ms"] = value.expires_ms
    return fields


def touch_operation(key: Key, expires_ms: int) -> BatchOperation:
    """Return the operation that sets the expiry time of a key, set or map. 0 removes its TTL."""
    expiry: BatchOperation = {"expires_ms": expires_ms} if expires_ms else {"ttl": "never"}
    return {"op": "touch", **key_fields(key), **expiry}


def _body_fields(body: bytes) -> dict[str, str]:
    """Encode a body as text if possible, but as base64 if escaping would make the line too long."""
    fields = value_json(body)
    if len(body) * ESCAPED_BYTES > TEXT_BYTES_MAX and len(encode_operation(fields)) > TEXT_BYTES_MAX:
        return {"value_base64": b64encode(body).decode()}
    return fields


def error_from_result(result: Mapping[str, Any]) -> CommandError:
    """Convert the result of a rejected operation into a ``CommandError``."""
    return CommandError(describe_problem(result["problem"]), exit_code_of(result["status"]))
