"""``POST /v1/rewinds``: ``kvgossip restore --rollback`` reports what it has changed, for the node's log.

A *rollback* returns the keys of a running cluster to their state in a backup. It is made of ordinary batches,
so only the client knows where it begins and ends. The account in the log line is authenticated; the prefix
and the counts come from the client and are not verified.
"""

import re

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse
from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.permissions import Action
from kvgossip.runtime.node import Node

PARAMETERS = ("prefix", "put", "deleted", "incomplete")
_COUNT = re.compile(r"[0-9]{1,18}")


async def post(node: Node, request: Request, query: Query) -> BufferedResponse:
    """Log ``keys-rewound``. Raises ``ProblemError``: 400, or 403 if the account can write no key at all."""
    permit = request.permit
    permit.require_range((Action.WRITE,), b"")
    put = _read_count(query, "put")
    deleted = _read_count(query, "deleted")
    node.note_bulk_change(
        "keys-rewound",
        permit.account_name,
        prefix=query.get("prefix", "")[:KEY_BYTES_MAX],
        count=put + deleted,
        is_complete=not read_flag(query, "incomplete"),
        put=put,
        deleted=deleted,
    )
    return BufferedResponse(204, {})


def _read_count(query: Query, name: str) -> int:
    text = query.get(name, "0")
    if not _COUNT.fullmatch(text):
        raise ProblemError(Problem.BAD_PARAMETER, f"{name} must be a number of keys with at most 18 digits")
    return int(text)
