"""Why there is no answer of a node, and what to do: for people who have written a URL."""

import json
import ssl

from kvgossip.client.errors import NoNode, NotReached, RequestError, SettingError, refused
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.http.response_parser import BrokenResponse, EncodedResponse, NotHttp
from kvgossip.client.nodes.credentials import Access
from kvgossip.client.nodes.node_url import NodeUrl, without_secrets
from kvgossip.errors import ONLY_NODES, why_not_reached

_REDIRECTS = (301, 302, 303, 307, 308)
_GATEWAY_ERRORS = (502, 503, 504)
_PROXY_REJECTIONS = {
    403: ("denied access", "allow this client and this endpoint in its access rules"),
    413: (
        "rejected the request body as too large",
        "send less at once, or raise its limit (nginx: client_max_body_size)",
    ),
    414: ("rejected the URL as too long", "raise its limit (nginx: large_client_header_buffers)"),
    429: ("applied its rate limit", "retry later, or raise the limit"),
    431: ("rejected the headers as too large", "raise its limit on the size of headers"),
}
"""Cause and remedy, by HTTP status."""
_THIS_MACHINE = ("localhost", "::1")


class TimedOut(NotReached):
    """A node was silent for too long."""


class ForeignResponse(NotReached, NoNode):
    """A proxy or another server answered in place of a node. It may have passed the request on."""

    def __init__(self, message: str, *, may_be_done: bool, status: int) -> None:
        RequestError.__init__(self, message)
        self.may_be_done = may_be_done
        self.status = status


def not_reached(url: NodeUrl, access: Access, error: Exception, *, may_be_done: bool = True) -> NotReached:
    """What ended a request at the node with this URL."""
    kind = TimedOut if isinstance(error, TimeoutError) else NotReached
    return kind(f"{url.shown}: {_why(url, access, error)}", may_be_done=may_be_done)


def check_is_node(url: NodeUrl, access: Access, request: Request, reply: Reply) -> None:
    """Raise ``RequestError`` if the response does not come from the API of a node, or rejects the account.

    A proxy's 404 must not look like a missing key, nor its maintenance page like a value.
    """
    status = reply.status
    if status < 300 and "\nKv-" in reply.headers.text and request.target.startswith("/v1/kv/"):
        return  # the usual case, which none of the checks below can reject
    if status in _REDIRECTS:
        where = without_secrets(reply.headers.get("Location", "nowhere"))
        raise SettingError(f"{url.shown}: the server redirects to {where}; correct {access.names.url}")
    if status == 401 and reply.is_problem:
        said = reply.detail or "authentication failed"
        reason = f"{said}; {access.how_to_show_an_account(url)}"
        raise refused(f"{url.shown}: {reason}", status=status, problem=reply.problem)
    if status == 404 and url.path and reply.problem == "unknown-path":
        reason = f"the node has no such endpoint; remove {url.path} from the URL"
        raise SettingError(f"{url.shown}: {reason}, or upgrade the node if a proxy needs that path")
    if status < 400:
        if _is_cut_off(request, reply):
            raise NotReached(f"{url.shown}: the connection broke", may_be_done=True)
        if not request.must_be_from_node or _is_from_node(request, reply):
            return
    elif reply.is_problem and not _has_lost_its_path(request, reply):
        return
    if status in _GATEWAY_ERRORS:
        reason = f"a proxy responded, but it could not reach a node (HTTP status {status})"
        raise NotReached(f"{url.shown}: {reason}", may_be_done=True, status=status)
    if status == 401:
        reason = "a proxy requires a user name and password; use https://user:password@host"
        if access.has_token:
            reason += ", which sends them instead of the token"
        if url.credentials is not None:
            reason = f"the proxy rejected this user name and password; correct {access.names.url}"
        raise SettingError(f"{url.shown}: {reason}")
    is_peer_port = reply.body.startswith(ONLY_NODES.encode())
    if is_peer_port:
        reason = "this is the peer port; use the client port, which --listen sets (7700 by default)"
    elif status in _PROXY_REJECTIONS:
        cause, remedy = _PROXY_REJECTIONS[status]
        reason = f"a proxy {cause} (HTTP status {status}); {remedy}"
    else:
        reason = f"the server is not a kvgossip node (HTTP status {status}); correct {access.names.url}"
    raise ForeignResponse(f"{url.shown}: {reason}", may_be_done=not is_peer_port, status=status)


def _is_from_node(request: Request, reply: Reply) -> bool:
    """Whether a success has any mark of a node. Proxies may replace some headers, so one mark is enough."""
    headers = reply.headers
    if "\nkv-" in headers.text.lower():
        return True
    if "sandbox" in headers.get_all("Content-Security-Policy"):
        return True
    if request.target == "/readyz":
        return reply.body.startswith(b"ok\n")
    if _names_a_value(request):
        return False  # a value may have any type
    if request.is_streamed or request.target == "/v1/batch":
        return headers.media_type == "application/x-ndjson"
    return headers.media_type == "application/json" and not request.session


def _is_cut_off(request: Request, reply: Reply) -> bool:
    """Whether a JSON document is incomplete. HTTP cannot tell that of a body that has no length."""
    headers = reply.headers
    if "Content-Length" in headers or "Transfer-Encoding" in headers or not reply.body:
        return False
    if headers.media_type != "application/json" or _names_a_value(request):
        return False
    try:
        json.loads(reply.body)
    except ValueError:
        return True
    return False


def _names_a_value(request: Request) -> bool:
    return request.target.startswith("/v1/kv/") or "field=" in request.target


def _has_lost_its_path(request: Request, reply: Reply) -> bool:
    """Whether a proxy has rewritten the path of a key, which every node knows."""
    if reply.status != 404 or b"unknown-path" not in reply.body:  # spares a missing key the JSON parser
        return False
    return request.target.startswith("/v1/kv/") and reply.problem == "unknown-path"


def _why(url: NodeUrl, access: Access, error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return access.why_no_tls(error)
    if isinstance(error, BrokenResponse):
        return "the connection broke"
    if isinstance(error, EncodedResponse):
        return f"the response has the unsupported {error}; turn off compression in the proxy"
    if isinstance(error, NotHttp):
        return f"the server does not speak HTTP; correct {access.names.url}"
    is_here = url.host in _THIS_MACHINE or url.host.startswith("127.")
    return why_not_reached(error, if_it_runs="" if is_here else "its --listen may be on loopback")
