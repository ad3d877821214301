"""``/v1/account``: who asks, and what they may do."""

from kvgossip.api.access import permit_of
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, json_response
from kvgossip.runtime.node import Node


async def get(node: Node, request: Request) -> BufferedResponse:
    """``name`` is null on a node without accounts, where everybody may do everything."""
    permit = permit_of(request)
    return json_response(
        {
            "name": permit.account_name or None,
            "rights": [str(permission) for permission in permit.permissions],
        }
    )
