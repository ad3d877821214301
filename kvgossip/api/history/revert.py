"""``POST /v1/revert/KIND/KEY`` and ``/v1/revert/KIND?prefix=``: revert to a version or a time.

``RevertResult`` in ``service/history/revert_plan.py`` defines the fields of the response.
"""

from kvgossip.api.history.policies import check_empty_prefix
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, compact_json_response
from kvgossip.model.ids import Key
from kvgossip.service.caller import Caller
from kvgossip.service.history import revert

KEY_PARAMETERS = ("to", "ttl", "dry-run")
PREFIX_PARAMETERS = ("prefix", "to", "dry-run", "cursor")


async def post(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    is_dry_run = read_flag(query, "dry-run")
    result = await revert.revert_key(
        caller, key, query.get("to", ""), ttl=query.get("ttl"), is_dry_run=is_dry_run
    )
    return compact_json_response(result.to_json())


async def post_many(caller: Caller, request: Request, prefix: Key, query: Query) -> BufferedResponse:
    """Revert one page of the keys with a prefix. The client continues with the returned ``cursor``."""
    if "prefix" not in query:
        detail = "the prefix is missing, so nothing was reverted; an empty prefix stands for all keys"
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    to, cursor, is_dry_run = query.get("to", ""), query.get("cursor"), read_flag(query, "dry-run")
    if not is_dry_run:
        check_empty_prefix(request, query)
    result = await revert.revert_prefix(caller, prefix, to, cursor=cursor, is_dry_run=is_dry_run)
    return compact_json_response(result.to_json())
