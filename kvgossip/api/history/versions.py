"""``GET /v1/history/KIND/KEY`` and ``/v1/history/KIND?prefix=``: the versions of a key, or of many.

``?version=`` returns the raw value of one version, and ``?conflicts`` selects the writes that lost a
last-write-wins conflict.
"""

import asyncio
import json
from collections.abc import Sequence
from functools import partial

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json
from kvgossip.api.keys.items import value_fields
from kvgossip.api.keys.listing import read_limit
from kvgossip.api.keys.writes import version_lines
from kvgossip.model.causality.hlc import format_timestamp, timestamp_ms
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.model.history.record import Source
from kvgossip.model.ids import Key, Kind, kind_of, name_of
from kvgossip.replica.history.reader import INLINE_BYTES_MAX, Version
from kvgossip.replica.reads.view import response_content_type
from kvgossip.service import large_reads
from kvgossip.service.caller import Caller
from kvgossip.service.history import policies, versions
from kvgossip.service.history.parsing import format_time
from kvgossip.service.ranges import PAGE_VALUES_BYTES_MAX

KEY_PARAMETERS = ("since", "conflicts", "version")
PREFIX_PARAMETERS = ("prefix", "since", "conflicts", "limit", "cursor")
VERSIONS_PER_YIELD = 128


async def get(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    selection = _read_selection(caller, key, query)
    if "version" in query and selection != versions.VersionFilter():
        raise ProblemError(Problem.BAD_PARAMETER, "version selects one version; remove since and conflicts")
    return await large_reads.build_page(caller, partial(_read_key, caller, key, query, selection))


async def get_many(caller: Caller, request: Request, prefix: Key, query: Query) -> BufferedResponse:
    selection, limit = _read_selection(caller, prefix, query), read_limit(query)

    async def build(bytes_max: int | None) -> BufferedResponse:
        items, cursor = await versions.read_page(
            caller, prefix, selection, query.get("cursor"), limit, bytes_max=bytes_max
        )
        return await _page_response(caller, prefix, items, selection, cursor)

    return await large_reads.build_page(caller, build)


async def _read_key(
    caller: Caller, key: Key, query: Query, selection: versions.VersionFilter, bytes_max: int | None
) -> BufferedResponse:
    history = (await versions.read_history(caller, key, bytes_max=bytes_max)).versions
    if "version" not in query:
        return await _page_response(
            caller, key, [(key, item) for item in selection.apply(history)], selection, None
        )
    version = versions.find_version(history, query["version"])
    value, (timestamp, dot) = versions.value_of(caller, key, version), version.record.id
    lines = version_lines("", timestamp, dot, value.expires_ms)
    return BufferedResponse(200, f"{lines}Content-Type: {response_content_type(value)}\r\n", value.body)


def _read_selection(caller: Caller, key: Key, query: Query) -> versions.VersionFilter:
    only_conflicts = read_flag(query, "conflicts")
    if only_conflicts and kind_of(key) is Kind.MV:
        detail = "mv keys keep all concurrent writes; /v1/mv?conflicts lists the keys that have siblings"
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    return versions.parse_filter(caller, query.get("since"), only_conflicts=only_conflicts)


async def _page_response(
    caller: Caller,
    key: Key,
    items: Sequence[tuple[Key, Version]],
    selection: versions.VersionFilter,
    cursor: str | None,
) -> BufferedResponse:
    """Encode a page, yielding to the event loop regularly because a key may have thousands of versions."""
    encoded, values_bytes = [], 0
    for index, (item_key, version) in enumerate(items, start=1):
        has_value = version.size <= INLINE_BYTES_MAX and values_bytes < PAGE_VALUES_BYTES_MAX
        values_bytes += version.size * has_value
        encoded.append(json.dumps(_version_json(item_key, version, has_value=has_value)))
        if index % VERSIONS_PER_YIELD == 0:
            await asyncio.sleep(0)
    since = format_time(selection.since_ms) if selection.since_ms else None
    rest = json.dumps(
        {"policy": policies.to_json(policies.find_policy(caller, key)), "since": since, "cursor": cursor}
    )
    # Splice the encoded versions into the object; ``rest[1:]`` drops its opening brace.
    body = f'{{"versions": [{", ".join(encoded)}], {rest[1:]}\n'
    return BufferedResponse(200, {"Content-Type": "application/json"}, body.encode())


def _version_json(key: Key, version: Version, *, has_value: bool) -> Json:
    """Describe a version, with its value only if ``has_value``.

    ``lost_to`` is the concurrent write that won against it. ``source`` tells whether the record was made with
    the write or afterwards. Only in the first case is the writing node known.
    """
    record, value = version.record, version.record.value
    is_client_write = record.source is Source.WRITE
    item: dict[str, Json] = {
        "key": name_of(key).decode(),
        "version": str(record.id.dot),
        "time_ms": timestamp_ms(record.id.timestamp),
        "stamp": format_timestamp(record.id.timestamp),
        "state": version.state.value,
        "source": record.source.name.lower(),
        "node": record.node if is_client_write else None,
        "account": record.account or None,
        "parents": [str(parent.id.dot) for parent in record.parents],
        "deleted": value is None,
    }
    if version.lost_to is not None:
        item["lost_to"] = str(version.lost_to)
    if value is None:
        return item
    item["type"] = value.content_type or DEFAULT_CONTENT_TYPE
    expiry = {"expires_ms": value.expires_ms} if value.expires_ms else {}
    if record.is_purged:
        return {**item, "purged": True, **expiry}
    return {**item, "size": version.size, **(value_fields(value) if has_value else expiry)}
