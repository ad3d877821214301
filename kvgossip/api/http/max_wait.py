"""``max-wait``: how long a request may wait until the node can do what it asks for."""

from kvgossip.api.http.query import Query
from kvgossip.api.http.seconds import read_seconds
from kvgossip.service.caller import WAIT_S

PARAMETER = "max-wait"
WAIT_S_MAX = 60.0


def read_max_wait(query: Query) -> float:
    """In seconds. Raises ``ProblemError`` (400)."""
    wait_s = read_seconds(query, PARAMETER, default=WAIT_S, at_most=WAIT_S_MAX)
    assert wait_s is not None
    return wait_s
