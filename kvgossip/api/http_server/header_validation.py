"""The rules that the headers of a request keep, and a memory of headers that kept them.

The parser (httptools, which wraps the one of Node.js) refuses what has no clear end: two lengths, a length
beside chunks, folded lines, single line breaks and so on. These rules are ours:

* HTTP/1.1 has one ``Host``, and no version has two. A second header of another kind that has one value is
  refused too. Two programs on the way of a request might each believe another one.
* The last transfer coding is ``chunked``, and HTTP/1.0 has none. Otherwise nothing tells where the body ends.

Clients send the same headers again and again. So what was found is remembered by their bytes, and the next
request with them needs no parser. That is sound because what follows a head depends on its headers alone:
``api/http_server/request_reader.py`` takes the body apart in the same way, wherever the head came from.

Sources: RFC 9112, sections 3.2 (``Host``), 6.1 and 6.3 (the length of a body), 9.3 (whether a connection
persists).
"""

from multidict import CIMultiDict, CIMultiDictProxy

from kvgossip.api.http.body import is_form
from kvgossip.api.http.head import HTTP_1_1, HttpVersion, RequestHead, SimpleHeaders
from kvgossip.api.http.host import is_valid_host
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.keys.precondition import read_condition
from kvgossip.service.errors import OperationError
from kvgossip.service.validation import checked_content_type

CACHED_HEADS_MAX = 512
"""About 1 MB. A client that changes its headers each time gains nothing, and costs little."""
CACHED_HEAD_BYTES_MAX = 1_024
"""Longer headers are not remembered."""
AMBIGUOUS_LENGTH = (
    "the length of the body is ambiguous; send either Content-Length or Transfer-Encoding: chunked"
)

_NOT_ONE_HOST = "the request must have exactly one Host header"
_SINGLETON_HEADERS = frozenset(
    {
        *("content-length", "content-location", "content-range", "content-type", "host", "max-forwards"),
        *("transfer-encoding", "user-agent"),
    }
)
"""Headers that have one value, and that a request has once."""
_FAST_PATH_HEADERS = frozenset(
    {
        *("host", "connection", "content-length", "content-type", "authorization", "kv-session"),
        *("if-match", "if-none-match", "kv-context"),
        *("user-agent", "accept", "accept-encoding", "accept-language"),
    }
)
"""Headers that a plain request may have."""


def parse_headers(raw: bytes, version: HttpVersion, method: str) -> RequestHead:
    """What headers say that the parser has accepted, without the last line end.

    Raises ``ProblemError`` (400).
    """
    lines = raw.decode("utf-8", "surrogateescape").split("\r\n") if raw else []
    fields = [(name, text.strip(" \t")) for name, _, text in [line.partition(":") for line in lines]]
    by_name = {name.lower(): text for name, text in fields}
    if len(by_name) < len(fields):
        _reject_duplicates([name.lower() for name, _ in fields])
    if version == HTTP_1_1 and "host" not in by_name:
        raise malformed(_NOT_ONE_HOST)
    codings, length = by_name.get("transfer-encoding"), by_name.get("content-length")
    if codings is not None:
        last = codings.rpartition(",")[2].strip(" \t").lower()
        if last != "chunked" or length is not None or version < HTTP_1_1:
            raise malformed(AMBIGUOUS_LENGTH)
    headers = CIMultiDictProxy(CIMultiDict(fields))
    is_simple = version == HTTP_1_1 and len(by_name) == len(fields) and raw.isascii()
    return RequestHead(
        headers=headers,
        version=version,
        content_length=None if length is None else int(length.lstrip("0") or "0"),
        is_chunked=codings is not None,
        has_body=codings is not None or bool(length),
        keep_alive=_keeps_alive(headers, version, method),
        simple=_parse_simple_headers(by_name, headers) if is_simple else None,
    )


class HeadCache:
    """The headers that the clients of one node have sent lately."""

    def __init__(self) -> None:
        self._heads: dict[bytes, RequestHead] = {}
        self.find = self._heads.get
        """The headers that have these bytes; None if they are not known."""

    def store(self, raw: bytes, head: RequestHead) -> None:
        if len(self._heads) >= CACHED_HEADS_MAX:
            self._heads.clear()
        self._heads[raw] = head

    def __len__(self) -> int:
        return len(self._heads)


def malformed(detail: str) -> ProblemError:
    """The answer to what is no request (400). The connection ends with it."""
    return ProblemError(Problem.BAD_REQUEST, detail, must_close=True)


def _reject_duplicates(names: list[str]) -> None:
    """Raise ``ProblemError`` (400) if a header comes twice that has one value."""
    for name in names:
        if name in _SINGLETON_HEADERS and names.count(name) > 1:
            if name == "host":
                raise malformed(_NOT_ONE_HOST)
            if name in ("content-length", "transfer-encoding"):
                raise malformed(AMBIGUOUS_LENGTH)
            raise malformed(f"the request has several {name.title()} headers; send only one")


def _keeps_alive(headers: CIMultiDictProxy[str], version: HttpVersion, method: str) -> bool:
    if method == "CONNECT":
        return False  # what follows is another protocol
    if "Connection" not in headers:
        return version >= HTTP_1_1
    options = {
        option.strip(" \t").lower() for text in headers.getall("Connection") for option in text.split(",")
    }
    return "close" not in options and (version >= HTTP_1_1 or "keep-alive" in options)


def _parse_simple_headers(fields: dict[str, str], headers: CIMultiDictProxy[str]) -> SimpleHeaders | None:
    """None if there is a header that only a handler understands, or a value that it may refuse.

    ``fields`` are the values by the lowered names, and each has come once.
    """
    if not fields.keys() <= _FAST_PATH_HEADERS or "" in fields.values():
        return None
    host = fields["host"]
    if not is_valid_host(host) or fields.get("connection", "keep-alive").lower() != "keep-alive":
        return None
    get = fields.get
    try:
        content_type = checked_content_type(get("content-type", ""))
        condition = read_condition(headers)
    except (ProblemError, OperationError):
        return None
    if is_form(content_type):
        return None  # the handler adds a hint
    return SimpleHeaders(
        host,
        content_type,
        get("authorization", ""),
        get("kv-session", ""),
        condition,
        get("kv-context", ""),
    )
