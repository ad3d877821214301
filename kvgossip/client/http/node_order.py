"""The order in which a client tries its nodes, based on their recent successes and failures.

Threads and signal handlers share it without a lock. Each change is one atomic step, and the worst result of a
race is a request that tries the nodes in a less useful order.
"""

import time
from collections.abc import Sequence

from kvgossip.client.http.request import Request
from kvgossip.client.nodes.node_url import NodeUrl

AVOID_DURATION_S = 30.0
"""How long a node that has timed out is tried last."""
PIN_DURATION_S = 60.0
"""How long retries of an increment with an unknown outcome must go to the same node.

Another node may not know its idempotency key yet, and would count it again. The pin expires because the first
node may never return.
"""
PINS_MAX = 4_096


class NodeOrder:
    """A rotation of node URLs that starts with the node that responded most recently."""

    def __init__(self, urls: Sequence[NodeUrl]) -> None:
        self._urls = tuple(urls)
        self._first_index = 0
        self._avoided_until_s: dict[NodeUrl, float] = {}
        self._pins: dict[tuple[str | None, str], tuple[NodeUrl, float]] = {}
        """Maps an idempotency key and a request target to the pinned node and the pin's expiry time."""

    def order(self) -> tuple[NodeUrl, ...]:
        """Return the rotation from the preferred node on, with those that recently timed out last."""
        first = self._first_index
        urls = self._urls[first:] + self._urls[:first]
        return tuple(sorted(urls, key=self.is_avoided)) if self._avoided_until_s else urls

    @property
    def first(self) -> NodeUrl:
        return self.order()[0]

    def prefer(self, url: NodeUrl) -> None:
        """Try ``url`` first from now on, because it has just responded."""
        self._first_index = self._urls.index(url)
        if self._avoided_until_s:
            self._avoided_until_s.pop(url, None)

    def rotate_past(self, url: NodeUrl) -> None:
        """If ``url`` is the preferred node, prefer the next one instead."""
        if self.first == url or self._urls[self._first_index] == url:
            self._first_index = (self._urls.index(url) + 1) % len(self._urls)

    def avoid(self, url: NodeUrl) -> None:
        """Remember that a node has timed out, so that later requests do not wait for it, too."""
        self._avoided_until_s[url] = time.monotonic() + AVOID_DURATION_S

    def is_avoided(self, url: NodeUrl) -> bool:
        deadline_s = self._avoided_until_s.get(url)
        return deadline_s is not None and time.monotonic() < deadline_s

    def pin(self, request: Request, url: NodeUrl) -> None:
        """Remember which node may have applied a request with an ``Idempotency-Key``."""
        if len(self._pins) >= PINS_MAX:
            for pin_key in list(self._pins)[: PINS_MAX // 2]:
                self._pins.pop(pin_key, None)
        self._pins[request.idempotency_key, request.target] = url, time.monotonic() + PIN_DURATION_S

    def unpin(self, request: Request) -> None:
        self._pins.pop((request.idempotency_key, request.target), None)

    def pinned_node(self, request: Request) -> NodeUrl | None:
        """Return the node to which a retry of this request must go, if any."""
        pin = self._pins.get((request.idempotency_key, request.target)) if self._pins else None
        return pin[0] if pin is not None and time.monotonic() < pin[1] else None
