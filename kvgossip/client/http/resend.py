"""Decides when a connection sends a request to the same node again. It does no I/O.

That happens if an idle connection turns out to be broken, if a proxy merges the slashes of a key, and if the
token file has changed. ``failover`` decides about other nodes.
"""

from collections.abc import Callable, Generator

from kvgossip.client.errors import RequestError
from kvgossip.client.http.connection_errors import PATH_REJECTIONS, ForeignResponse
from kvgossip.client.http.redirects import REDIRECTS, may_repeat_escaped, needs_probe, probe_of
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.http.response_parser import ResponseError
from kvgossip.client.http.urls import escape_empty_segments
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.node_url import NodeUrl

_REWRITES = (400, *REDIRECTS)
_DENIALS = (401, 403)
RESEND_STATUSES = frozenset((*_REWRITES, *_DENIALS))
"""The statuses after which ``Resends`` may have a request to send."""


def may_reconnect(request: Request, error: Exception) -> bool:
    """Whether a request that has failed on a reused connection is sent again over a new one."""
    return isinstance(error, ConnectionError | ResponseError) and request.is_retryable


class Resends:
    """The requests that follow a response with one of ``RESEND_STATUSES``."""

    def __init__(
        self,
        url: NodeUrl,
        credentials: ClientCredentials,
        request: Request,
        sent_token: str | None,
        close: Callable[[], None],
    ) -> None:
        self._url = url
        self._credentials = credentials
        self._request = request
        self._close = close
        self._steps = self._with_current_token(sent_token)
        next(self._steps)  # the caller has already sent this request

    def next_step(self, outcome: HttpResponse | RequestError) -> Request | HttpResponse:
        """Take the outcome of a request. Return the next request or the final response, or raise an error."""
        try:
            if isinstance(outcome, RequestError):
                return self._steps.throw(outcome)
            return self._steps.send(outcome)
        except StopIteration as stop:
            response: HttpResponse = stop.value
            return response

    def _with_current_token(self, sent_token: str | None) -> Generator[Request, HttpResponse, HttpResponse]:
        """If a node denies access, read the token file again, and repeat the request with a new token.

        That is safe for writes too, because a node applies no write that it denies. A body that comes from an
        iterator cannot be sent twice.
        """
        first = yield from self._with_intact_path()
        is_denied = first.status in _DENIALS and first.is_problem
        has_new_token = is_denied and self._credentials.refresh_token(sent_token)
        if not has_new_token or not isinstance(self._request.body_chunks, list | None):
            return first
        second = yield from self._with_intact_path()
        if (first.status, second.status) != (403, 401):
            return second
        self._credentials.token = sent_token  # the node knows that token, but not the new one
        return first

    def _with_intact_path(self) -> Generator[Request, HttpResponse, HttpResponse]:
        """If a node's 400 or a redirect shows that a proxy merges slashes, repeat with the slashes escaped.

        That is safe for writes too, except that a 302 needs a probe (``redirects.py``). The response to a
        HEAD has no body to name the problem, but a read can always be repeated.
        """
        url, request = self._url, self._request
        response = yield request
        target = escape_empty_segments(request.target)
        if response.status not in _REWRITES or target == request.target:
            return response
        is_refused = response.problem == "bad-target" or (request.method == "HEAD" and response.is_problem)
        if not is_refused and not may_repeat_escaped(url, request, response):
            return response
        if needs_probe(request, response):
            probe = probe_of(request)
            try:
                probed = yield probe
            except RequestError:  # raising it could send the write to another node
                return response
            if probed.status != 302 or not may_repeat_escaped(url, probe, probed):
                return response
        response = yield request._replace(target=target)
        if response.status not in PATH_REJECTIONS or response.is_problem:
            return response
        self._close()
        raise ForeignResponse(
            f"{url.redacted}: a proxy merges the slashes of this key, and rejects them as %2F (HTTP status"
            f" {response.status}); make it forward paths unchanged (Apache: nocanon in ProxyPass; Traefik:"
            " sanitizePath=false; Envoy: merge_slashes: false), or use a batch",
            maybe_applied=True,
            status=response.status,
        )
