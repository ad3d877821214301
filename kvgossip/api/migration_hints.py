"""What people bring along from Consul and etcd, and how the same is done here.

A parameter that asks for what happens anyway is accepted. Everything else is refused as any unknown parameter
or path is, and the answer shows our way.

Source: the HTTP APIs of Consul (KV store, transactions, sessions) and etcd (v2 keys, gRPC gateway of v3).
"""

import re

HARMLESS = frozenset({"raw", "stale"})
"""A value always comes as it is, and always from what this node holds."""

_READING = (
    "GET /v1/kv/KEY reads one key, GET /v1/kv?prefix=app/&values reads all keys that start with app/, and"
    " GET /v1/kv?keys lists the key names"
)
_WRITING = "PUT /v1/kv/KEY stores the request body as the value"
_DELETING = (
    "DELETE /v1/kv/KEY deletes one key, and DELETE /v1/kv?prefix=app/ deletes all keys that start with app/"
)
_CONDITION = (
    "for a conditional write, send the header If-None-Match: * to write only if the key has no value, or"
    " If-Match with an ETag to write only if the key is unchanged on this node"
)
_EXPIRY = "PUT /v1/kv/KEY?ttl=60 stores a value that expires after 60 seconds"
_WAITING = (
    "GET /v1/kv?watch&prefix=app/ streams the current values and then the changes; add wait=30 for long"
    " polling"
)
_LOCK = f"kvgossip has no locks or lock sessions; {_EXPIRY}"
_PLACE = "a cluster has a single namespace; send the request to a node of the cluster that you want"

_PARAMETERS = {
    **dict.fromkeys(("cas", "prevExist", "prevIndex", "prevValue"), _CONDITION),
    **dict.fromkeys(("acquire", "release", "session"), _LOCK),
    **dict.fromkeys(("lease", "expire", "expires", "expiry", "ex"), _EXPIRY),
    **dict.fromkeys(("index", "waitIndex"), _WAITING),
    **dict.fromkeys(("dc", "ns", "partition"), _PLACE),
    "consistent": "reads are always served from the local node, without consulting its peers",
    "flags": "values have no flags, only a media type, which you set with the Content-Type header",
    "value": "send the value as the body of the PUT request",
}
_OF_MANY_KEYS = {
    **dict.fromkeys(("recurse", "recursive", "values"), "values"),
    **dict.fromkeys(("keys", "prefix", "limit", "start", "end", "cursor", "reverse"), "keys"),
    "separator": "keys&separator=/",
    "count": "count",
}
"""Parameters that people send with a key, although they mean all keys that begin with it."""
_PATHS = tuple(
    (re.compile(path), advice)
    for path, advice in (
        (r"/v3\w*/kv/range", _READING),
        (r"/v3\w*/kv/put", _WRITING),
        (r"/v3\w*/kv/deleterange", _DELETING),
        (
            r"/v3\w*/kv/txn|/v1/txn",
            f"POST /v1/batch runs many operations, but is not a transaction; {_CONDITION}",
        ),
        (r"/v3\w*/watch", _WAITING),
        (r"/v3\w*/(kv/)?lease/.*", _EXPIRY),
        (r"/v2/keys(/.*)?", f"{_WRITING}; {_READING}; {_DELETING}"),
        (r"/v1/session/.*", _LOCK),
        (r"/v1/agent/members|/v2/members", "GET /v1/cluster/members lists the nodes of the cluster"),
        (
            r"/healthz?|/v1/health/.*",
            "GET /readyz is the readiness check, and GET /livez is the liveness check",
        ),
    )
)


def advise_on_parameter(method: str, target: str, name: str) -> str | None:
    """Our way of doing what the parameter ``name`` asks for.

    ``target`` is the path of the request as it was sent: that of a key, or of many keys.
    """
    if target[:6] not in ("/v1/kv", "/v1/mv"):
        return None
    base, key = target[:6], target[7:].replace("&", "%26").replace("+", "%2B")
    if name not in _OF_MANY_KEYS or method == "PUT":
        return _PARAMETERS.get(name)
    if method == "DELETE":
        return f"DELETE {base}?prefix={key or 'app/'} deletes all keys with that prefix"
    return f"GET {base}?prefix={key or 'app/'}&{_OF_MANY_KEYS[name]} queries all keys with that prefix"


def advise_on_path(path: str) -> str | None:
    """Our way of doing what another store does at ``path``."""
    return next((advice for pattern, advice in _PATHS if pattern.fullmatch(path)), None)


def advise_without_key(method: str, base: str) -> str:
    """What was probably meant by a request for ``base`` and a slash, without a key behind it."""
    meant = {"PUT": _WRITING, "DELETE": f"nothing was deleted; {_DELETING}"}.get(method, _READING)
    return f"the key is missing after {base}/; {meant.replace('/v1/kv', base)}"
