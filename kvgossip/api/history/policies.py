"""``GET /v1/history`` lists the policies, ``PUT /v1/history/KIND`` sets one, and ``DELETE`` purges a key.

``keep`` is how long a replaced version is retained, or ``off``, and ``versions`` limits their number per key.
"""

from kvgossip.api.http.headers import DELETE_HEADER, means_everything
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json, compact_json_response
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.model.permissions import Action
from kvgossip.service.caller import Caller
from kvgossip.service.history import policies

PARAMETERS = ("prefix", "keep", "versions")


async def get(caller: Caller, request: Request, _: Key, query: Query) -> BufferedResponse:
    return compact_json_response(
        {"policies": [policies.to_json(policy) for policy in policies.list_policies(caller)]}
    )


async def put(kind: Kind, caller: Caller, request: Request, _: Key, query: Query) -> BufferedResponse:
    caller.permit.require((Action.OPERATE,))
    if "prefix" not in query or "keep" not in query:
        detail = (
            "prefix and keep are required, as in ?prefix=config/&keep=30d; an empty prefix covers all keys"
        )
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    prefix = policies.prefix_key(kind, query["prefix"].encode())
    keep, versions = query["keep"], query.get("versions")
    if not query["prefix"] and await policies.keeps_less(caller, prefix, keep, versions):
        check_empty_prefix(request, query)
    await policies.set_policy(caller, prefix, keep, versions)
    request.audit_details = query
    return compact_json_response({"policy": policies.to_json(policies.find_policy(caller, prefix))})


async def purge(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    """Erase the key's old values, which were written before the ``purged_until_ms`` of the response."""
    written = await policies.purge(caller, key, request.replicas)
    # A purge replicates like any write, so members that do not respond may still have the old values.
    unreachable = await policies.unreachable_members(caller)
    return compact_json_response(
        {
            "key": name_of(key).decode(),
            "purged_until_ms": timestamp_ms(written.timestamp),
            "unreachable": unreachable,
        }
    )


async def list_purges(caller: Caller, request: Request, prefix: Key, query: Query) -> BufferedResponse:
    """List one page of the keys under ``prefix`` whose history has been purged."""
    keys, cursor = policies.list_purged(caller, prefix, query.get("cursor"))
    purges: list[Json] = [{"key": key.name.decode(), "purged_until_ms": key.until_ms} for key in keys]
    return compact_json_response({"purges": purges, "cursor": cursor})


def check_empty_prefix(request: Request, query: Query) -> None:
    """Raise ``ProblemError`` if a destructive request selects all keys without confirming it."""
    if not query["prefix"] and not means_everything(request.headers):
        raise ProblemError(
            Problem.BAD_PARAMETER,
            "the prefix is empty, so nothing was changed; check the variable that holds it, or send the"
            f" header {DELETE_HEADER}: all to apply this to all keys",
        )
