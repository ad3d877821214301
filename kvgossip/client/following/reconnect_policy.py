"""When and where a watch reconnects. It never gives up, and it logs each outage once."""

from typing import Any, NamedTuple

from kvgossip.client.errors import Refused, RequestError
from kvgossip.client.following.subscription import Subscription
from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.nodes.node_url import NodeUrl

PAUSE_S_MAX = 5.0


class Connected(NamedTuple):
    """A node has accepted the watch. A reader that stops now must close the stream."""

    stream: Any


class Interrupted(NamedTuple):
    """A stream has ended, or it could not be opened."""

    error: RequestError | None


class Reconnecting:
    """The retry policy of one watch."""

    def __init__(self, turn: NodeOrder) -> None:
        self.has_worked = False
        """Whether a node has ever accepted the watch."""
        self._turn = turn
        self._source: NodeUrl | None = None
        """Where the current stream comes from."""
        self._events = 0
        self._pause_s = 0.0
        self._warned: set[bool] = set()
        """For each warning about this outage, whether the cause was an incomplete node."""

    def connected(self) -> None:
        self.has_worked, self._source = True, self._turn.first

    def pause_s(self, subscription: Subscription[Any], error: RequestError | None) -> float:
        """Prepare the next request after a stream has ended or failed, and return the pause before it."""
        source, self._source = self._source, None
        has_progressed, self._events = subscription.event_count != self._events, subscription.event_count
        if has_progressed:
            self._pause_s, self._warned = 0.0, set()
        if error is not None and subscription.token and subscription.should_drop_token(error):
            subscription.token = ""
            return 0.0
        is_incomplete = isinstance(error, Refused) and error.problem == "incomplete"
        if source is None and error is not None and self.has_worked and is_incomplete not in self._warned:
            self._warned.add(is_incomplete)
            subscription.log_outage(error)
        if source is not None and (error is not None or subscription.has_ended or not has_progressed):
            self._turn.pass_over(source)
        elif source is None and isinstance(error, Refused):  # failover takes a refusal for final
            self._turn.pass_over(self._turn.first)
        self._pause_s = min(2 * self._pause_s + 0.1, PAUSE_S_MAX)
        return self._pause_s
