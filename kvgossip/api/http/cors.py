"""Which web pages may use the API: a foreign one changes nothing, an allowed one may do everything.

A browser sends the requests of any page, even to a node on the user's own machine. It hides the answer from
the page, but then a write is already done or a node has left. So a request that may change something is
refused if its headers say that it comes from a page elsewhere:

* ``Sec-Fetch-Site`` is set by the browser itself. ``same-origin`` passes, and so does ``none``, which means
  that no page was involved. Browsers send this header only over TLS and to loopback.
* Without it, ``Origin`` must name the host that the request was sent to.
* A page can make its own name point to this machine (DNS rebinding), and then it has the same origin. So with
  an ``Origin``, the ``Host`` must be an IP address, ``localhost``, or the host of an allowed page.

No page can choose these headers. Programs send neither ``Sec-Fetch-Site`` nor ``Origin``, so they are never
refused. Requests that only read are not refused either: without the headers of CORS, no foreign page sees the
answer. But a page that rebinds its name can read, since its GET looks like that of a program.

So once a node has accounts or TLS, it answers only to its own names (``api/http/allowed_hosts.py``), whatever the
request asks for. A page that comes from one of these names is then one of the node's own. ``/livez`` and
``/readyz`` answer to any name, because load balancers make up their own. A request without a ``Host``
(HTTP/1.0) passes too: no browser sends one.

``--allow-origin`` names the pages that may do everything. They get the headers of CORS with every answer, and
an answer to the *preflight*, which browsers send before a request that is not simple.

Sources: ``Sec-Fetch-Site`` at developer.mozilla.org; the rules of ``CrossOriginProtection`` in Go's net/http,
to which we add the one about the ``Host``.
"""

from collections.abc import Collection, Mapping
from shlex import quote

from multidict import MultiMapping

from kvgossip.api.http.allowed_hosts import AllowedHosts
from kvgossip.api.http.host import check_host
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.response import BufferedResponse
from kvgossip.api.http.target import split_authority
from kvgossip.runtime.addresses.origin import Host, Origin, OriginError

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
"""Methods that change nothing, on any path."""
METHODS = ("GET", "HEAD", "PUT", "POST", "PATCH", "DELETE")
REQUEST_HEADERS = (
    "Authorization",
    "Content-Type",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    "Kv-Context",
    "Kv-Session",
    "Last-Event-ID",
)
"""The headers that an allowed page may send, besides those that every page may."""
EXPOSED_HEADERS = (
    "ETag",
    "Kv-Context",
    "Kv-Stamp",
    "Kv-Dot",
    "Kv-Deleted",
    "Kv-Expires",
    "Kv-Session",
    "Kv-Copies",
    "Kv-Hint",
    "Kv-Unrecorded",
    "Kv-Clock-Correction",
    "Retry-After",
    "Allow",
    "Accept-Encoding",
    "WWW-Authenticate",
    "Date",
)
"""The headers of an answer that an allowed page may see, besides those that every page may."""
PREFLIGHT_MAX_AGE_S = 7_200
"""How long a browser remembers the answer; some accept no more. Every request is checked all the same."""

_QUOTED_CHARS_MAX = 100


def check_allowed_host(raw_target: str, headers: MultiMapping[str], allowed_hosts: AllowedHosts) -> None:
    """Raise ``ProblemError`` (421) if the client calls this node by a name that is not one of ``names``."""
    authority = split_authority(raw_target)
    requested = headers.get("Host", "") if authority is None else authority
    if requested and not allowed_hosts.allows(requested):
        host = Host.parse(requested)
        raise ProblemError(
            Problem.UNKNOWN_HOST,
            f"the request is addressed to {requested[:_QUOTED_CHARS_MAX]!r}; use the node's IP address, or start"
            f" the node with --allow-host {quote(host.name) if host else 'NAME'}",
        )


