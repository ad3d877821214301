"""The routes of applications: single keys, many keys, and batches."""

from kvgossip.api.batches import handler as batch
from kvgossip.api.http import query as max_wait
from kvgossip.api.http.problem import Problem
from kvgossip.api.keys import counters_and_ttl, kv, listing, mv, prefix_delete, rewind_report, watch
from kvgossip.api.keys import key_browser as browsing
from kvgossip.api.keys import write_acks as copies
from kvgossip.api.keys.json_lines import LINES_MEDIA
from kvgossip.api.routes.adapters import OF_READS, Data, Scope, with_query
from kvgossip.api.routes.problems import OF_BODY, OF_CHANGE, OF_LIST, OF_MV_WRITE, OF_PUT, OF_READ, OF_WRITE
from kvgossip.api.routes.route import ANY_ACCOUNT, READ, WRITE, Good, Route, reading
from kvgossip.api.session import HEADER
from kvgossip.model.ids import Kind

VERSION = ("ETag", "Kv-Stamp", "Kv-Dot")
_CONTEXT = (*VERSION, "Kv-Context")
_CHANGED = (*VERSION, "Kv-Expires", "Kv-Copies")
WRITTEN = (*VERSION, "Kv-Copies", "Kv-Hint", "Kv-Unrecorded")
_MV_WRITTEN = (*WRITTEN, "Kv-Context")
_SHOWN_MV = (*_CONTEXT, "Kv-Expires")

_CONDITIONS = ("If-Match", "If-None-Match")
HEADERS, _MV_HEADERS = (*_CONDITIONS, HEADER), (*_CONDITIONS, "Kv-Context", HEADER)
_OF_READ = (*watch.PARAMETERS, *OF_READS)
_OF_PUT = ("ttl", copies.PARAMETER, max_wait.PARAMETER)
_OF_DELETE = (copies.PARAMETER, max_wait.PARAMETER)

SPREADING = "The write is stored on this node, but has not yet reached as many nodes as `copies` requires"
_WATCHED = Good(
    200, "With `watch`, a stream of the current values and subsequent changes", (), LINES_MEDIA, ""
)
_VALUE = ("application/octet-stream", "Bytes")


def _many(path: str, kind: Kind, what: str, also: tuple[str, ...] = ()) -> tuple[Route, ...]:
    """The routes of a path that stands for many keys."""
    return (
        *reading(
            path,
            Data(listing.get, Scope.PREFIX, kind),
            READ,
            f"List, count or watch {what}",
            Good(
                200,
                "One page of keys or, with `count`, the number of keys",
                (),
                "application/json",
                "PageOrCount",
            ),
            Good(
                200,
                "As JSON Lines, one line per key, followed by the session token if there is one",
                (),
                LINES_MEDIA,
                "",
            ),
            _WATCHED,
            problems=OF_LIST,
            query=(*listing.PARAMETERS, *also, *OF_READS),
            headers=(HEADER,),
        ),
        Route(
            "DELETE",
            path,
            Data(prefix_delete.delete, Scope.PREFIX, kind),
            WRITE,
            f"Delete {what} by prefix",
            (
                Good(
                    200,
                    "The number of keys that were deleted, and the number that were kept because they were"
                    " written later",
                    (),
                    schema="Deleted",
                ),
            ),
            (*OF_WRITE, Problem.BAD_PARAMETER),
            query=(*prefix_delete.PARAMETERS, max_wait.PARAMETER),
            headers=(HEADER,),
        ),
    )


