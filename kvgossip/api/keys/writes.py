"""PUT and DELETE of keys and elements, with their preconditions and acknowledgments.

``If-Match`` and ``If-None-Match`` are evaluated against local state, which a request with ``copies``
first brings up to date. Another node may accept a write at the same time, so a precondition is not a lock.
It protects a client from its own mistakes and from other clients of the same node. The replica checks write
preconditions against its latest state, including writes that are not yet committed; read preconditions are
checked here. Both compare entry versions, regardless of representation.

A client can wait for replicas, or query them later::

    PUT /v1/kv/flags/new?copies=2     wait until two nodes have stored it; or majority, all, zone:NAME
    GET /v1/writes/{dot}              list the members that have the write with this Kv-Dot

The write is stored locally before the wait starts. After a timeout the response is 503 ``outcome-unknown``,
which keeps the write's headers, and replication continues.

Source: RFC 9110, sections 8.8.3 (ETag) and 13 (conditional requests). We deviate from it in one point:
preconditions also apply to a 300 response, which lists siblings, and not only to a 2xx response.
"""

import json
from collections.abc import Mapping
from urllib.parse import quote

from multidict import MultiMapping

from kvgossip.api.http.body import read_body
from kvgossip.api.http.problem import PROBLEM_TYPE, Problem, ProblemError, encode_problem, problem_document
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json, json_response
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot, parse_dot
from kvgossip.model.causality.hlc import Timestamp, format_timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.ids import Key, Kind, format_id
from kvgossip.model.tokens.causal_context import encode_context
from kvgossip.replica.interface.results import Written
from kvgossip.replica.interface.status import MemberAckStatus
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.reads.view import View
from kvgossip.replica.writes.operations import NO_CONDITION, Condition, Write
from kvgossip.runtime.node import Node
from kvgossip.service import operations, validation
from kvgossip.service.caller import Caller, check_ready
from kvgossip.service.context_hints import resembles_context
from kvgossip.service.errors import OperationError
from kvgossip.service.replica_wait import Confirmation
from kvgossip.service.validation import parse_condition, parse_copies


async def put(
    caller: Caller,
    request: Request,
    key: Key,
    query: Query,
    condition: Condition,
    context: VersionVector | None = None,
) -> BufferedResponse:
    """Store the body of a request. A TTL starts when the body has arrived."""
    # The TTL of a ``kv`` key can change without its ETag, so a client cannot safely send it back.
    keeps_ttl = query.get("ttl") == "keep"
    if keeps_ttl and (key[0] != Kind.KV or condition.if_match is None):
        raise ProblemError(Problem.BAD_TTL, "ttl=keep needs a kv key and an If-Match header, which may be *")
    ttl = None if keeps_ttl else query.get("ttl")
    validation.expiry_after(0, ttl)  # bad parameters are rejected before the body is read
    content_type = validation.checked_content_type(request.headers.get("Content-Type", ""))
    body = await read_body(request, problem=Problem.VALUE_TOO_LARGE, limit="value_bytes_max")
    write = validation.put(
        key, body, content_type, validation.expiry_after(caller.wall_ms(), ttl), context, condition
    )
    written = await operations.write(caller, write, request.replicas, keeps_ttl=keeps_ttl)
    assert written is not None  # a PUT always writes
    return build_put_response(caller, key, written)


async def delete(
    caller: Caller, request: Request, key: Key, condition: Condition, context: VersionVector | None = None
) -> BufferedResponse:
    written = await operations.write(caller, Write(key, None, context, condition), request.replicas)
    return build_delete_response(caller, key, written)


def build_delete_response(caller: Caller, key: Key, written: Written | None) -> BufferedResponse:
    return BufferedResponse(204, {}) if written is None else build_write_response(caller, key, written, 204)


def build_put_response(caller: Caller, key: Key, written: Written) -> BufferedResponse:
    return build_write_response(caller, key, written, 201 if written.created else 204)


def build_write_response(
    caller: Caller, key: Key, written: Written, status: int, body: bytes = b""
) -> BufferedResponse:
    lines = version_lines(written.etag, written.timestamp, written.dot, written.expires_ms)
    if written.context is not None:
        lines += f"Kv-Context: {encode_context(caller.node.secret, key, written.context)}\r\n"
        lines += f"Kv-Siblings: {written.sibling_count}\r\n"
    if written.is_unrecorded:
        lines += "Kv-Unrecorded: true\r\n"
    return BufferedResponse(status, lines, body)


def version_lines(etag: str, timestamp: Timestamp, dot: Dot | None, expires_ms: int = 0) -> str:
    """Return the header lines of a version. A set or map as a whole has no ETag.

    ``dot`` is None if the node has no row for the key, and ``expires_ms`` is 0 without a TTL.
    """
    if dot is None:
        return ""
    lines = f'ETag: "{etag}"\r\nKv-Stamp: {format_timestamp(timestamp)}\r\nKv-Dot: {dot!s}\r\n'
    if not etag:
        lines = lines.partition("\n")[2]
    return f"{lines}Kv-Expires: {expires_ms}\r\n" if expires_ms else lines


# -- preconditions


