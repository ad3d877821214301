"""The routes of sets and maps."""

from kvgossip.api.collections import bulk, element, listing
from kvgossip.api.http import query as max_wait
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Response
from kvgossip.api.keys import counters_and_ttl, watch
from kvgossip.api.keys import write_acks as copies
from kvgossip.api.keys.items import NAMES
from kvgossip.api.keys.json_lines import LINES_MEDIA
from kvgossip.api.routes.adapters import OF_READS, Data, Scope
from kvgossip.api.routes.keys import HEADERS, SPREADING, VERSION, WRITTEN
from kvgossip.api.routes.problems import OF_BODY, OF_CHANGE, OF_LIST, OF_PUT
from kvgossip.api.routes.route import READ, WRITE, Good, Route, reading
from kvgossip.api.session import HEADER
from kvgossip.model.ids import Key, Kind
from kvgossip.service.caller import Caller

_CHANGED = (*VERSION, "Kv-Copies", "Kv-Expires")
_SPREAD = (copies.PARAMETER, max_wait.PARAMETER)
_OF_PAGE = ("prefix", "limit", "cursor", "count")
_OF_WATCH = tuple(name for name in watch.PARAMETERS if name != "keys")


async def _read(caller: Caller, request: Request, whole: Key, query: Query) -> Response:
    name = NAMES[Kind(whole[0])]
    if name not in query:
        if "sum" in query and "count" in query:
            raise ProblemError(Problem.BAD_PARAMETER, "sum already includes the count; remove count")
        return await listing.get(caller, request, whole, query)
    for other in (*_OF_PAGE, "sum"):
        if other in query:
            raise ProblemError(
                Problem.BAD_PARAMETER,
                f"{other} applies to the whole collection and cannot be combined with {name}",
            )
    return await element.get(caller, request, whole, query)


async def _put(caller: Caller, request: Request, whole: Key, query: Query) -> Response:
    _demand(whole, query, "PUT stores a single element")
    return await element.put(caller, request, whole, query)


async def _delete(caller: Caller, request: Request, whole: Key, query: Query) -> Response:
    handle = element.delete if NAMES[Kind(whole[0])] in query else bulk.delete_all
    return await handle(caller, request, whole, query)


async def _post(caller: Caller, request: Request, whole: Key, query: Query) -> Response:
    if "add" in query:
        _demand(whole, query, "add increments a single field")
        return await element.add_to(caller, request, whole, query)
    if "field" in query:
        raise ProblemError(Problem.BAD_PARAMETER, "POST with field requires add; to set the field, use PUT")
    if "ttl" in query:
        return await counters_and_ttl.touch(caller, request, whole, query)
    if whole[0] == Kind.SET:
        return await bulk.post_set(caller, request, whole, query)
    raise ProblemError(
        Problem.BAD_PARAMETER,
        "POST increments a field (field=hits&add=1) or resets the map's TTL (ttl=60); to set several"
        " fields, use PATCH",
    )


def _demand(whole: Key, query: Query, why: str) -> None:
    name = NAMES[Kind(whole[0])]
    if name not in query:
        raise ProblemError(Problem.BAD_PARAMETER, f"{why}; specify it with {name}=NAME")


