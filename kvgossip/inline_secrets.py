"""Recognizes a key, token or secret that was given in place of the name of its file.

Errors quote the name of a file that cannot be read, so such a value would reach the log. It is therefore
replaced by ``HIDDEN`` when the setting is parsed. This must precede the conversion to ``Path``, which drops
repeated and trailing slashes, and so shortens a secret.
"""

import os
import re

HIDDEN = "***"

_TOKEN = r"(?<![\w/-])kvg_[\w-]{43}(?![\w.-])"
_KNOWN_FORMAT = (
    r"-----BEGIN|PRIVATE KEY-----"  # PEM, even with escaped line breaks
    rf"|{_TOKEN}"
    r"|(?<![\w/-])[0-9a-fA-F]{40}@"  # an invitation
    r"|\w:/\S*\?\S"  # a URL with a query, such as a signed link
    r"|\S\s*\n\s*\S"  # several lines, such as a list of secrets or accounts
)
_BASE64 = r"[A-Za-z0-9+/=]{32,}"
_LINE_BREAK = r"\\[rn]|[\r\n]|(?<=[A-Za-z0-9+/=]{32}) +"
"""A line break, which may be escaped, or folded into a space by YAML or a shell."""


def is_inline_secret(name: object) -> bool:
    """Whether ``name`` is no existing file, and is a key, token or secret, or ``HIDDEN`` in place of one.

    Text counts as a secret if it has 32 or more Base64 characters and no others, unless it starts in an
    existing directory, or is a path with capital letters only at the start of its parts. The root directory
    does not count, because one secret in 64 starts with a slash.
    """
    if not isinstance(name, str | bytes | os.PathLike) or os.path.lexists(name):
        return False
    text = os.fsdecode(name).strip().strip("\"'")
    if os.path.basename(text) == HIDDEN or re.search(_KNOWN_FORMAT, text):
        return True
    first_directory = re.match(r"/*[^/]+/", text)
    if first_directory and (os.path.isdir(first_directory[0]) or not re.search("[^/][A-Z]", text)):
        return False
    return re.fullmatch(_BASE64, re.sub(_LINE_BREAK, "", text)) is not None


def hide_inline_secret[T](name: T) -> T | str:
    """Return ``HIDDEN`` for a key, token or secret, and any other name unchanged."""
    return HIDDEN if is_inline_secret(name) else name


def hide_tokens(message: str) -> str:
    """Replace each account token in ``message`` by ``HIDDEN``."""
    return re.sub(_TOKEN, HIDDEN, message)


def explain_inline_secret(setting: str) -> str:
    """Return the message for a ``setting`` whose value ``is_inline_secret``."""
    return (
        f"{setting} needs the name of a file, but its value names none and looks like a key, token or secret,"
        " so it is not shown; save the value in a file, and give that file's path"
    )
