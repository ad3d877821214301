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
from kvgossip.model.causality.intervals import Runs, holds_all, united
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.gc.horizon import NO_FRONTIER, GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.envelope import seal, unseal

SESSION_FORMAT = 1
BODY_BYTES_MAX = 1_500
"""2,022 characters with the MAC."""
RUNS_MAX = 16
"""Runs of one replica, before they are folded."""
_LABEL = b"session:"


@dataclass(frozen=True, slots=True)
class Session:
    """The writes that a client was shown."""

    shown: NodeClock = field(default_factory=NodeClock)
    frontier: int = NO_FRONTIER
    """The name of a frontier that covers all others."""

    def with_dots(self, dots: Iterable[Dot], clock: NodeClock, frontier: GcHorizon) -> "Session":
        """This session after a node with this clock, and this frontier in effect, has shown ``dots``.

        What else the client has asked for is not there. The same object, if that says nothing new.
        """
        known, name = frontier.seen, frontier.name
        new: dict[ReplicaId, list[int]] = {}
        for dot in dots:
            if not (self.shown.covers(dot) or known.covers(dot)):
                new.setdefault(dot.writer, []).append(dot.counter)
        if not new:
            return self.needing(name)
        shown = dict(self.shown.ranges)
        for replica, counters in new.items():
            runs = united(shown.pop(replica, ()), [(counter, counter) for counter in sorted(counters)])
            shown[replica] = _folded(runs, clock.ranges.get(replica, ()))
        return Session(NodeClock(shown), max(name, self.frontier))

    def join(self, other: "Session") -> "Session":
        """The session of a client that was shown what both say."""
        return Session(self.shown.join(other.shown), max(self.frontier, other.frontier))

    def needing(self, frontier: int) -> "Session":
        """This session of a client that was shown what was left with the frontier of this name."""
        return Session(self.shown, frontier) if frontier > self.frontier else self

    def is_held(self, clock: NodeClock, frontier: GcHorizon) -> bool:
        """True if a node with this clock, and this frontier in effect, shows nothing older."""
        return self.frontier <= frontier.name and clock.includes(self.shown)


def encode_session(secret: ClusterSecret, session: Session, frontier: GcHorizon) -> str:
    """``frontier``: the one in effect at this node, which holds the session."""
    known, name = frontier.seen, max(frontier.name, session.frontier)
    rows = []
    for replica, runs in session.shown.ranges.items():
        seen = known.ranges.get(replica, ())
        left = [run for run in runs if not holds_all(seen, (run,))]
        if left:
            rows.append([replica, *(number for first, last in left for number in (last, last - first))])
    while len(body := msgpack.packb([SESSION_FORMAT, name, *rows])) > BODY_BYTES_MAX:
        rows.pop(0)
    return seal(secret, _LABEL, body)


def decode_session(secret: ClusterSecret, text: str) -> Session:
    """Raises ``TokenError`` (the client's fault) unless this cluster gave out the token."""
    format_, *fields = msgpack.unpackb(unseal(secret, _LABEL, text))
    if format_ != SESSION_FORMAT:
        raise TokenError("the session token has an unknown format version; start a new session")
    name, *rows = fields
    runs: dict[ReplicaId, Runs] = {}
    for replica, *numbers in rows:
        pairs = zip(numbers[::2], numbers[1::2], strict=True)
        runs[ReplicaId(replica)] = tuple((last - length, last) for last, length in pairs)
    return Session(NodeClock(runs), name)


def _folded(runs: Runs, held: Runs) -> Runs:
    """At most ``RUNS_MAX`` of ``runs``, the older ones folded where ``held`` has all between them.

    A start of a replica counts on far above the last one, and no node will ever hold what lies between.
    """
    excess = len(runs) - RUNS_MAX
    if excess <= 0:
        return runs
    folded: list[tuple[int, int]] = []
    for first, last in runs:
        if excess > 0 and folded and holds_all(held, ((folded[-1][0], last),)):
            folded[-1] = folded[-1][0], last
            excess -= 1
        else:
            folded.append((first, last))
    return tuple(folded[-RUNS_MAX:])
