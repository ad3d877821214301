"""Hints for requests that lack a part of their path, or have a parameter in the wrong place."""

import re

IGNORED_PARAMETERS = frozenset({"raw", "stale"})
"""Accepted without effect, because reads always return the raw value from the local node."""

_READ_HINT = (
    "GET /v1/kv/KEY reads one key, GET /v1/kv?prefix=app/&values reads all keys that start with app/, and"
    " GET /v1/kv?keys lists the key names"
)
_WRITE_HINT = "PUT /v1/kv/KEY stores the request body as the value"
_DELETE_HINT = (
    "DELETE /v1/kv/KEY deletes one key, and DELETE /v1/kv?prefix=app/ deletes all keys that start with app/"
)
CONTEXT_HINT = "send the causal context in the Kv-Context header, which applies only to /v1/mv/KEY"

_LISTING_PARAMETERS = {
    "values": "values",
    **dict.fromkeys(("keys", "prefix", "limit", "start", "end", "cursor", "reverse"), "keys"),
    "separator": "keys&separator=/",
    "count": "count",
}
"""Parameters that imply a prefix query when sent with a key, mapped to the equivalent query."""
_UNVERSIONED_PATH = re.compile(r"/(kv|mv|set|map)(/[!-~]{1,200})?|/batch")


def hint_for_parameter(method: str, target: str, name: str) -> str | None:
    """Return a hint for the unsupported parameter ``name``, given the raw request path ``target``."""
    if target[:6] not in ("/v1/kv", "/v1/mv"):
        return None
    # The key moves from the path into a query string, where "&" and "+" must be escaped.
    base = target[:6]
    key = target[7:].replace("&", "%26").replace("+", "%2B")
    if name not in _LISTING_PARAMETERS or method == "PUT":
        return CONTEXT_HINT if name.lower() in ("context", "kv-context") else None
    if method == "DELETE":
        return f"DELETE {base}?prefix={key or 'app/'} deletes all keys with that prefix"
    return f"GET {base}?prefix={key or 'app/'}&{_LISTING_PARAMETERS[name]} queries all keys with that prefix"


def hint_for_path(path: str) -> str | None:
    return f"the path must start with /v1, as in /v1{path}" if _UNVERSIONED_PATH.fullmatch(path) else None


def hint_for_missing_key(method: str, base: str) -> str:
    if base not in ("/v1/kv", "/v1/mv"):
        return f"the key is missing after {base}/; use {method} {base}/KEY"
    hint = {"PUT": _WRITE_HINT, "DELETE": f"nothing was deleted; {_DELETE_HINT}"}.get(method, _READ_HINT)
    return f"the key is missing after {base}/; {hint.replace('/v1/kv', base)}"
