"""The last step of every request: updates metrics and adds the common response headers.

``Kv-Clock-Correction`` is the offset that a node adds to its wall clock when most peers disagree with it.
"""

from multidict import MultiMapping

from kvgossip.api.http.cors import cors_headers
from kvgossip.api.http.response import BufferedResponse, Response
from kvgossip.runtime.node import Node

DATA_PATHS = ("/v1/kv", "/v1/mv", "/v1/set", "/v1/map", "/v1/keys", "/v1/batch")


def finalize_request(
    node: Node,
    path_label: str,
    method: str,
    response: Response,
    request_headers: MultiMapping[str],
) -> None:
    """Count a request, and add the clock correction and CORS headers to its response.

    ``path_label`` is the path without the key. A streaming response has already sent these headers itself
    (``api/streaming_response.py``).
    """
    node.measures.requests[path_label, method, response.status] += 1
    correction_ms = node.replica.wall_clock.offsets.correction_ms
    if correction_ms and isinstance(response, BufferedResponse):
        response.add_headers({"Kv-Clock-Correction": str(correction_ms)})
    if node.allowed_origins and isinstance(response, BufferedResponse):
        response.add_headers(cors_headers(request_headers, node.allowed_origins))