OF_KEYS: tuple[Route, ...] = (
    *reading(
        "/v1/kv/{key}",
        Data(kv.get, Scope.KEY, Kind.KV),
        READ,
        "Read or watch a last-write-wins key",
        Good(200, "The stored value", (*VERSION, "Kv-Expires"), "*/*", ""),
        _WATCHED,
        Good(304, "The version matches `If-None-Match`", (*VERSION, "Kv-Expires")),
        Good(
            404,
            "The key has no value on this node. `Kv-Deleted` is set if it was deleted",
            (*VERSION, "Kv-Deleted"),
        ),
        problems=OF_READ,
        query=_OF_READ,
        headers=HEADERS,
    ),
    Route(
        "PUT",
        "/v1/kv/{key}",
        Data(kv.put, Scope.KEY, Kind.KV),
        WRITE,
        "Write a last-write-wins key",
        (
            Good(201, "The key was created", WRITTEN),
            Good(202, SPREADING, WRITTEN),
            Good(204, "The value was replaced", WRITTEN),
        ),
        (*OF_WRITE, *OF_PUT),
        query=_OF_PUT,
        headers=HEADERS,
        body=_VALUE,
    ),
    Route(
        "DELETE",
        "/v1/kv/{key}",
        Data(kv.delete, Scope.KEY, Kind.KV),
        WRITE,
        "Delete a last-write-wins key",
        (Good(202, SPREADING, WRITTEN), Good(204, "The key was deleted, or did not exist", WRITTEN)),
        OF_WRITE,
        query=_OF_DELETE,
        headers=HEADERS,
    ),
    Route(
        "POST",
        "/v1/kv/{key}",
        Data(counters_and_ttl.post, Scope.KEY, Kind.KV),
        WRITE,
        "Increment a counter, or reset the TTL of a key",
        (
            Good(200, "With `add`, the new value of the counter on this node", _CHANGED, "text/plain", ""),
            Good(202, SPREADING, _CHANGED),
            Good(204, "With only `ttl`, the TTL was reset and the value is unchanged", _CHANGED),
        ),
        (*OF_CHANGE, *OF_BODY, Problem.BAD_TTL, Problem.NOT_FOUND, Problem.METHOD_NOT_ALLOWED),
        query=("add", *_OF_PUT),
        headers=(*HEADERS, counters_and_ttl.IDEMPOTENCY_HEADER),
    ),
    *reading(
        "/v1/mv/{key}",
        Data(mv.get, Scope.KEY, Kind.MV),
        READ,
        "Read or watch a multi-value key",
        Good(
            200,
            "The key has one value, which is returned in the format that `Accept` selects",
            _SHOWN_MV,
            "*/*",
            "",
        ),
        _WATCHED,
        Good(300, "The key has several concurrent values", _SHOWN_MV, "application/json", "Siblings"),
        Good(300, "The key has several concurrent values", _SHOWN_MV, "multipart/mixed", ""),
        Good(304, "The version matches `If-None-Match`", _SHOWN_MV),
        Good(
            404,
            "The key has no value on this node. `Kv-Deleted` is set if it was deleted",
            (*_CONTEXT, "Kv-Deleted"),
        ),
        problems=(*OF_READ, Problem.BAD_CONTEXT, Problem.NOT_ACCEPTABLE),
        query=_OF_READ,
        headers=("Accept", *_MV_HEADERS),
    ),
    Route(
        "PUT",
        "/v1/mv/{key}",
        Data(mv.put, Scope.KEY, Kind.MV),
        WRITE,
        "Write a multi-value key",
        (
            Good(201, "The key was created", _MV_WRITTEN),
            Good(202, SPREADING, _MV_WRITTEN),
            Good(204, "The key already had a value", _MV_WRITTEN),
        ),
        (*OF_MV_WRITE, *OF_PUT),
        query=_OF_PUT,
        headers=_MV_HEADERS,
        body=_VALUE,
    ),
    Route(
        "DELETE",
        "/v1/mv/{key}",
        Data(mv.delete, Scope.KEY, Kind.MV),
        WRITE,
        "Delete the values of a multi-value key that the context covers, or without one, all on this node",
        (Good(202, SPREADING, _MV_WRITTEN), Good(204, "The values were deleted", _MV_WRITTEN)),
        OF_MV_WRITE,
        query=_OF_DELETE,
        headers=_MV_HEADERS,
    ),
    *_many("/v1/kv", Kind.KV, "last-write-wins keys"),
    *_many("/v1/mv", Kind.MV, "multi-value keys", ("conflicts",)),
    *reading(
        "/v1/keys",
        Data(browsing.get),
        READ,
        "List or search the keys of all data types, with size and expiry time",
        Good(200, "One page of keys", schema="KeyPage"),
        problems=(
            Problem.BAD_PARAMETER,
            Problem.BAD_CURSOR,
            Problem.NOT_READY,
            Problem.INCOMPLETE,
            Problem.ROW_UNREADABLE,
        ),
        query=browsing.PARAMETERS,
    ),
    Route(
        "POST",
        "/v1/batch",
        Data(batch.post),
        ANY_ACCOUNT,
        "Run a batch of operations, one per JSON line; permissions are checked for each operation",
        (
            Good(
                200,
                "One result per line, in request order, followed by the session token if there is one",
                (),
                LINES_MEDIA,
                "",
            ),
        ),
        (*OF_BODY, Problem.NOT_READY, Problem.BAD_PARAMETER, Problem.BAD_TOKEN, Problem.BEHIND),
        query=(max_wait.PARAMETER,),
        headers=(HEADER, counters_and_ttl.IDEMPOTENCY_HEADER),
        body=(LINES_MEDIA, "Lines"),
    ),
    Route(
        "POST",
        "/v1/rewinds",
        with_query(rewind_report.post),
        ANY_ACCOUNT,
        "Record a rewind in the node's log; requires write permission on at least one prefix",
        (Good(204, "The rewind was logged"),),
        (Problem.BAD_PARAMETER, Problem.MISSING_RIGHT),
        query=rewind_report.PARAMETERS,
    ),
)
