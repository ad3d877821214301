"""``/v1/mirrors``: lists, stores and removes the markers that name the source of each mirrored prefix."""

import msgspec

from kvgossip.api.http.body import read_body
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, compact_json_response
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.model.permissions import Action
from kvgossip.service import mirror_markers, operations
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.mirror_markers import MARKER_BYTES_MAX, Marker, overlaps, read_markers

PARAMETERS = ("prefix", "source")


async def get(caller: Caller, request: Request, _: Key, query: Query) -> BufferedResponse:
    """List the markers that overlap ``prefix`` and concern keys that the caller may read."""
    check_complete(caller)
    markers = [
        marker
        for marker in read_markers(caller)
        if overlaps(marker.link.prefix, query.get("prefix", ""))
        and caller.permit.readable_prefixes(marker.link.prefix.encode())
    ]
    return compact_json_response(
        {"cluster_id": caller.node.cluster_id, "mirrors": msgspec.to_builtins(markers)}
    )


async def put(caller: Caller, request: Request, _: Key, query: Query) -> BufferedResponse:
    prefix, source = _authorize(caller, query)
    body = await read_body(
        request, problem=Problem.BAD_PARAMETER, limit="mirror_bytes_max", bytes_max=MARKER_BYTES_MAX
    )
    try:
        marker = msgspec.json.decode(body, type=Marker)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise ProblemError(Problem.BAD_PARAMETER, f"the body is not a mirror's marker: {error}") from None
    if (marker.link.prefix, marker.link.source) != (prefix, source):
        raise ProblemError(Problem.BAD_PARAMETER, "the link must have the prefix and the source of the query")
    write = mirror_markers.plan_put(caller, marker)
    await operations.write(Caller(caller.node, origin=caller.origin), write)
    return BufferedResponse(204, {})


async def delete(caller: Caller, request: Request, _: Key, query: Query) -> BufferedResponse:
    prefix, source = _authorize(caller, query)
    if not any((each.link.prefix, each.link.source) == (prefix, source) for each in read_markers(caller)):
        check_complete(caller)
        detail = "this node has no marker with this prefix and source; GET /v1/mirrors lists the markers"
        raise ProblemError(Problem.NOT_FOUND, detail)
    await operations.write(
        Caller(caller.node, origin=caller.origin), mirror_markers.plan_delete(prefix, source)
    )
    return BufferedResponse(204, {})


def _authorize(caller: Caller, query: Query) -> tuple[str, str]:
    """Return the prefix and the source. The permission on the prefix stands for one on the marker's row."""
    prefix, source = query.get("prefix", ""), query.get("source", "")
    caller.permit.require((Action.WRITE,), prefix.encode())
    if not prefix or not source:
        detail = "prefix and source are required, as in ?prefix=app/&source=ID; GET /v1/mirrors lists them"
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    make_key(Kind.KV, prefix.encode())  # checks the length
    return prefix, source
