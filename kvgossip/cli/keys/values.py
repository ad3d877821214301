"""The value that a command writes, from an argument, a file or stdin, and its content type."""

import sys
from argparse import ArgumentTypeError
from collections.abc import Mapping
from contextlib import suppress
from errno import ENAMETOOLONG, ENOENT
from pathlib import Path
from typing import NamedTuple
lazy from base64 import b64decode

from kvgossip.cli.flags.arguments import header_text
from kvgossip.client.http.request import ClientOperation
from kvgossip.client.nodes.node_url import redact_secrets
from kvgossip.terminal.exit_code import CommandError, ExitCode
lazy from kvgossip.config import VALUE_BYTES_MAX
lazy from kvgossip.formats.content_type import type_of_file
lazy from kvgossip.formats.own_output import sibling_encoding
lazy from kvgossip.formats.text import body_from_json
lazy from kvgossip.terminal.output import prompt_for_stdin

_JSON_BYTES_PER_BYTE = 8
"""An upper bound on the size of one value byte in JSON."""


class NoSuchFileError(CommandError):
    """The file does not exist. The user may have meant the argument as a literal value."""


class TypedValue(NamedTuple):
    body: bytes
    content_type: str | None
    expires_ms: int | None = None

    def to_put(self, kind: str, key: str) -> ClientOperation:
        return ClientOperation("put", kind, key, body=self.body, type=self.content_type or "")


def is_input_reference(text: str) -> bool:
    """True if other tools would read this argument from stdin (``-``), or from a file (``@name``)."""
    return text == "-" or (text.startswith("@") and Path(text[1:]).is_file())


def from_text(text: str) -> TypedValue:
    return TypedValue(text.encode("utf-8", "surrogateescape"), "text/plain; charset=utf-8")


def from_file(name: str) -> TypedValue:
    """The content of a file, or of stdin if ``name`` is ``-``. Raises ``CommandError``."""
    body = _read(name, VALUE_BYTES_MAX)
    return TypedValue(body, None if name == "-" else type_of_file(name, body))


def from_json(name: str) -> TypedValue:
    """The value that ``kvgossip get -o json`` printed, with its type and expiry. Raises ``CommandError``."""
    from json import loads

    try:
        document = loads(_read(name, VALUE_BYTES_MAX * _JSON_BYTES_PER_BYTE))
        if "member" in document:
            raise CommandError("a set member has no value; add it to a set with `kvgossip set-add`")
        siblings = document.get("values", document.get("siblings", [document]))
        if len(siblings) > 1:
            raise CommandError(
                f"the key has {len(siblings)} siblings; resolve them with `get --mv --resolve`",
                ExitCode.CONFLICT,
            )
        (value,) = siblings
        expires_ms = int(value["expires_ms"]) if "expires_ms" in value else None
        return TypedValue(_body_of(value, document), header_text(value["type"]), expires_ms)
    except AttributeError, KeyError, TypeError, ValueError, ArgumentTypeError:
        raise CommandError(
            "--from-json expects the output of `kvgossip get KEY -o json`; to store other JSON, use"
            " --type application/json"
        ) from None


def _body_of(value: Mapping[str, str], document: Mapping[str, object]) -> bytes:
    """Decode ``value``, which is ``document`` or its only sibling. Raises ``KeyError`` or ``ValueError``."""
    is_http_sibling = document.keys() >= {"text", "dot"}
    if "value" in value and (is_http_sibling or sibling_encoding(document) == "base64"):
        return b64decode(value["value"], validate=True)
    # A binary sibling of a GET has the fields of a kv key without its name. Only get prints stamp first.
    if (
        document.keys() - {"expires_ms"} == {"value", "type", "dot", "stamp"}
        and next(iter(document)) != "stamp"
    ):
        with suppress(ValueError):
            b64decode(value["value"], validate=True)
            raise CommandError(
                "value may be text or Base64; remove dot for text, or else rename value to value_base64"
            )
    return body_from_json(value)


def _read(name: str, bytes_max: int) -> bytes:
    try:
        if name == "-":
            prompt_for_stdin("the value")
            body = sys.stdin.buffer.read(bytes_max + 1)
        else:
            with Path(name).open("rb") as file:
                body = file.read(bytes_max + 1)
    except OSError as error:
        kind = NoSuchFileError if error.errno in (ENOENT, ENAMETOOLONG) else CommandError
        raise kind(f"{redact_secrets(name)}: {error.strerror}") from None
    if len(body) > bytes_max:
        raise CommandError(f"{name} exceeds the size limit of {bytes_max:,} bytes")
    return body
