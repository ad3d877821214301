"""How long both kinds of connection wait for a response. A timeout must not limit the size of a job.

A batch shows its progress by streaming results, so only a silence ends it. The delete of a prefix, set or map
responds only when it is done. Whenever its timeout passes, the client therefore counts what is left, over a
second connection, and keeps waiting if the count has fallen. A health check alone would not do: it would keep
the client waiting forever on a connection that a firewall has dropped.
"""

from math import inf

from kvgossip.client.errors import RequestError
from kvgossip.client.http.request import HttpResponse, Request

DEFAULT_WRITE_WAIT_S = 1.5
"""The longest time that a node waits for its peers if a write has ``copies``, but no ``max-wait``."""
RESPONSE_MARGIN_S = 0.5
"""The time for a node to respond once it has stopped waiting for its peers."""
COUNT_WAIT_S = 30.0
"""The additional time for counting a large range, on a node that has just shown that it is running."""


def peer_wait_s(request: Request) -> float:
    """Return what to add to the client's timeout, so that the node's own wait ends first."""
    if request.method in ("GET", "HEAD") or not request.has_copies:
        return request.wait_s
    if "&max-wait=" not in request.target:
        return max(request.wait_s, DEFAULT_WRITE_WAIT_S)
    # A batch or a range delete may wait that long to catch up, and again for its first confirmation.
    return request.wait_s * (2 if request.is_multi_key else 1)


def fail_fast_timeout_s(request: Request, timeout_s: float) -> float:
    """Return the silence after which a ``fail_fast`` request moves on to the next node.

    A write or a batch stays while its node may be waiting for peers, since the next node would start over.
    """
    if request.method in ("GET", "HEAD") or not (wait_s := peer_wait_s(request)):
        return timeout_s
    return max(timeout_s, wait_s + RESPONSE_MARGIN_S)


class DeleteProgress:
    """Decides whether a range delete that has not responded yet is still advancing."""

    def __init__(self, request: Request) -> None:
        path, _, query = request.target.partition("?")
        prefix = [parameter for parameter in query.split("&") if parameter.startswith("prefix=")]
        count = Request("GET", f"{path}?{'&'.join([*prefix, 'count'])}", wait_s=COUNT_WAIT_S)
        self.probes = (Request("GET", "/readyz", fail_fast=True), count)
        """The requests to send, in order. The first one times out early if the node is frozen."""
        self._remaining_count = inf

    def has_advanced(self, response: HttpResponse) -> bool:
        """Record the count from the last progress probe. The first has no predecessor, and always passes."""
        try:
            count = int(response.json()["count"])
        except ValueError, KeyError, TypeError, RequestError:  # the account may lack the permission to read
            return False
        previous_count, self._remaining_count = self._remaining_count, count
        return count < previous_count
