"""Parsed request headers. ``api/http_server/header_validation.py`` validates and builds them.

The fast path (``api/fast_path.py``) serves simple single-key requests without the router.
"""

from typing import NamedTuple

from multidict import CIMultiDictProxy

from kvgossip.node.write_path.operations import NO_CONDITION, Condition


class HttpVersion(NamedTuple):
    major: int
    minor: int


HTTP_1_1 = HttpVersion(1, 1)


class FastPathHeaders(NamedTuple):
    """The header values of a request that is eligible for the fast path. Missing ones are empty.

    ``session`` is the token in ``Kv-Session``, ``context`` the causal context in ``Kv-Context``, and
    ``condition`` the parsed ``If-Match`` and ``If-None-Match``.
    """

    host: str
    content_type: str = ""
    authorization: str = ""
    session: str = ""
    condition: Condition = NO_CONDITION
    context: str = ""


class RequestHead(NamedTuple):
    """Request headers and the properties derived from them, shared by requests with equal headers."""

    headers: CIMultiDictProxy[str]
    version: HttpVersion
    content_length: int | None
    is_chunked: bool
    has_body: bool
    keep_alive: bool
    fast_path_headers: FastPathHeaders | None
    """None if the request has headers that the fast path cannot handle."""
