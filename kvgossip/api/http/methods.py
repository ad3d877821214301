"""Which methods there are: one that a path does not serve is 405, and one that HTTP does not have is 501.

The parser knows some methods of WebDAV and others, which reach the router. It refuses all that it does not
know, before there is a request.

Sources: RFC 9110, sections 9 and 15.6.2; RFC 5789 (PATCH).
"""

import re

from kvgossip.api.http.problem import Problem, ProblemError

_METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"})
_REQUEST_START = re.compile(rb"[\w!#$%&'*+.^`|~-]+ /")
"""How a request begins, whatever its method."""
_DETAIL = "use GET to read a key, PUT to write it and DELETE to delete it; method names must be uppercase"


def check_method(method: str) -> None:
    """Raise ``ProblemError`` (501) for a method that HTTP does not have."""
    if method not in _METHODS:
        raise ProblemError(Problem.UNKNOWN_METHOD, _DETAIL)


def unknown_method_error(head: bytes) -> ProblemError | None:
    """The answer to ``head``, which the parser refused for its method; None if it is no request at all."""
    if _REQUEST_START.match(head):
        return ProblemError(Problem.UNKNOWN_METHOD, _DETAIL, must_close=True)
    return None
