"""``POST /v1/kv/{key}``: increment a counter, or reset the TTL of a value without resending it.

POST /v1/kv/visits?add=1              the response is the counter as this node sees it
POST /v1/kv/rate/ada?add=1&ttl=60     the minute begins with the first increment
POST /v1/kv/session/1?ttl=60          the value stays, and expires in a minute; ttl=never clears the TTL
"""

import re

from kvgossip.api.http.body import read_body
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer
from kvgossip.api.keys.kv import NOT_FOUND_DETAIL
from kvgossip.api.keys.precondition import read_condition
from kvgossip.api.keys.writes import answer_write
from kvgossip.model.ids import Key
from kvgossip.service import operations
from kvgossip.service import validation as changes
from kvgossip.service.caller import Caller

IDEMPOTENCY_HEADER = "Idempotency-Key"
_NO_VALUE = (
    "POST increments a counter (?add=1) or resets a TTL (?ttl=60); to store a value, use PUT (curl -T FILE,"
    " or curl -X PUT -d TEXT)"
)
_NUMBER = re.compile(r"[+-]?[0-9]{1,18}", re.ASCII)


async def post(caller: Caller, request: Request, key: Key, query: Query) -> Answer:
    if "add" in query:
        return await add(caller, request, key, query)
    if "ttl" not in query:
        raise ProblemError(Problem.METHOD_NOT_ALLOWED, _NO_VALUE, headers={"Allow": "GET, HEAD, PUT, DELETE"})
    return await touch(caller, request, key, query)


async def add(caller: Caller, request: Request, key: Key, query: Query) -> Answer:
    """Increment a key or a field, and return the new value."""
    await _refuse_body(request)
    amount = int(query["add"]) if _NUMBER.fullmatch(query["add"].strip()) else None
    condition, name = read_condition(request.headers), request.headers.get(IDEMPOTENCY_HEADER)
    written = await operations.write(
        caller, changes.increment(key, amount, _expiry(caller, query), condition, name)
    )
    assert written is not None  # an increment always writes
    answer = answer_write(caller, key, written, 200, b"%d\n" % (written.number or 0))
    answer.add_headers({"Content-Type": "text/plain"})
    return answer


async def touch(caller: Caller, request: Request, key: Key, query: Query) -> Answer:
    """Reset the TTL of a key, a set or a map."""
    if IDEMPOTENCY_HEADER in request.headers:
        detail = (
            f"{IDEMPOTENCY_HEADER} applies only to increments; resetting a TTL is safe to retry without it"
        )
        raise ProblemError(Problem.BAD_REQUEST, detail)
    await _refuse_body(request)
    change = changes.touch(key, _expiry(caller, query), read_condition(request.headers))
    written = await operations.write(caller, change)
    if written is None:
        raise ProblemError(Problem.NOT_FOUND, NOT_FOUND_DETAIL)
    return answer_write(caller, key, written, 204)


async def _refuse_body(request: Request) -> None:
    if await read_body(request, problem=Problem.VALUE_TOO_LARGE, limit="value_bytes_max"):
        detail = "a POST with add or ttl must have an empty body; send the data in a separate request"
        raise ProblemError(Problem.BAD_BODY, detail)


def _expiry(caller: Caller, query: Query) -> int:
    ttl = query.get("ttl")
    return 0 if ttl == "never" else changes.expiry_after(caller.wall_ms(), ttl)
