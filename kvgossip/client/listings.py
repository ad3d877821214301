"""The calls that list and count keys and elements, for both clients and the command line.

A listing is an iterator of calls, one for each page. It does no I/O, so all callers share its pagination:

    for page in listings.keys("kv", "flags/"):
        for key in do(page): ...

A cursor is a position that every node understands, so a listing continues where it was after a failover.
"""

from collections.abc import Iterator
from typing import Any, TypeAlias

from kvgossip.client.asking.request import Call, Reply, Request, expect, number_call
from kvgossip.client.asking.targets import FLAG, Text, prefix_target, query_of, target_of

PAGE_MAX = 1_000
"""The longest page that a node returns."""

Page: TypeAlias = Call[list[Any]]
Listing: TypeAlias = Iterator[Page]
"""Send each call before you take the next one, which needs the cursor in its response."""


def keys(kind: str, prefix: Text = "", *, limit: int | None = None, **parameters: object) -> Listing:
    """List the names of keys, sets or maps. ``parameters``, such as ``start``, are those of docs/HTTP.md."""
    only_names = FLAG if kind in ("kv", "mv") else None
    return _pages(prefix_target(kind, prefix, {"keys": only_names, **parameters}), "keys", limit)


def items(kind: str, prefix: Text = "", *, limit: int | None = None, **parameters: object) -> Listing:
    """List keys with their metadata. ``values=FLAG`` adds their values."""
    return _pages(prefix_target(kind, prefix, parameters), "items", limit)


def elements(kind: str, name: Text, *, limit: int | None = None) -> Listing:
    """List the members of a set, or the ``(field, value)`` pairs of a map with the values as JSON."""
    return _pages(target_of(kind, name), "members" if kind == "set" else "fields", limit)


def count(kind: str, prefix: Text = "", **parameters: object) -> Call[int]:
    return number_call(Request("GET", prefix_target(kind, prefix, {"count": FLAG, **parameters})), "count")


def _pages(target: str, field: str, limit: int | None) -> Listing:
    """A page may be empty although more follow, if the node found only tombstones."""
    cursor: str | None = None
    listed = 0

    def read(reply: Reply) -> list[Any]:
        nonlocal cursor, listed
        expect(reply, 200)
        document = reply.json()
        found, cursor = document[field], document["cursor"]
        listed += len(found)
        return list(found.items() if isinstance(found, dict) else found)

    start = target + ("&" if "?" in target else "?")
    while limit is None or listed < limit:
        size = PAGE_MAX if limit is None else min(limit - listed, PAGE_MAX)
        yield Call(Request("GET", start + query_of({"limit": size, "cursor": cursor})), read)
        if cursor is None:
            return