def _routes(kind: Kind, what: str, elements: str) -> tuple[Route, ...]:
    path, name = f"/v1/{kind.name.lower()}", NAMES[kind]
    is_map = kind is Kind.MAP
    page = "Fields" if is_map else "SetMembers"
    value = Good(200, "With `field`, the stored value of that field", (*VERSION, "Kv-Expires"), "*/*", "")
    there = Good(204, "The member is in the set", (*VERSION, "Kv-Expires"))
    changed = Good(200, "The number of members that were added and removed", (), schema="Changed")
    number = Good(200, "With `add`, the new value of the field on this node", _CHANGED, "text/plain", "")
    return (
        *reading(
            f"{path}/{{name}}",
            Data(_read, Scope.COLLECTION, kind),
            READ,
            f"Read or watch {what}, or one of its {elements}",
            Good(200, f"One page of {elements} or, with `count`, their number", ("Kv-Expires",), schema=page),
            Good(200, f"As JSON Lines, one batch line per {name}", (), LINES_MEDIA, ""),
            value if is_map else there,
            Good(304, "The version matches `If-None-Match`", (*VERSION, "Kv-Expires")),
            Good(404, f"The requested {name} does not exist on this node"),
            problems=(*OF_LIST, Problem.BAD_KEY, Problem.BAD_PRECONDITION, Problem.PRECONDITION_FAILED),
            query=(name, *_OF_PAGE, *(("sum",) if is_map else ()), *_OF_WATCH, *OF_READS),
            headers=HEADERS,
        ),
        Route(
            "PUT",
            f"{path}/{{name}}",
            Data(_put, Scope.COLLECTION, kind),
            WRITE,
            f"{'Set one field of' if is_map else 'Add one member to'} {what}",
            (
                Good(201, f"The {name} was created", WRITTEN),
                Good(202, SPREADING, WRITTEN),
                Good(204, f"The {name} already existed", WRITTEN),
            ),
            (*OF_CHANGE, *OF_PUT, Problem.BAD_BODY),
            query=(name, "ttl", *_SPREAD),
            headers=HEADERS,
            body=("application/octet-stream", "Bytes"),
        ),
        Route(
            "POST",
            f"{path}/{{name}}",
            Data(_post, Scope.COLLECTION, kind),
            WRITE,
            f"{'Increment a field' if is_map else 'Add and remove members'}, or reset the TTL of {what}",
            (
                number if is_map else changed,
                Good(202, SPREADING, _CHANGED),
                Good(204, "With only `ttl`, the TTL was reset", _CHANGED),
            ),
            (
                *OF_CHANGE,
                *OF_BODY,
                Problem.BAD_TTL,
                Problem.NOT_FOUND,
                Problem.BAD_BODY,
                Problem.TOO_MANY_CHANGES,
            ),
            query=((name, "add") if is_map else ()) + ("ttl", *_SPREAD),
            headers=(*HEADERS, *((counters_and_ttl.IDEMPOTENCY_HEADER,) if is_map else ())),
        ),
        Route(
            "DELETE",
            f"{path}/{{name}}",
            Data(_delete, Scope.COLLECTION, kind),
            WRITE,
            f"Delete {what}, or one of its {elements}",
            (
                Good(
                    200,
                    f"The number of {elements} that were deleted, and the number that were kept because they"
                    " were written later",
                    (),
                    schema="Deleted",
                ),
                Good(202, SPREADING, WRITTEN),
                Good(204, f"The requested {name} was removed, or did not exist", WRITTEN),
            ),
            OF_CHANGE,
            query=(name, *_SPREAD),
            headers=HEADERS,
        ),
        *reading(
            path,
            Data(listing.names, Scope.PREFIX, kind),
            READ,
            f"List the names of all {kind.name.lower()}s",
            Good(200, "One page of names", (), schema="Page"),
            Good(
                200,
                f"As JSON Lines, one batch line for every {name} of every {kind.name.lower()}",
                (),
                LINES_MEDIA,
                "",
            ),
            problems=OF_LIST,
            query=("allow-partial", "prefix", "limit", "cursor", *OF_READS),
            headers=(HEADER,),
        ),
    )


OF_COLLECTIONS: tuple[Route, ...] = (
    *_routes(Kind.SET, "a set", "members"),
    *_routes(Kind.MAP, "a map", "fields"),
    Route(
        "PATCH",
        "/v1/map/{name}",
        Data(bulk.patch_map, Scope.COLLECTION, Kind.MAP),
        WRITE,
        "Set and remove several fields of a map with a JSON merge patch",
        (Good(204, "The patch was applied"),),
        (*OF_CHANGE, *OF_BODY, Problem.BAD_PARAMETER, Problem.BAD_BODY, Problem.TOO_MANY_CHANGES),
        query=(max_wait.PARAMETER,),
        headers=(HEADER,),
        body=("application/merge-patch+json", "Object"),
    ),
)
