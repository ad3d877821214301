"""Validates request headers, and extracts the values that the fast path and the read cache need.

httptools already rejects ambiguous framing, such as two lengths, a length with chunked encoding, folded lines
and bare line feeds. This module adds two rules:

* HTTP/1.1 requires ``Host``. Neither it nor any other single-valued header may be repeated, because a
  proxy and the node might use different values.
* The last transfer coding must be ``chunked``, and HTTP/1.0 allows none. Otherwise the length of the body
  is unknown.

A head is built from its stable headers first, which ``head_cache.py`` keeps, and then from its varying ones.

Sources: RFC 9112, sections 3.2 (``Host``), 6.1 and 6.3 (body length), 9.3 (persistence).
"""

from collections.abc import Sequence

from multidict import CIMultiDict, CIMultiDictProxy

from kvgossip.api.http.cors import is_valid_host
from kvgossip.api.http.headers import ROUTER_HEADERS, SINGLETON_HEADERS, STABLE_HEADERS, VARYING_HEADERS
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import FRAGILE_SEGMENTS_HEADER
from kvgossip.api.http.request import HTTP_1_1, FastPathHeaders, HttpVersion, RequestHead
from kvgossip.api.http.session import SESSION_COOKIE
from kvgossip.api.keys.items import JSON_LINES_TYPE
from kvgossip.api.keys.writes import read_condition
from kvgossip.service.errors import OperationError
from kvgossip.service.validation import checked_content_type

AMBIGUOUS_LENGTH = (
    "the length of the body is ambiguous; send either Content-Length or Transfer-Encoding: chunked"
)

_NOT_ONE_HOST = "the request must have exactly one Host header"
_PLAIN_VARIANT = b" HTTP/1.1"
"""Every variant starts like this, so a method and a target followed by a variant are unambiguous."""
_VARYING_IN_VARIANT = frozenset({"if-match", "if-none-match", "kv-context"})


def parse_headers(raw: bytes, version: HttpVersion, method: str) -> RequestHead:
    """Parse a header block that httptools has accepted, given without its final line ending.

    Raises ``ProblemError`` (400).
    """
    lines = raw.decode("utf-8", "surrogateescape").split("\r\n") if raw else []
    fields = [(name, text.strip(" \t")) for name, _, text in [line.partition(":") for line in lines]]
    by_name = {name.lower(): text for name, text in fields}
    if len(by_name) < len(fields):
        _reject_duplicates([name.lower() for name, _ in fields])
    if version == HTTP_1_1 and "host" not in by_name:
        raise malformed(_NOT_ONE_HOST)
    codings = by_name.get("transfer-encoding")
    length = by_name.get("content-length")
    if codings is not None:
        last = codings.rpartition(",")[2].strip(" \t").lower()
        if last != "chunked" or length is not None or version < HTTP_1_1:
            raise malformed(AMBIGUOUS_LENGTH)
    head = _stable_head(fields, version, method)
    return with_varying(head, [field for field in fields if field[0].lower() in VARYING_HEADERS])


def with_varying(stable: RequestHead, fields: Sequence[tuple[str, str]]) -> RequestHead:
    """Return a new head that also has the varying headers of one request. A length must be valid."""
    headers, common, variant = stable.headers.copy(), stable.fast_path_headers, stable.variant
    length = None
    for name, padded in fields:
        lowercase, text = name.lower(), padded.strip(" \t")
        if lowercase == "content-length":
            length = int(text.lstrip("0") or "0")
        elif lowercase == "cookie":
            if SESSION_COOKIE in text:
                common = None
        elif not text or not text.isascii() or name in headers:
            common = None
        elif variant is not None and lowercase in _VARYING_IN_VARIANT:
            variant += f"\n{lowercase}:{text}".encode()
        headers.add(name, text)
    if common is not None:
        try:
            common = FastPathHeaders(
                common.host,
                common.content_type,
                common.authorization,
                headers.get("Kv-Session", ""),
                read_condition(headers),
                headers.get("Kv-Context", ""),
                common.is_from_browser,
                common.fragile_segments,
            )
        except ProblemError:
            common = None
    if common is None or length:
        variant = None
    return RequestHead(
        CIMultiDictProxy(headers),
        stable.version,
        length,
        stable.is_chunked,
        stable.keep_alive,
        common,
        variant,
    )


def without_varying(head: RequestHead) -> RequestHead:
    """Return the part of a head that other requests may share."""
    return _stable_head(list(head.headers.items()), head.version, "GET")


def malformed(detail: str) -> ProblemError:
    """Return a 400 error that also closes the connection."""
    return ProblemError(Problem.BAD_REQUEST, detail, must_close=True)


def _reject_duplicates(names: list[str]) -> None:
    """Raise ``ProblemError`` (400) if a single-valued header is repeated."""
    for name in names:
        if name in SINGLETON_HEADERS and names.count(name) > 1:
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


def _stable_head(fields: Sequence[tuple[str, str]], version: HttpVersion, method: str) -> RequestHead:
    headers = CIMultiDictProxy(CIMultiDict([field for field in fields if field[0].lower() in STABLE_HEADERS]))
    is_chunked, keep_alive = "Transfer-Encoding" in headers, _keeps_alive(headers, version, method)
    common = _parse_fast_path_headers(headers) if version.major == 1 else None
    accept, origin = headers.get("Accept", "*/*"), headers.get("Origin", "")
    variant = None
    if common is not None and keep_alive and not is_chunked and JSON_LINES_TYPE not in accept.lower():
        variant = _PLAIN_VARIANT
        if origin or accept != "*/*":
            variant += f"\naccept:{accept}\norigin:{origin}".encode()
        if common.fragile_segments:
            variant += f"\nkv-fragile-segments:{common.fragile_segments}".encode()
    return RequestHead(headers, version, None, is_chunked, keep_alive, common, variant)


def _parse_fast_path_headers(headers: CIMultiDictProxy[str]) -> FastPathHeaders | None:
    """Return the stable values for the fast path, or None if a header may cause an error."""
    names = {name.lower() for name in headers}
    if len(names) < len(headers) or not names.isdisjoint(ROUTER_HEADERS):
        return None
    host = headers.get("Host", "")
    if not is_valid_host(host) or not all(text and text.isascii() for text in headers.values()):
        return None
    try:
        content_type = checked_content_type(headers.get("Content-Type", ""))
    except OperationError:
        return None
    if headers.get("Transfer-Encoding", "chunked") != "chunked":
        return None
    is_from_browser = "Origin" in headers or "Sec-Fetch-Site" in headers
    return FastPathHeaders(
        host,
        content_type,
        headers.get("Authorization", ""),
        is_from_browser=is_from_browser,
        fragile_segments=headers.get(FRAGILE_SEGMENTS_HEADER, ""),
    )