def check_origin(
    method: str,
    raw_target: str,
    headers: MultiMapping[str],
    allowed: Collection[Origin],
    allowed_hosts: AllowedHosts | None = None,
) -> None:
    """Raise ``ProblemError``: 400 for an invalid ``Host``, 403 for a change that a foreign page asks for.

    ``names`` are those of the node, if it answers to no others.
    """
    check_host(headers)
    if method in SAFE_METHODS:
        return
    sites, origins = headers.getall("Sec-Fetch-Site", []), headers.getall("Origin", [])
    if not sites and not origins:
        return
    parsed_origins = [_parse_origin(text) for text in origins]
    if _are_allowed(parsed_origins, allowed):
        return
    host = _requested_host(raw_target, headers)
    if sites:
        is_same_origin = all(site.lower() in ("same-origin", "none") for site in sites)
    else:
        is_same_origin = all(
            origin is not None and host is not None and origin.matches_host(host) for origin in parsed_origins
        )
    if not is_same_origin:
        reason, remedy = "the request comes from a web page of another origin", "to allow it,"
    elif parsed_origins and not (host and _is_trusted_host(host, allowed, allowed_hosts)):
        reason, remedy = (
            "the request comes from a web page whose host name could be spoofed by DNS rebinding",
            "use an IP address, or",
        )
    else:
        return
    origin = quote(str(parsed_origins[0])) if parsed_origins and parsed_origins[0] else "ORIGIN"
    raise ProblemError(
        Problem.FOREIGN_PAGE,
        f"{reason} ({_describe(headers)}); {remedy} start the node with --allow-origin {origin}",
        must_close=True,
    )


def cors_headers(headers: MultiMapping[str] | None, allowed: Collection[Origin]) -> Mapping[str, str]:
    """The headers of an answer for web pages. ``headers``: of the request; None if it names no page."""
    if not allowed:
        return {}
    origins = headers.getall("Origin", []) if headers is not None else []
    if not _are_allowed([_parse_origin(text) for text in origins], allowed):
        return {"Vary": "Origin"}
    return {
        "Vary": "Origin",
        "Access-Control-Allow-Origin": origins[0],
        "Access-Control-Expose-Headers": ", ".join(EXPOSED_HEADERS),
    }


def preflight_response(
    method: str, headers: MultiMapping[str], allowed: Collection[Origin]
) -> BufferedResponse | None:
    """The answer to the preflight of an allowed page; None for any other request."""
    if method != "OPTIONS" or "Access-Control-Request-Method" not in headers:
        return None
    if not _are_allowed([_parse_origin(text) for text in headers.getall("Origin", [])], allowed):
        return None
    return BufferedResponse(
        204,
        {
            "Access-Control-Allow-Methods": ", ".join(METHODS),
            "Access-Control-Allow-Headers": ", ".join(REQUEST_HEADERS),
            "Access-Control-Max-Age": str(PREFLIGHT_MAX_AGE_S),
        },
    )


def _is_trusted_host(host: Host, allowed: Collection[Origin], allowed_hosts: AllowedHosts | None) -> bool:
    """True if no foreign page can take the name of ``host``."""
    is_known = allowed_hosts is not None and allowed_hosts.allows(host.name)
    return is_known or host.is_rebinding_safe or host.name in {origin.name for origin in allowed}


def _parse_origin(text: str) -> Origin | None:
    """None for ``null``, and for text that no browser sends."""
    try:
        return Origin.parse(text)
    except OriginError:
        return None


def _are_allowed(parsed_origins: list[Origin | None], allowed: Collection[Origin]) -> bool:
    return bool(parsed_origins) and all(origin in allowed for origin in parsed_origins)


def _requested_host(raw_target: str, headers: MultiMapping[str]) -> Host | None:
    """The host of the target if that is a whole URL (RFC 9112, section 3.2.2), else of ``Host``.

    None if there is none, or more than one.
    """
    authority = split_authority(raw_target)
    hosts = headers.getall("Host", []) if authority is None else [authority]
    return Host.parse(hosts[0]) if len(hosts) == 1 else None


def _describe(headers: MultiMapping[str]) -> str:
    header_names = ("Sec-Fetch-Site", "Origin", "Host")
    return ", ".join(
        f"{name}: {text[:_QUOTED_CHARS_MAX]}" for name in header_names for text in headers.getall(name, [])
    )
