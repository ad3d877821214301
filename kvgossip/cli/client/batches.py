"""Operations that a command makes itself, and sends to a node as a batch."""

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kvgossip.cli.client.client import Client
from kvgossip.cli.client.reply import exit_code_of
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.cli.terminal.names import escape_fully
from kvgossip.cli.terminal.output import value_json
from kvgossip.client.http.request import describe_problem
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, collection_of, element_name, is_element, kind_of, name_of

BatchOperation = Mapping[str, object]

ESCAPED_BYTES = 6
"""What one byte may take in JSON, as in ``\\u0000``."""
TEXT_BYTES_MAX = 1_500_000
"""A node takes lines of 2 MiB. A value in base64 has at most 1.4 MB."""


def send_batch(client: Client, operations: Sequence[BatchOperation]) -> Iterator[dict[str, Any]]:
    """The answer to each operation, in order, as it comes. Raises ``CommandError``."""
    if not operations:
        return
    for line in client.post_stream("/v1/batch", map(encode_operation, operations)):
        yield json.loads(line)


def encode_operation(operation: BatchOperation, *, is_ascii: bool = False) -> bytes:
    """The line of a batch. With ``is_ascii``, its characters cannot steer a terminal."""
    return json.dumps(operation, ensure_ascii=is_ascii).encode() + b"\n"


def key_fields(key: Key) -> dict[str, object]:
    """The fields that name a key, or an element of a set or map."""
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
    """The name of a key for people, and behind a tab that of the element."""
    return "\t".join(escape_fully(str(name)) for field, name in key_fields(key).items() if field != "kind")


def value_fields(value: Value) -> dict[str, object]:
    """The fields of a put that give a value its body, type and expiry."""
    fields: dict[str, object] = {**_body_fields(value.body)}
    if value.content_type:
        fields["type"] = value.content_type
    if value.expires_ms:
        fields["expires_ms"] = value.expires_ms
    return fields


def _body_fields(body: bytes) -> dict[str, str]:
    """Text as it is, unless its escapes would make the line too long."""
    fields = value_json(body)
    if len(body) * ESCAPED_BYTES > TEXT_BYTES_MAX and len(encode_operation(fields)) > TEXT_BYTES_MAX:
        return {"value_base64": b64encode(body).decode()}
    return fields


def error_from_result(result: Mapping[str, Any]) -> CommandError:
    """Why an operation was refused."""
    return CommandError(describe_problem(result["problem"]), exit_code_of(result["status"]))
