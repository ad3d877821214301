"""What a client has read and written: with it, every node can tell whether it has seen as much.

A session names the writes that its client was shown, by their dots. A node that holds the effect of all of
them shows the client nothing older. Writes that the frontier covers (``model/gc/horizon.py``) are left out:
every member has had them, so it is enough that a node has that frontier or a later one.

A client is also shown that something is *not* there. No dot says so once the delete is forgotten, but the
frontier under which it was forgotten does. So every answer makes the session ask for the frontier of its
node. A node that was cut off while others deleted and forgot has an earlier one.

A token has at most 2 KiB. So of more than ``RUNS_MAX`` runs of one replica, the older ones are folded
together where the node that shows them holds all that lies between. Another node must then hold that, too, so
the client may have to wait longer, but is never shown less. If more than some 70 replicas have written since
the last frontier, or one has restarted more than ``RUNS_MAX`` times, the token leaves some of it out: the
replicas that the client has not heard of for the longest time.

    body = msgpack([format, frontier, [replica, last, length, …]…])
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

import msgpack

from kvgossip.errors import TokenError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import Intervals, contains_all, union
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.gc.horizon import NO_HORIZON, GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.envelope import seal, unseal

SESSION_FORMAT = 1
BODY_BYTES_MAX = 1_500
"""2,022 characters with the MAC."""
INTERVALS_MAX = 16
"""Runs of one replica, before they are folded."""
_LABEL = b"session:"


@dataclass(frozen=True, slots=True)
class Session:
    """The writes that a client was shown."""

    observed: NodeClock = field(default_factory=NodeClock)
    gc_horizon_id: int = NO_HORIZON
    """The name of a frontier that covers all others."""

    def with_dots(self, dots: Iterable[Dot], clock: NodeClock, gc_horizon: GcHorizon) -> "Session":
        """This session after a node with this clock, and this frontier in effect, has shown ``dots``.

        What else the client has asked for is not there. The same object, if that says nothing new.
        """
        stable, horizon_id = gc_horizon.seen, gc_horizon.id
        new: dict[ReplicaId, list[int]] = {}
        for dot in dots:
            if not (self.observed.covers(dot) or stable.covers(dot)):
                new.setdefault(dot.writer, []).append(dot.counter)
        if not new:
            return self.requiring_horizon(horizon_id)
        observed = dict(self.observed.ranges)
        for replica, counters in new.items():
            intervals = union(observed.pop(replica, ()), [(counter, counter) for counter in sorted(counters)])
            observed[replica] = _coalesce(intervals, clock.ranges.get(replica, ()))
        return Session(NodeClock(observed), max(horizon_id, self.gc_horizon_id))

    def join(self, other: "Session") -> "Session":
        """The session of a client that was shown what both say."""
        return Session(self.observed.join(other.observed), max(self.gc_horizon_id, other.gc_horizon_id))

    def requiring_horizon(self, gc_horizon_id: int) -> "Session":
        """This session of a client that was shown what was left with the frontier of this name."""
        return Session(self.observed, gc_horizon_id) if gc_horizon_id > self.gc_horizon_id else self

    def is_satisfied_by(self, clock: NodeClock, gc_horizon: GcHorizon) -> bool:
        """True if a node with this clock, and this frontier in effect, shows nothing older."""
        return self.gc_horizon_id <= gc_horizon.id and clock.includes(self.observed)


def encode_session(secret: ClusterSecret, session: Session, gc_horizon: GcHorizon) -> str:
    """``frontier``: the one in effect at this node, which holds the session."""
    stable, horizon_id = gc_horizon.seen, max(gc_horizon.id, session.gc_horizon_id)
    rows = []
    for replica, intervals in session.observed.ranges.items():
        stable_intervals = stable.ranges.get(replica, ())
        remaining = [interval for interval in intervals if not contains_all(stable_intervals, (interval,))]
        if remaining:
            rows.append([replica, *(number for first, last in remaining for number in (last, last - first))])
    while len(body := msgpack.packb([SESSION_FORMAT, horizon_id, *rows])) > BODY_BYTES_MAX:
        rows.pop(0)
    return seal(secret, _LABEL, body)


def decode_session(secret: ClusterSecret, text: str) -> Session:
    """Raises ``TokenError`` (the client's fault) unless this cluster gave out the token."""
    format_, *fields = msgpack.unpackb(unseal(secret, _LABEL, text))
    if format_ != SESSION_FORMAT:
        raise TokenError("the session token has an unknown format version; start a new session")
    horizon_id, *rows = fields
    intervals: dict[ReplicaId, Intervals] = {}
    for replica, *numbers in rows:
        pairs = zip(numbers[::2], numbers[1::2], strict=True)
        intervals[ReplicaId(replica)] = tuple((last - length, last) for last, length in pairs)
    return Session(NodeClock(intervals), horizon_id)


def _coalesce(intervals: Intervals, applied: Intervals) -> Intervals:
    """At most ``RUNS_MAX`` of ``runs``, the older ones folded where ``held`` has all between them.

    A start of a replica counts on far above the last one, and no node will ever hold what lies between.
    """
    excess = len(intervals) - INTERVALS_MAX
    if excess <= 0:
        return intervals
    coalesced: list[tuple[int, int]] = []
    for first, last in intervals:
        if excess > 0 and coalesced and contains_all(applied, ((coalesced[-1][0], last),)):
            coalesced[-1] = coalesced[-1][0], last
            excess -= 1
        else:
            coalesced.append((first, last))
    return tuple(coalesced[-INTERVALS_MAX:])
