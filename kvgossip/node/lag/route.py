"""Tells by which route a peer's entries arrived, since the lag meter treats each route differently."""

from enum import Enum, auto

from kvgossip.config import Tuning
from kvgossip.node.write_path.merge_job import MergeJob, RumorOrigin
from kvgossip.protocol.gossip.log_replay import REPLAY_SEQUENCE_BASE
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCE_BASE


class Route(Enum):
    RUMOR = auto()
    """New writes, spread by gossip."""
    LOG = auto()
    """New writes, pushed from the peer's replication log."""
    REPLAY = auto()
    """Older writes that this node missed, resent from that log."""
    REPAIR = auto()
    """Differences that anti-entropy has found."""


CATCH_UP_ROUTES = (Route.REPLAY, Route.REPAIR)


def route_of(job: MergeJob) -> Route:
    if not isinstance(job.origin, RumorOrigin):
        return Route.REPAIR
    # The other routes share one message type, and each has its own range of sequence numbers.
    if job.origin.sequence >= REPLAY_SEQUENCE_BASE:
        return Route.REPLAY
    return Route.LOG if job.origin.sequence >= LOG_SEQUENCE_BASE else Route.RUMOR


def inline_bytes(route: Route, entry_sizes: list[int], tuning: Tuning) -> int:
    """Return the total size of the entries that came in the message itself. Larger ones came in chunks."""
    if route in (Route.LOG, Route.REPLAY):
        return sum(entry_sizes)  # the log sends all entries inline
    size_max = tuning.inline_bytes_max if route is Route.REPAIR else tuning.rumor_inline_bytes_max
    return sum([size for size in entry_sizes if size <= size_max])
