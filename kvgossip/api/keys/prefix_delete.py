"""``DELETE /v1/kv?prefix=`` and ``/v1/mv?prefix=``. See ``replica/reads/range_delete.py``.

The response counts the keys that were ``deleted``, those ``kept`` because they were written after the request
began, and as ``unrecorded`` the deletes that could not be added to their key's version history.
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, compact_json_response
from kvgossip.model.ids import Key, kind_of, name_of
from kvgossip.service import bulk_delete, ranges
from kvgossip.service.caller import Caller

PARAMETERS = ("prefix",)


async def delete(caller: Caller, request: Request, prefix: Key, query: Query) -> BufferedResponse:
    kind = kind_of(prefix)
    if not name_of(prefix):
        path = f"/v1/{kind.name.lower()}"
        raise ProblemError(
            Problem.BAD_PARAMETER,
            f"the prefix is missing or empty, so nothing was deleted; DELETE {path}/KEY deletes one key, and"
            f" DELETE {path}?prefix=app/ deletes all keys that start with app/",
        )
    scan = ranges.scan_keys(caller, kind, name_of(prefix))
    result = await bulk_delete.delete_range(caller, scan, request.replicas)
    unrecorded = {"unrecorded": result.unrecorded} if result.unrecorded else {}
    return compact_json_response({"deleted": result.deleted, "kept": result.kept, **unrecorded})
