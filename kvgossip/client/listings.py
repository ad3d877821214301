"""The calls that list and count keys and elements, for both clients and the command line.

All callers share the pagination:

    for page in listings.keys("kv", "flags/"):
        for key in execute(page): ...

A cursor is valid on every node, so a listing continues where it was after a failover.
"""

from collections.abc import Callable, Iterator
from typing import Any, Literal

from kvgossip.client.http.request import (
    Call,
    ClientOperation,
    HttpResponse,
    Request,
    expect_status,
    integer_call,
)
from kvgossip.client.http.urls import (
    FLAG,
    RawText,
    Text,
    prefix_target,
    query_of,
    read_prefix_text,
    target_of,
)

PAGE_MAX = 1_000
"""The longest page that a node returns."""

type Page = Call[list[Any]]
type Listing = Iterator[Page]
"""Send each call before you take the next one, which needs the cursor in its response."""


def keys(kind: str, prefix: Text = "", *, limit: int | None = None, **parameters: object) -> Listing:
    """List the names of keys, sets or maps. ``parameters``, such as ``start``, are those of the HTTP API."""
    keys_only = FLAG if kind in ("kv", "mv") else None
    target = prefix_target(kind, prefix, {"keys": keys_only, **parameters})
    return _pages(target, "keys", limit, ClientOperation("names", kind, _validate_prefix(prefix)))


def items(kind: str, prefix: Text = "", *, limit: int | None = None, **parameters: object) -> Listing:
    """List keys with their metadata. ``values=FLAG`` adds their values."""
    return _pages(prefix_target(kind, prefix, parameters), "items", limit)


def entries(kind: str, prefix: str, convert: Callable[[Any], Any]) -> Listing:
    """List keys with their values. ``convert`` turns a JSON item into an ``Entry`` or ``Siblings``."""
    target = prefix_target(kind, prefix, {"values": FLAG})
    return _pages(target, "items", None, ClientOperation("items", kind, _validate_prefix(prefix)), convert)


def elements(kind: str, name: Text, *, limit: int | None = None) -> Listing:
    """List the members of a set, or the ``(field, value)`` pairs of a map with the values as JSON."""
    operation = ClientOperation("names" if kind == "set" else "items", kind, name, "")
    return _pages(target_of(kind, name), "members" if kind == "set" else "fields", limit, operation)


def count(kind: str, prefix: Text = "", **parameters: object) -> Call[int]:
    target = prefix_target(kind, prefix, {"count": FLAG, **parameters})
    return integer_call(
        Request("GET", target, operation=ClientOperation("count", kind, _validate_prefix(prefix))), "count"
    )


def aggregate(kind: str, name: Text, function: Literal["count", "sum"]) -> Call[int]:
    """Read the ``count`` of the elements, or the ``sum`` of the fields."""
    target = target_of(kind, name, {function: FLAG})
    return integer_call(Request("GET", target, operation=ClientOperation(function, kind, name, "")), function)


def _validate_prefix(prefix: Text) -> Text:
    return prefix if isinstance(prefix, RawText) else read_prefix_text(prefix)


def _pages(
    target: str,
    field: str,
    limit: int | None,
    operation: ClientOperation | None = None,
    convert: Callable[[Any], Any] = lambda item: item,
) -> Listing:
    """Yield a call for each page. A page that covers only tombstones is empty, but more may follow.

    ``field`` names the items in the JSON response. An embedded node executes ``operation`` instead of the
    HTTP request, and passes its items and cursor straight to ``finish``.
    """
    cursor: str | None = None
    item_count = 0

    def finish(page: tuple[list[Any], str | None]) -> list[Any]:
        nonlocal cursor, item_count
        cursor, item_count = page[1], item_count + len(page[0])
        return page[0]

    def read(response: HttpResponse) -> list[Any]:
        expect_status(response, 200)
        document = response.json()
        page_items = document[field]
        return finish(
            (
                [*map(convert, page_items.items() if isinstance(page_items, dict) else page_items)],
                document["cursor"],
            )
        )

    start = target + ("&" if "?" in target else "?")
    while limit is None or item_count < limit:
        size = PAGE_MAX if limit is None else min(limit - item_count, PAGE_MAX)
        page_operation = operation and operation._replace(number=size, token=cursor)
        yield Call(
            Request("GET", start + query_of({"limit": size, "cursor": cursor}), operation=page_operation),
            read,
            finish,
        )
        if cursor is None:
            return
