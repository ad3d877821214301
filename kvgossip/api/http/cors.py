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
from kvgossip.api.http.response import Answer
from kvgossip.api.http.target import split_authority
from kvgossip.runtime.addresses.origin import Host, Origin, OriginError

READING = frozenset({"GET", "HEAD", "OPTIONS"})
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
ANSWER_HEADERS = (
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
PREFLIGHT_S = 7_200
"""How long a browser remembers the answer; some accept no more. Every request is checked all the same."""

_SEEN_CHARS_MAX = 100


def check_name(raw_target: str, headers: MultiMapping[str], names: AllowedHosts) -> None:
    """Raise ``ProblemError`` (421) if the client calls this node by a name that is not one of ``names``."""
    authority = split_authority(raw_target)
    called = headers.get("Host", "") if authority is None else authority
    if called and not names.has(called):
        host = Host.parse(called)
        raise ProblemError(
            Problem.UNKNOWN_HOST,
            f"the request is addressed to {called[:_SEEN_CHARS_MAX]!r}; use the node's IP address, or start"
            f" the node with --allow-host {quote(host.name) if host else 'NAME'}",
        )


def check_page(
    method: str,
    raw_target: str,
    headers: MultiMapping[str],
    allowed: Collection[Origin],
    names: AllowedHosts | None = None,
) -> None:
    """Raise ``ProblemError``: 400 for an invalid ``Host``, 403 for a change that a foreign page asks for.

    ``names`` are those of the node, if it answers to no others.
    """
    check_host(headers)
    if method in READING:
        return
    sites, origins = headers.getall("Sec-Fetch-Site", []), headers.getall("Origin", [])
    if not sites and not origins:
        return
    pages = [_read_origin(text) for text in origins]
    if _are_allowed(pages, allowed):
        return
    host = _asked_host(raw_target, headers)
    if sites:
        is_own = all(site.lower() in ("same-origin", "none") for site in sites)
    else:
        is_own = all(page is not None and host is not None and page.is_at(host) for page in pages)
    if not is_own:
        reason, remedy = "the request comes from a web page of another origin", "to allow it,"
    elif pages and not (host and _is_ours(host, allowed, names)):
        reason, remedy = (
            "the request comes from a web page whose host name could be spoofed by DNS rebinding",
            "use an IP address, or",
        )
    else:
        return
    page = quote(str(pages[0])) if pages and pages[0] else "ORIGIN"
    raise ProblemError(
        Problem.FOREIGN_PAGE,
        f"{reason} ({_describe(headers)}); {remedy} start the node with --allow-origin {page}",
        must_close=True,
    )


def page_headers(headers: MultiMapping[str] | None, allowed: Collection[Origin]) -> Mapping[str, str]:
    """The headers of an answer for web pages. ``headers``: of the request; None if it names no page."""
    if not allowed:
        return {}
    origins = headers.getall("Origin", []) if headers is not None else []
    if not _are_allowed([_read_origin(text) for text in origins], allowed):
        return {"Vary": "Origin"}
    return {
        "Vary": "Origin",
        "Access-Control-Allow-Origin": origins[0],
        "Access-Control-Expose-Headers": ", ".join(ANSWER_HEADERS),
    }


def answer_preflight(method: str, headers: MultiMapping[str], allowed: Collection[Origin]) -> Answer | None:
    """The answer to the preflight of an allowed page; None for any other request."""
    if method != "OPTIONS" or "Access-Control-Request-Method" not in headers:
        return None
    if not _are_allowed([_read_origin(text) for text in headers.getall("Origin", [])], allowed):
        return None
    return Answer(
        204,
        {
            "Access-Control-Allow-Methods": ", ".join(METHODS),
            "Access-Control-Allow-Headers": ", ".join(REQUEST_HEADERS),
            "Access-Control-Max-Age": str(PREFLIGHT_S),
        },
    )


def _is_ours(host: Host, allowed: Collection[Origin], names: AllowedHosts | None) -> bool:
    """True if no foreign page can take the name of ``host``."""
    is_known = names is not None and names.has(host.name)
    return is_known or host.is_fixed or host.name in {origin.name for origin in allowed}


def _read_origin(text: str) -> Origin | None:
    """None for ``null``, and for text that no browser sends."""
    try:
        return Origin.parse(text)
    except OriginError:
        return None


def _are_allowed(pages: list[Origin | None], allowed: Collection[Origin]) -> bool:
    return bool(pages) and all(page in allowed for page in pages)


def _asked_host(raw_target: str, headers: MultiMapping[str]) -> Host | None:
    """The host of the target if that is a whole URL (RFC 9112, section 3.2.2), else of ``Host``.

    None if there is none, or more than one.
    """
    authority = split_authority(raw_target)
    hosts = headers.getall("Host", []) if authority is None else [authority]
    return Host.parse(hosts[0]) if len(hosts) == 1 else None


def _describe(headers: MultiMapping[str]) -> str:
    named = ("Sec-Fetch-Site", "Origin", "Host")
    return ", ".join(
        f"{name}: {text[:_SEEN_CHARS_MAX]}" for name in named for text in headers.getall(name, [])
    )
