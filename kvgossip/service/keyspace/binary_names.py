"""Escapes the binary fields and members of Redis clients, because stored element names must be UTF-8.

A name that is valid UTF-8 is stored as it is. Any other is stored as ``MARKER`` and its Base64 form, and so
is a name that would be mistaken for such a form. The mapping is therefore one-to-one.
"""

from base64 import b64decode, urlsafe_b64encode

MARKER = "\ufffdbase64:".encode()


def escape_name(name: bytes) -> bytes:
    """Return the element name under which a field or member is stored."""
    return MARKER + urlsafe_b64encode(name) if _needs_escaping(name) else name


def unescape_name(stored: bytes) -> bytes:
    """The inverse of ``escape_name``."""
    if not stored.startswith(MARKER):
        return stored
    try:
        name = b64decode(stored[len(MARKER) :], b"-_", ignorechars=b"")
    except ValueError:
        return stored
    return name if escape_name(name) == stored else stored


def _needs_escaping(name: bytes) -> bool:
    if name.isascii():
        return False
    try:
        name.decode()
    except UnicodeDecodeError:
        return True
    return unescape_name(name) != name
