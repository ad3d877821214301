"""``POST /v1/revert/KIND/KEY`` and ``/v1/revert/KIND?prefix=``: bring back a version, or a point in time."""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Json, json_line
from kvgossip.model.ids import Key, kind_of, name_of
from kvgossip.service.caller import Caller
from kvgossip.service.history import revert
from kvgossip.service.history.parsing import format_time
from kvgossip.service.history.revert_plan import Step

OF_KEY = ("to", "ttl", "dry-run")
OF_PREFIX = ("prefix", "to", "dry-run", "cursor")


async def post(caller: Caller, request: Request, key: Key, query: Query) -> Answer:
    is_dry = read_flag(query, "dry-run")
    return _show(
        await revert.revert_key(caller, key, query.get("to", ""), ttl=query.get("ttl"), is_dry=is_dry)
    )


async def post_many(caller: Caller, request: Request, prefix: Key, query: Query) -> Answer:
    if "prefix" not in query:
        detail = "the prefix is missing, so nothing was reverted; an empty prefix stands for all keys"
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    request.connection.stop_with_client()
    to, cursor, is_dry = query.get("to", ""), query.get("cursor"), read_flag(query, "dry-run")
    return _show(await revert.revert_prefix(caller, prefix, to, cursor=cursor, is_dry=is_dry))


def _show(result: revert.Reverted) -> Answer:
    return json_line(
        {
            "to": None if result.to_ms is None else format_time(result.to_ms),
            "keys": [_describe(step) for step in result.steps],
            "unsynchronized": result.unsynchronized,
            "not_covered": [
                {"kind": kind_of(key).name.lower(), "key": name_of(key).decode()}
                for key in result.collections
            ],
            "is_beyond_retention": result.is_beyond_retention,
            "is_partly_covered": result.is_partly_covered,
            "cursor": result.cursor,
        }
    )


def _describe(step: Step) -> Json:
    item: dict[str, Json] = {
        "key": name_of(step.key).decode(),
        "action": step.action.value,
        "versions": [str(dot) for dot in step.versions],
    }
    return item | {"unrecorded": True} if step.is_unrecorded else item
