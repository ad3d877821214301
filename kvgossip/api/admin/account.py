"""``/v1/account``: the caller's account name and permissions."""

from kvgossip.api.access import permit_of
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, json_response
from kvgossip.runtime.node import Node


async def get(node: Node, request: Request) -> BufferedResponse:
    """Describe the caller. On a node without accounts, ``name`` is null and everything is permitted."""
    permit = permit_of(request)
    return json_response(
        {
            "name": permit.account_name or None,
            "rights": [str(permission) for permission in permit.permissions],
        }
    )
