"""What each method asks, and what its answer means: the same for ``Client`` and ``AsyncClient``."""

import json
from collections.abc import Mapping
from typing import Any

from kvgossip.client.arguments import duration_text, encode_value, ttl_text
from kvgossip.client.asking.request import Call, Reply, Request, expect, number_call
from kvgossip.client.asking.targets import prefix_target, prefix_text, target_of
from kvgossip.client.durations import Duration
from kvgossip.client.entry import Entry, Siblings, Written
from kvgossip.client.errors import InvalidArgument, TooFewCopies
from kvgossip.client.values import BYTES


def get(key: str, max_staleness: Duration | None) -> Call[Entry | None]:
    staleness = None if max_staleness is None else duration_text("max_staleness", max_staleness)
    return entry_call(key, target_of("kv", key, {"max-staleness": staleness}))


def entry_call(key: str, target: str) -> Call[Entry | None]:
    """Read the value of a key or a field, which the result calls ``key``."""

    def read(reply: Reply) -> Entry | None:
        if reply.status == 404:
            return None
        expect(reply, 200)
        headers = reply.headers
        expires = headers.get("Kv-Expires")
        return Entry(
            key,
            reply.body,
            headers.get("Content-Type", BYTES),
            headers.get("ETag", ""),
            None if expires is None else int(expires),
        )

    return Call(Request("GET", target), read)


def put(
    key: str,
    value: object,
    *,
    kind: str = "kv",
    content_type: str | None = None,
    ttl: Duration | None = None,
    copies: int | str | None = None,
    if_absent: bool = False,
    if_match: Entry | Written | str | None = "",
    context: str | None = None,
    repeat: bool = False,
) -> Call[Written]:
    body, own_type = encode_value(key, value)
    headers = {"Content-Type": content_type or own_type} | conditions_of(if_absent, if_match, context)
    target = target_of(kind, key, {"ttl": ttl_text(ttl), "copies": copies})
    return Call(Request("PUT", target, body, headers, may_repeat=repeat), read_written)


def delete(
    key: str,
    *,
    kind: str = "kv",
    copies: int | str | None = None,
    if_match: Entry | Written | str | None = "",
    context: str = "",
    repeat: bool = False,
) -> Call[Written]:
    if not isinstance(context, str):  # without a context, all siblings would be deleted
        raise TypeError(f"context must be a string, not {type(context).__name__}")
    headers = conditions_of(False, if_match, context)
    target = target_of(kind, key, {"copies": copies})
    return Call(Request("DELETE", target, None, headers, may_repeat=repeat), read_written)


def get_siblings(key: str) -> Call[Siblings]:
    def read(reply: Reply) -> Siblings:
        if reply.status == 404:
            return Siblings(key, (), reply.context or "")
        expect(reply, 200, 300)
        return Siblings.of_json(key, json.loads(reply.body), reply.context or "")

    return Call(Request("GET", target_of("mv", key), headers={"Accept": "application/json"}), read)


def delete_prefix(kind: str, prefix: str) -> Call[int]:
    """How many keys it deletes. Raises ``ValueError`` for an empty prefix, which would be all of them."""
    prefix = prefix_text(prefix)
    if not prefix:
        raise ValueError("an empty prefix would delete every key; pass a non-empty prefix")
    return number_call(Request("DELETE", prefix_target(kind, prefix)), "deleted")


def siblings_of(item: Mapping[str, Any]) -> Siblings:
    """An ``mv`` key in a listing with values."""
    key = item["key"]
    return Siblings(key, tuple(Entry.of_json(key, one) for one in item["values"]), item["context"])


def read_written(reply: Reply) -> Written:
    expect(reply, 200, 201, 202, 204)
    headers = reply.headers
    said = headers.get("Kv-Copies")
    copies = members = None
    if said is not None:
        copies, members = map(int, said.split("/"))
        if reply.status == 202:
            raise TooFewCopies(
                f"too few nodes acknowledged the write in time ({copies} of {members} in the cluster);"
                " it is stored, and replication continues",
                copies=copies,
                members=members,
            )
    return Written(reply.status == 201, headers.get("ETag", ""), copies, reply.context or "")


def conditions_of(
    if_absent: bool, if_match: Entry | Written | str | None, context: str | None
) -> dict[str, str]:
    """``if_match`` None: there was nothing to read, so there must be nothing now.

    Raises ``TypeError`` or ``ValueError`` for a condition without an ETag, rather than write unconditionally.
    """
    headers = {}
    if if_absent or if_match is None:
        headers["If-None-Match"] = "*"
    if if_match is not None and if_match != "":
        etag = if_match if isinstance(if_match, str) else getattr(if_match, "etag", None)
        if not isinstance(etag, str):
            kind = type(if_match).__name__
            raise TypeError(f"if_match must be an Entry, a Written, an ETag or None, not {kind}")
        if not etag:
            raise InvalidArgument("if_match has no ETag", status=400, problem="bad-precondition")
        headers["If-Match"] = etag
    if context:
        headers["Kv-Context"] = context
    return headers
