"""Rejects nonstandard HTTP methods with 501, as opposed to 405 for unsupported standard ones.

The parser accepts some extension methods, such as those of WebDAV, and these reach the router. It rejects all
other unknown methods before a ``Request`` exists.

Sources: RFC 9110, sections 9 and 15.6.2; RFC 5789 (PATCH).
"""

import re

from kvgossip.api.http.problem import Problem, ProblemError

_METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"})
_REQUEST_START = re.compile(rb"[\w!#$%&'*+.^`|~-]+ /")
"""Matches the start of a request line with any method."""
_DETAIL = "use GET to read a key, PUT to write it and DELETE to delete it; method names must be uppercase"


def check_method(method: str) -> None:
    """Raise ``ProblemError`` (501) for a nonstandard method."""
    if method not in _METHODS:
        raise ProblemError(Problem.UNKNOWN_METHOD, _DETAIL)


def unknown_method_error(head: bytes) -> ProblemError | None:
    """Return the error for a method that the parser rejected, or None if ``head`` is not HTTP at all."""
    if _REQUEST_START.match(head):
        return ProblemError(Problem.UNKNOWN_METHOD, _DETAIL, must_close=True)
    return None
