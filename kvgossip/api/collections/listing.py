"""The elements of a set or map as a page, a count, a sum or a stream, and the names of all sets or maps."""

from functools import partial

from kvgossip.api.collections.element import to_json
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Json, Response, compact_json_response
from kvgossip.api.keys.items import (
    accepts_json_lines,
    describe_with_values,
    separate_expiries,
    stream_json_lines,
)
from kvgossip.api.keys.listing import read_limit
from kvgossip.model.ids import Key, Kind, collection_of, element_name, kind_of, name_of
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.reads.view import View
from kvgossip.service import large_reads, ranges
from kvgossip.service.caller import Caller


async def get(caller: Caller, request: Request, collection: Key, query: Query) -> Response:
    def begin_scan() -> Scan:
        prefix = query.get("prefix", "").encode()
        return ranges.seek_to_cursor(ranges.scan_elements(caller, collection, prefix), query.get("cursor"))

    if read_flag(query, "count"):
        with large_reads.limit_recording(caller):
            return compact_json_response({"count": await ranges.count(caller, begin_scan())})
    if read_flag(query, "sum"):
        with large_reads.limit_recording(caller):
            total, count = await ranges.sum_numbers(caller, begin_scan())
        return compact_json_response({"sum": total, "count": count})
    if accepts_json_lines(request):
        return await stream_json_lines(caller, request, begin_scan(), partial(_describe_element, caller))
    limit = read_limit(query)
    pairs, cursor = await large_reads.build_page(
        caller,
        lambda bytes_max: ranges.read_page(
            caller, begin_scan(), limit, _name_and_value, has_values=True, bytes_max=bytes_max
        ),
    )
    page: dict[str, Json] = (
        {"members": list(dict(pairs))} if collection[0] == Kind.SET else {"fields": dict(pairs)}
    )
    response = compact_json_response({**page, "cursor": cursor})
    expires_ms = ranges.collection_expiry_ms(caller, collection) if pairs else 0
    response.add_headers({"Vary": "Accept"} | ({"Kv-Expires": str(expires_ms)} if expires_ms else {}))
    return response


async def list_collections(caller: Caller, request: Request, prefix: Key, query: Query) -> Response:
    """List the names of non-empty sets or maps, or stream all their elements as JSON Lines.

    ``prefix`` is the ``Kind`` byte of sets or of maps, followed by a prefix of their names.
    """
    if "keys" in query:
        raise ProblemError(
            Problem.BAD_PARAMETER, "keys applies only to watches; remove it, or send watch&keys"
        )
    caller.allows_partial = read_flag(query, "allow-partial")
    is_stream = accepts_json_lines(request)

    def begin_scan() -> Scan:
        scan = (ranges.scan_keys if is_stream else ranges.scan_names)(
            caller, kind_of(prefix), name_of(prefix)
        )
        return ranges.seek_to_cursor(scan, query.get("cursor"))

    if is_stream:
        return await stream_json_lines(caller, request, begin_scan(), partial(_describe_element, caller))
    limit = read_limit(query)
    collection_names, cursor = await large_reads.build_page(
        caller,
        lambda bytes_max: ranges.read_page(
            caller, begin_scan(), limit, _collection_name, bytes_max=bytes_max
        ),
    )
    return compact_json_response({"keys": collection_names, "cursor": cursor})


def _describe_element(caller: Caller, view: View) -> Json:
    item = describe_with_values(caller.node.secret, view)
    # The item's ``expires_ms`` is the earlier of two times: the element's own expiry, and that of its set or
    # map. If the latter has a TTL, also report them separately, so that an import can restore both.
    if expiries := separate_expiries(caller, view):
        item["expiries"] = {**expiries}
    return item


def _collection_name(view: View) -> str:
    return name_of(collection_of(view.key)).decode()


def _name_and_value(view: View) -> tuple[str, Json]:
    assert view.value is not None  # a scan returns live elements
    return element_name(view.key).decode(), to_json(view.value)
