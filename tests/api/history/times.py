"""Points in time for requests about history."""

from kvgossip.service.history.parsing import format_time
from tests.waiting import until


def time_between_writes(server):
    """A time after all writes so far, and before all that follow."""
    node = server.node
    at_ms = node.replica.wall_clock.wall_ms(node.now())
    until(lambda: node.replica.wall_clock.wall_ms(node.now()) > at_ms, "the clock moves")
    return format_time(at_ms)
