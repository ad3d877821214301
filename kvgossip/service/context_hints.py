"""Recognizes the usual mistakes in copying a causal context, from its text alone.

No valid context matches any of them, so a client can check one before it sends it.
"""

import re

_CONTEXT = r"A[Q-Za-v][\w-]{21,}"
"""Base64url of the format byte 1 or 2 and at least a MAC, without padding."""
_MISTAKES = (
    (
        r"|null|None|undefined",
        "the context is empty or null; check the variable that holds it, or read the key again",
    ),
    (r".*\r", "the context ends with a carriage return; remove it, for example with tr -d '\\r'"),
    (r"(?s).*[\r\n].*", "the context contains a line break; send only the context itself"),
    (r"%header\{.*", "curl has not expanded %header, which needs curl 7.84; copy the context from curl -i"),
    (r"\$.*", "the context is a shell variable that was not expanded; use double quotes around it"),
    (
        r'(W/)?"?[0-9a-f]{32}([-.][\w.-]+)?"?',
        "this is an ETag, not a context; use the value of Kv-Context, which kvgossip get --mv also prints",
    ),
    (r"[\"'].*", "the context is quoted; remove the quotes, for example with jq -r"),
    (r"(?i)(< )?(kv-)?context:.*", "the context starts with its label; send only the text after the colon"),
)


def explain_context(text: str) -> str | None:
    """Return the cause and the remedy if ``text`` shows one of the mistakes."""
    text = text.strip(" \t")
    if len(text) % 4 and re.fullmatch(_CONTEXT, text):
        return "the context is cut off; send all of it, including any = at its end"
    return next((hint for pattern, hint in _MISTAKES if re.fullmatch(pattern, text)), None)


def resembles_context(etag: str) -> bool:
    """Return whether a supposed ETag, with or without quotes, has the form of a context."""
    return re.fullmatch(f'"?{_CONTEXT}=*"?', etag) is not None
