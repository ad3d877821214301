"""What the headers of a request say. ``api/http_server/header_validation.py`` has the rules that they keep."""

from typing import NamedTuple

from multidict import CIMultiDictProxy

from kvgossip.node.write_path.operations import NO_CONDITION, Condition


class HttpVersion(NamedTuple):
    """A version of HTTP."""

    major: int
    minor: int


HTTP_1_1 = HttpVersion(1, 1)


class SimpleHeaders(NamedTuple):
    """Headers that name only who asks whom, what the client has seen, and the type of the value.

    A header that is missing is empty here.
    """

    host: str
    content_type: str = ""
    authorization: str = ""
    session: str = ""
    condition: Condition = NO_CONDITION
    context: str = ""


class RequestHead(NamedTuple):
    """The headers of a request, and what follows from them. Requests with the same headers share one."""

    headers: CIMultiDictProxy[str]
    version: HttpVersion
    content_length: int | None
    is_chunked: bool
    has_body: bool
    keep_alive: bool
    simple: SimpleHeaders | None
    """None if there are other headers, so that only a handler can tell what they ask for."""