_CONTEXT_AS_ETAG_HINT = "If-Match takes an ETag, but this is a causal context; send it unquoted as Kv-Context"
_WEAK_ETAG_HINT = (
    "a weak ETag (one that starts with W/) never satisfies If-Match; send the ETag without W/, or if nginx"
    " weakened it by compressing the response, set gzip off for kvgossip"
)


def read_condition(headers: MultiMapping[str]) -> Condition:
    """The preconditions in the headers of a request. Raises ``ProblemError`` (400)."""
    if "If-Match" not in headers and "If-None-Match" not in headers:
        return NO_CONDITION
    try:
        return parse_condition(headers.getall("If-Match", None), headers.getall("If-None-Match", None))
    except OperationError as error:
        detail = _CONTEXT_AS_ETAG_HINT if resembles_context(headers.get("If-Match", "")) else str(error)
        raise ProblemError(Problem.BAD_PRECONDITION, detail, must_close=True) from None


def is_not_modified(condition: Condition, etag: str) -> bool:
    """Return True if the response should be 304. Raises ``ProblemError`` (412).

    The key must have a live value. Otherwise the response is 404 regardless of the condition.
    """
    if condition.holds(etag, is_live=True):
        return False
    if condition.if_match is not None and not Condition(condition.if_match).holds(etag, is_live=True):
        raise ProblemError(
            Problem.PRECONDITION_FAILED, f"the key is at version {etag}; read it again before you retry"
        )
    return True


def explain_failure(request: Request, view: View) -> str:
    """Explain why a precondition failed, and how to fix the request.

    It can fail even though the client sent the current version: tombstones and expired values have versions
    too, and a weak ETag differs only in its prefix.
    """
    if_match = ",".join(request.headers.getall("If-Match", ()))
    if resembles_context(if_match):
        return _CONTEXT_AS_ETAG_HINT
    if 'W/"' in if_match:
        return _WEAK_ETAG_HINT
    if if_match.strip() == '"*"':
        return (
            "a quoted asterisk is treated as an ETag and matches no key; send If-Match: * without the quotes"
        )
    if view.value is not None:
        is_stale = if_match.strip() not in ("", "*") and view.version not in if_match
        reason = "If-Match does not match: the key is" if is_stale else "the key already has a value,"
        return f"{reason} at version {view.version}; read it again before you retry"
    reason = "the key was deleted" if view.is_deleted else "the value has expired"
    if view.entry is None:
        reason = "the key has no value on this node"
    remedy = "; to create the key, send If-None-Match: *" if request.method == "PUT" else ""
    return f"{reason}, so no ETag matches{remedy}"


# -- acknowledgments by replicas


COPIES_PARAMETERS = ("copies", "replicas")
"""Synonyms. The command line and the Python client use the second."""
COPIES_HEADER = "Kv-Copies"
MISSING_HEADER = "Kv-Missing"
_UNESCAPED = " (),;:`"
"""The punctuation that is not percent-encoded in ``MISSING_HEADER``. Node names need not be ASCII."""


def read_ack_goal(query: Query) -> AckGoal | None:
    names = [name for name in COPIES_PARAMETERS if name in query]
    if len(names) > 1:
        raise ProblemError(Problem.BAD_PARAMETER, "copies and replicas mean the same; send only one of them")
    return parse_copies(query[names[0]], names[0]) if names else None


def add_confirmation(response: BufferedResponse, confirmation: Confirmation) -> None:
    """Report the outcome of a write with ``copies``. If they are missing, the response becomes an error.

    The problem's ``result`` is then the JSON that the response had, such as the counts of a prefix delete.
    """
    if not confirmation.is_goal_reached:
        document = dict(unconfirmed_problem(confirmation))
        if response.body_bytes:
            document["result"] = json.loads(response.body)
        response.replace_content(Problem.OUTCOME_UNKNOWN.status, PROBLEM_TYPE, encode_problem(document))
        response.add_headers({MISSING_HEADER: quote(confirmation.failure, safe=_UNESCAPED)})
    if confirmation.counts is not None:
        response.add_headers({COPIES_HEADER: "{}/{}".format(*confirmation.counts)})


def unconfirmed_problem(confirmation: Confirmation) -> Mapping[str, Json]:
    """Return the problem document for a write that this node has stored, but that lacks its copies."""
    detail = (
        "the write is stored on this node and keeps replicating, but too few nodes acknowledged it in time:"
        f" {confirmation.failure}"
    )
    return {**problem_document(Problem.OUTCOME_UNKNOWN, detail), "stored": True}


async def get_acks(node: Node, request: Request, name: str) -> BufferedResponse:
    """Query all members for whether they have a write."""
    check_ready(node)
    try:
        dot = parse_dot(name)
    except EncodingError as error:
        raise ProblemError(Problem.BAD_DOT, str(error)) from None
    acks = await node.find_copies(dot)
    members: list[Json] = [_ack_json(ack) for ack in acks.members]
    return json_response({"dot": str(dot), "copies": acks.count, "members": members})


def _ack_json(ack: MemberAckStatus) -> Json:
    return {
        "name": ack.name,
        "replica": format_id(ack.replica),
        "zone": ack.zone,
        "state": ack.state,
        "is_stopped": ack.is_stopped,
        "has_it": ack.has_write,
    }
