"""Recognizes a proxy's redirect that only merges the slashes of a key, as in ``/v1/kv//app/db``.

The client never requests a ``Location``, because it names another key. It repeats the request at the same
URL with the slashes escaped, which is safe under two conditions:

* The redirect changes nothing else. One to another server or path is a rule that escaping would evade.
* A write has not been applied. 301, 307 and 308 say so, whereas 303 reports a processed request (RFC 9110,
  section 15.4). 302 is used for both, so it counts only if the proxy redirects a read in the same way.
"""

import re
from urllib.parse import unquote_to_bytes, urlsplit

from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.nodes.node_url import NodeUrl

REDIRECTS = (301, 302, 303, 307, 308)
_ORIGIN = re.compile(r"(?:https?:)?//[^/?#]*|", re.IGNORECASE)


def may_repeat_escaped(url: NodeUrl, request: Request, response: HttpResponse) -> bool:
    """Whether ``response`` redirects to the merged path, and shows no sign that a write was applied."""
    if response.status not in REDIRECTS or not redirects_to_merged_path(url, request, response):
        return False
    location = response.headers.get("Location", "")
    return _is_same_server(url, location) and (_is_read(request) or not _is_processed(response))


def needs_probe(request: Request, response: HttpResponse) -> bool:
    """Whether a write may be repeated only if the result of ``probe_of`` is redirected too."""
    return response.status == 302 and not _is_read(request)


def may_be_applied(url: NodeUrl, request: Request, response: HttpResponse) -> bool:
    """Whether a write that ends with this redirect may have reached a node.

    A 302 to another page, as for a login or maintenance, is taken as the proxy's refusal.
    """
    if needs_probe(request, response) and redirects_to_merged_path(url, request, response):
        return True
    return not _is_read(request) and _is_processed(response)


def probe_of(request: Request) -> Request:
    """Return a read of the same path. A proxy that redirects it does so because of the path alone."""
    return Request("HEAD", request.target.partition("?")[0], fail_fast=request.fail_fast)


def redirects_to_merged_path(url: NodeUrl, request: Request, response: HttpResponse) -> bool:
    """Whether the path of ``Location`` is that of ``request`` with fewer repeated slashes."""
    path, separator, query = request.target.partition("?")
    location = _ORIGIN.sub("", response.headers.get("Location", ""), count=1)
    spellings = (
        unquote_to_bytes(location.partition("?")[0].encode("latin-1")),
        location.removesuffix(separator + query).encode("latin-1"),  # nginx's $uri is already decoded
    )
    # A proxy behind another one may not see the path under which the node is mounted.
    sent_paths = (unquote_to_bytes(url.path + path), unquote_to_bytes(path))
    return "//" in path and any(
        len(spelling) < len(sent) and _merge_slashes(spelling) == _merge_slashes(sent)
        for spelling in spellings
        for sent in sent_paths
    )


def _is_same_server(url: NodeUrl, location: str) -> bool:
    """A proxy behind a port mapping or a TLS terminator names its own default port, and plain HTTP."""
    try:
        parts = urlsplit(location)
        return (
            parts.hostname in (None, url.host)
            and parts.port in (None, url.port)
            and (url.is_encrypted or parts.scheme != "https")
        )
    except ValueError:
        return False


def _is_processed(response: HttpResponse) -> bool:
    return response.status == 303 or "\nkv-" in response.headers.text.lower()


def _is_read(request: Request) -> bool:
    return request.method in ("GET", "HEAD")


def _merge_slashes(path: bytes) -> bytes:
    return re.sub(b"/+", b"/", path)
