"""Values as programs have them: text, bytes, and everything that JSON has."""

import json
from typing import Any

TEXT = "text/plain"
JSON = "application/json"
BYTES = "application/octet-stream"
FORM = "application/x-www-form-urlencoded"
"""The type that ``curl -d`` sends. A GET returns such text as ``text/plain``; listings keep this type."""
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def encode(value: object) -> tuple[bytes, str]:
    """The bytes of a value, and their type. Raises ``TypeError`` or ``ValueError`` for what JSON lacks."""
    if isinstance(value, str):
        return value.encode(), TEXT
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value), BYTES
    return _ENCODER.encode(value).encode(), JSON


def decode(body: bytes, content_type: str) -> Any:
    """JSON as what it stands for, text as ``str``, everything else as ``bytes``."""
    media_type, _, parameters = content_type.partition(";")
    media_type = media_type.strip().lower()
    try:
        if media_type == JSON or media_type.endswith("+json"):
            return json.loads(body)
        if media_type.startswith("text/"):
            return body.decode(_charset(parameters) if parameters else "utf-8")
        if media_type == FORM and 0 not in body:
            return body.decode()
    except (ValueError, LookupError, RecursionError):  # it is not what its type says
        pass
    return body


def _charset(parameters: str) -> str:
    for parameter in parameters.split(";"):
        name, _, value = parameter.partition("=")
        if name.strip().lower() == "charset":
            return value.strip().strip('"')
    return "utf-8"
