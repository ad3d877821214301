"""The type of a value that is answered as it is.

``curl -d`` calls everything that it sends a form, and that type is stored with the value. A browser would
save such a value to a file. So text that came as a form is answered as text. Answers in JSON have the type
that is stored: exports and comparisons need it.
"""

from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value

FORM = "application/x-www-form-urlencoded"
TEXT = "text/plain; charset=utf-8"


def shown_type(value: Value) -> str:
    """What ``Content-Type`` says of the value."""
    content_type = value.content_type
    if not content_type:
        return DEFAULT_CONTENT_TYPE
    return TEXT if content_type.startswith(FORM) and _is_text(value.body) else content_type


def _is_text(body: bytes) -> bool:
    try:
        return "\0" not in body.decode()
    except UnicodeDecodeError:
        return False
