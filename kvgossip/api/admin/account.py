"""``/v1/account``: the caller's account name and permissions, and the number of Redis databases."""

from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, json_response
from kvgossip.runtime.node import Node
from kvgossip.service.caller import Caller
from kvgossip.service.keyspace.keyspace import Keyspace
from kvgossip.service.keyspace.naming import available_databases


async def get(node: Node, request: Request) -> BufferedResponse:
    """Describe the caller. On a node without accounts, ``name`` is null and everything is permitted."""
    permit = request.permit
    keyspace = Keyspace(Caller(node))
    keyspace.begin_run()
    return json_response(
        {
            "name": permit.account_name or None,
            "rights": [str(permission) for permission in permit.permissions],
            "redis_databases": len(available_databases(keyspace)),
        }
    )
