"""CORS, and protection against cross-site request forgery (CSRF) and DNS rebinding.

A browser sends requests from any page, even to a node on the user's own machine. It hides the response from
the page, but by then a write has happened or a node has left the cluster. Requests with unsafe methods are
therefore rejected if their headers show another origin:

* The browser sets ``Sec-Fetch-Site``, but only over TLS and to loopback. The accepted values are
  ``same-origin`` and ``none``, which means that no page was involved.
* Without that header, ``Origin`` must match the host that the request was sent to.
* A page can become same-origin by pointing its own name at this machine (DNS rebinding). If there is an
  ``Origin``, the ``Host`` must therefore be an IP address, a name that nobody can register, such as
  ``localhost``, or the host of an allowed origin.

Pages cannot forge these headers. Non-browser clients send neither, so they always pass. Reads pass too,
because without CORS headers another origin cannot see the response.

The GET of a page that uses DNS rebinding looks like any other client's, except that it names the attacker's
domain. Every node therefore rejects an unknown host name with a domain (``AllowedHosts``). One with accounts
or TLS also rejects those without, and trusts pages served under the allowed names. ``/livez`` and ``/readyz``
are exempt, because load balancers send arbitrary names. So are HTTP/1.0 requests without ``Host``, which
browsers never send.

Origins listed in ``--allow-origin`` have full access. They get CORS headers on every response, and their
preflight requests succeed.

Sources: ``Sec-Fetch-Site`` at developer.mozilla.org; the rules of ``CrossOriginProtection`` in Go's net/http,
to which we add the ``Host`` rule.
"""

import re
from collections.abc import Collection, Mapping
from shlex import quote
from socket import gethostname

from multidict import MultiMapping

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import split_authority
from kvgossip.api.http.response import BufferedResponse
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.origin import Host, OriginError, WebOrigin
from kvgossip.runtime.node import Node

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
METHODS = ("GET", "HEAD", "PUT", "POST", "PATCH", "DELETE")
REQUEST_HEADERS = (
    "Authorization",
    "Content-Type",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    "Kv-Context",
    "Kv-Delete",
    "Kv-Fragile-Segments",
    "Kv-Session",
    "Last-Event-ID",
    "Prefer",
)
"""Request headers that an allowed origin may send, in addition to the CORS-safelisted ones."""
EXPOSED_HEADERS = (
    "ETag",
    "Kv-Context",
    "Kv-Siblings",
    "Kv-Stamp",
    "Kv-Dot",
    "Kv-Deleted",
    "Kv-Expires",
    "Kv-Session",
    "Kv-Copies",
    "Kv-Missing",
    "Kv-Unrecorded",
    "Kv-Clock-Correction",
    "Kv-Cluster-Id",
    "Kv-Health",
    "Kv-Cut-Off",
    "Retry-After",
    "Allow",
    "Accept-Encoding",
    "WWW-Authenticate",
    "Date",
)
"""Response headers that an allowed origin may read, in addition to the CORS-safelisted ones."""
PREFLIGHT_MAX_AGE_S = 7_200
"""How long browsers cache a preflight; some allow no more. Every request is still checked."""

_QUOTED_CHARS_MAX = 100


# -- origins


def check_origin(
    method: str,
    raw_target: str,
    headers: MultiMapping[str],
    allowed: Collection[WebOrigin],
    allowed_hosts: AllowedHosts | None = None,
) -> None:
    """Raise ``ProblemError``: 400 for an invalid ``Host``, 403 for a cross-origin write.

    Pass ``allowed_hosts`` only if the node enforces them.
    """
    _check_host(headers)
    if method in SAFE_METHODS:
        return
    sites = headers.getall("Sec-Fetch-Site", [])
    origins = headers.getall("Origin", [])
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


def cors_headers(headers: MultiMapping[str] | None, allowed: Collection[WebOrigin]) -> Mapping[str, str]:
    """Return the CORS response headers. The request's ``headers`` may be None if it has no origin."""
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
    method: str, headers: MultiMapping[str], allowed: Collection[WebOrigin]
) -> BufferedResponse | None:
    """Return the response to a preflight from an allowed origin, or None for any other request."""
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


def _is_trusted_host(host: Host, allowed: Collection[WebOrigin], allowed_hosts: AllowedHosts | None) -> bool:
    """Return True if an untrusted page cannot use ``host`` for DNS rebinding."""
    is_known = allowed_hosts is not None and allowed_hosts.allows(host.name)
    return is_known or host.is_rebinding_safe or host.name in {origin.name for origin in allowed}


def _parse_origin(text: str) -> WebOrigin | None:
    """Return None for ``null`` or a malformed origin."""
    try:
        return WebOrigin.parse(text)
    except OriginError:
        return None


def _are_allowed(parsed_origins: list[WebOrigin | None], allowed: Collection[WebOrigin]) -> bool:
    return bool(parsed_origins) and all(origin in allowed for origin in parsed_origins)


def _requested_host(raw_target: str, headers: MultiMapping[str]) -> Host | None:
    """Return the host from an absolute-form target (RFC 9112, section 3.2.2), or else from ``Host``.

    Return None unless there is exactly one.
    """
    authority = split_authority(raw_target)
    hosts = headers.getall("Host", []) if authority is None else [authority]
    return Host.parse(hosts[0]) if len(hosts) == 1 else None


def _describe(headers: MultiMapping[str]) -> str:
    header_names = ("Sec-Fetch-Site", "Origin", "Host")
    return ", ".join(
        f"{name}: {text[:_QUOTED_CHARS_MAX]}" for name in header_names for text in headers.getall(name, [])
    )


