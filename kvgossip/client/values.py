"""Converts between Python values (strings, bytes and JSON types) and stored bytes with a content type."""

import json
from typing import Any, NoReturn

TEXT = "text/plain"
JSON = "application/json"
BYTES = "application/octet-stream"
FORM = "application/x-www-form-urlencoded"
"""The type that ``curl -d`` sends. A GET returns such text as ``text/plain``; listings keep this type."""
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
_BOOLEANS = {b"true": True, b"on": True, b"yes": True, b"false": False, b"off": False, b"no": False}


def encode(value: object) -> tuple[bytes, str]:
    """Return the body and content type. Raises ``TypeError`` or ``ValueError`` if JSON encoding fails."""
    if isinstance(value, str):
        return value.encode(), TEXT
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value), BYTES
    return _ENCODER.encode(value).encode(), JSON


def decode(body: bytes, content_type: str) -> Any:
    """Decode a body by content type: JSON is parsed, text becomes ``str``, and the rest stays ``bytes``."""
    media_type, _, parameters = content_type.partition(";")
    media_type = media_type.strip().lower()
    try:
        if media_type == JSON or media_type.endswith("+json"):
            return json.loads(body)
        if media_type.startswith("text/"):
            return body.decode(_charset(parameters) if parameters else "utf-8")
        if media_type == FORM and 0 not in body:
            return body.decode()
    except ValueError, LookupError, RecursionError:  # the body does not match its content type
        pass
    return body


def parse_flag(body: bytes) -> Any:
    """Parse JSON, or true/false, on/off, yes/no in any case. Raises ``ValueError`` or ``RecursionError``."""
    word = body.strip().lower()
    return _BOOLEANS[word] if word in _BOOLEANS else json.loads(body, parse_constant=_reject_constant)


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def _charset(parameters: str) -> str:
    for parameter in parameters.split(";"):
        name, _, value = parameter.partition("=")
        if name.strip().lower() == "charset":
            return value.strip().strip('"')
    return "utf-8"
