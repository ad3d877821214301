"""The last step of every request: it is counted, and its answer gets the headers that all answers have."""

from multidict import MultiMapping

from kvgossip.api.http.cors import cors_headers
from kvgossip.api.http.response import BufferedResponse, Response
from kvgossip.runtime.node import Node


def finalize_request(
    node: Node,
    path_label: str,
    method: str,
    response: Response,
    request_headers: MultiMapping[str] | None = None,
) -> None:
    """Count a request, and add the headers that depend on the node or the web page, not on what was asked.

    ``path_label`` is the path without the key. ``request_headers`` is None if the request names no web page.
    A stream has sent its headers by itself, these among them (``api/streaming_response.py``).
    """
    node.measures.requests[path_label, method, response.status] += 1
    correction_ms = node.replica.clock_correction_ms
    if correction_ms and isinstance(response, BufferedResponse):
        response.add_headers({"Kv-Clock-Correction": str(correction_ms)})
    if node.allowed_origins and isinstance(response, BufferedResponse):
        response.add_headers(cors_headers(request_headers, node.allowed_origins))
