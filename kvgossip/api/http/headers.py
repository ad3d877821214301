"""Declares every request header that the node reads, by its lowercase name.

``Request.headers`` holds only ``READ_HEADERS``. Any other header is checked for its syntax and dropped, so
proxies and tracers may add what they like. To read another header, add it here; a test fails otherwise.
"""

from collections.abc import Mapping

DELETE_HEADER = "Kv-Delete"

ROUTER_HEADERS = frozenset(
    {
        "content-encoding",
        "content-range",
        "if-unmodified-since",
        "kv-copies",
        "kv-expires",
        "kv-ttl",
        "x-riak-vclock",
    }
)
"""These cause an error, which only the router produces."""

STABLE_HEADERS = ROUTER_HEADERS | {
    *("host", "connection", "transfer-encoding", "expect", "content-type", "accept", "authorization"),
    *("origin", "sec-fetch-site", "access-control-request-method", "prefer", "kv-fragile-segments"),
    "kv-delete",
    *("proxy-connection", "upgrade"),  # read by httptools
}
"""A client repeats their values, so they are parsed once and cached."""

VARYING_HEADERS = frozenset(
    {
        *("content-length", "if-match", "if-none-match", "kv-context", "kv-session", "cookie"),
        *("idempotency-key", "last-event-id"),
    }
)
"""Their values change from request to request, and are taken from each."""

READ_HEADERS = STABLE_HEADERS | VARYING_HEADERS

SINGLETON_HEADERS = frozenset(
    {
        *("content-length", "content-location", "content-range", "content-type", "host", "max-forwards"),
        *("transfer-encoding", "user-agent"),
    }
)
"""A request that repeats one of these is rejected, whether or not the node reads its value."""


def means_everything(headers: Mapping[str, str]) -> bool:
    """Return False if a request may select everything by accident, through a dropped or empty parameter."""
    return headers.get(DELETE_HEADER) == "all"