# -- host names


_HOST = re.compile(
    r"(?:\[[0-9A-Fa-f:.]+(?:%[\w.~%-]+)?\]|(?:[\w.~!$&'()*+,;=-]|%[0-9A-Fa-f]{2})*)(?::[0-9]*)?", re.ASCII
)
_QUOTED_HOST_CHARS_MAX = 100


_CACHE_SIZE_MAX = 256


def is_valid_host(text: str) -> bool:
    return _HOST.fullmatch(text) is not None


def _check_host(headers: MultiMapping[str]) -> None:
    """Raise ``ProblemError`` (400) for an invalid ``Host``. Duplicates were rejected during parsing.

    A proxy and the node might interpret an invalid value differently. An empty value is valid: clients send
    it when the target has no host.

    Sources: RFC 9112, section 3.2; RFC 3986, section 3.2.2 (host syntax); RFC 6874 (IPv6 zone identifiers).
    """
    text = headers.get("Host", "")
    if not is_valid_host(text):
        excerpt = text[:_QUOTED_HOST_CHARS_MAX].encode("ascii", "backslashreplace").decode()
        raise ProblemError(
            Problem.BAD_REQUEST,
            f"the Host header '{excerpt}' is invalid; it must be a host name or IP address with an optional"
            " port",
            must_close=True,
        )


async def check_allowed_host(
    raw_target: str, headers: MultiMapping[str], allowed_hosts: AllowedHosts
) -> None:
    """Raise ``ProblemError`` (421) unless ``allowed_hosts`` accepts the requested host."""
    authority = split_authority(raw_target)
    requested = headers.get("Host", "") if authority is None else authority
    if allowed_hosts.accepts(requested):
        return
    host = Host.parse(requested)
    if host is not None and await allowed_hosts.is_canonical_name(host.name):
        return
    name = quote(host.name) if host else "NAME"
    raise ProblemError(
        Problem.UNKNOWN_HOST,
        f"the request is addressed to {requested[:_QUOTED_CHARS_MAX]!r}; use the node's IP address,"
        f" or start the node with --allow-host {name} (KVGOSSIP_ALLOW_HOST={name})",
    )


class AllowedHosts:
    """The host names under which clients may address a node.

    They are those that are safe from DNS rebinding, the machine's short and fully qualified name, the hosts
    that the node listens on or advertises, those in ``seeds``, ``allow_host`` and ``allow_origin``, and the
    names in the node's certificate, where ``*`` matches one label.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        settings = node.settings
        endpoints = (settings.listen, settings.advertise_api, settings.advertise_peer, *settings.seeds)
        self._names = {
            _normalize(name)
            for name in (
                gethostname(),
                *(Endpoint.parse(text).host for text in endpoints if text),
                *settings.allow_host,
                *(origin.name for origin in settings.allowed_origins),
            )
        }
        self._certificate_names: Collection[str] = ()
        self._allowed: set[str] = set()
        """Recent authorities that name this node. Refusals are not kept: the node may learn a name."""
        self.accepted: set[str] = set()
        """Recent authorities that ``accepts`` has passed. It is valid only while ``is_enforced`` is false."""

    @property
    def is_enforced(self) -> bool:
        """True if the node has accounts (``guard``) or TLS, so that even a name like ``n1`` must be known."""
        return self._node.guard is not None or self._node.settings.tls_cert is not None

    def accepts(self, authority: str) -> bool:
        """True if a request may be addressed to ``authority``, which is empty if it names no host."""
        if self._node.guard is not None or self._node.settings.tls_cert is not None:  # saves a call
            return self.allows(authority) or not authority
        if authority not in self.accepted:
            if _has_domain(authority) and not self.allows(authority):
                return False
            _remember(self.accepted, authority)
        return True

    def allows(self, authority: str) -> bool:
        """True if ``authority``, a host with or without a port, names this node."""
        certificate_names = self._current_certificate_names()
        if certificate_names != self._certificate_names:
            self._certificate_names = certificate_names
            self._allowed.clear()
        if authority not in self._allowed:
            if not self._matches(authority):
                return False
            _remember(self._allowed, authority)
        return True

    async def is_canonical_name(self, name: str) -> bool:
        """True for the machine's fully qualified name. Once it is found, ``allows`` knows it too."""
        await self._node.canonical_name.look_up_for(name)
        return self.allows(name)

    def _matches(self, authority: str) -> bool:
        if authority.startswith("["):
            return True  # an IPv6 address, perhaps with a zone
        host = Host.parse(authority)
        if host is None:
            return False
        _, _, parent_domain = host.name.partition(".")
        certificate_names = {_normalize(name) for name in self._certificate_names}
        return (
            host.is_rebinding_safe
            or host.name in self._names | certificate_names
            or f"*.{parent_domain}" in certificate_names
            or host.name in map(_normalize, self._node.discovered_names())
        )

    def _current_certificate_names(self) -> Collection[str]:
        tls = self._node.client_tls
        return () if tls is None else tls.names


def _has_domain(authority: str) -> bool:
    """False for a name that no stranger can register, such as ``n1`` or ``app.localhost``."""
    host = Host.parse(authority)
    return "." in authority and not (host is not None and host.name.endswith(".localhost"))


def _remember(authorities: set[str], authority: str) -> None:
    if len(authorities) >= _CACHE_SIZE_MAX:
        authorities.clear()
    authorities.add(authority)


def _normalize(name: str) -> str:
    return name.lower().removesuffix(".")
