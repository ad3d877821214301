"""The health problems that a node can have, and the one table of how its clients and peers react to them.

A node's *verdict* is the set of problems that it has now: the reasons why its answers may not be current.
``runtime/health.py`` computes it. A front end never tests a condition itself. It asks the verdict for a
problem with its own ``Reaction``, so a new problem needs only a new row in ``REACTIONS``.

Peers know only the problems that are gossiped (``Member.troubles``), and stop repairing a member that has
one. A problem that repair would cure, such as catching up, must therefore never be gossiped.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Flag, StrEnum, auto
from typing import NamedTuple


class HealthProblem(StrEnum):
    """The values are stable names in the API, the metrics and the peer protocol."""

    NOT_SERVING = "not-serving"
    """The node rejects all requests for data, because it is starting, bootstrapping or stopping."""
    STARTING = "starting"
    """The node is empty, and does not yet know whether its cluster has data."""
    STOPPING = "stopping"
    DATA_INCOMPLETE = "data-incomplete"
    """The node knows that its cluster has data that it has not copied."""
    MAYBE_INCOMPLETE = "maybe-incomplete"
    """The node has not reached its seeds, or its peers reject it, so they may have data that it lacks."""
    ACCOUNTS_SUSPENDED = "accounts-suspended"
    DISK_STALLED = "disk-stalled"
    DISK_FULL = "disk-full"
    DISK_FAILED = "disk-failed"
    READ_ONLY = "read-only"
    PAUSED = "paused"
    """The process or its host was paused, and the node has not caught up since."""
    CATCHING_UP = "catching-up"
    """The node has restarted, and has not caught up since."""
    ISOLATED = "isolated"
    """The node has other members, but none of them is live."""
    REPLICATION_STALLED = "replication-stalled"
    FAULT_RULES = "fault-rules"
    """The node drops the frames of some peers, as an operator has requested (``/v1/faults``)."""
    LOOP_STALLED = "loop-stalled"
    CLOCK_WRONG = "clock-wrong"


class Reaction(Flag):
    WARNS = 0
    """Every problem is shown to operators."""
    FAILS_READINESS = auto()
    DECLINES_SENTINEL = auto()
    MOVES_FOLLOWERS = auto()
    """Watches report it, so that clients with another node move there. Nor can a peer catch up from here."""
    FAILS_STATUS = auto()
    FAILS_LOCAL_STATUS = auto()
    """``status --local`` fails, which may make a supervisor restart the node."""
    GOSSIPED = auto()
    """Peers avoid the node as a gateway and for anti-entropy."""
    CANNOT_STORE = auto()
    """Peers do not let the node hold back their replication logs, and report that it blocks tombstone GC."""


_STEERS_CLIENTS = Reaction.DECLINES_SENTINEL | Reaction.MOVES_FOLLOWERS
_UNREADY = _STEERS_CLIENTS | Reaction.FAILS_READINESS
_FAILS_ANY_STATUS = Reaction.FAILS_STATUS | Reaction.FAILS_LOCAL_STATUS
_DISK = _STEERS_CLIENTS | _FAILS_ANY_STATUS | Reaction.GOSSIPED | Reaction.CANNOT_STORE

REACTIONS: Mapping[str, Reaction] = {
    HealthProblem.NOT_SERVING: _UNREADY | _FAILS_ANY_STATUS,
    HealthProblem.STARTING: Reaction.MOVES_FOLLOWERS | Reaction.GOSSIPED,
    HealthProblem.STOPPING: Reaction.MOVES_FOLLOWERS | Reaction.GOSSIPED,
    HealthProblem.ACCOUNTS_SUSPENDED: _UNREADY,
    HealthProblem.DISK_STALLED: _DISK | Reaction.FAILS_READINESS,
    HealthProblem.DATA_INCOMPLETE: _STEERS_CLIENTS | Reaction.FAILS_STATUS | Reaction.GOSSIPED,
    HealthProblem.DISK_FULL: _DISK,
    HealthProblem.DISK_FAILED: _DISK,
    HealthProblem.READ_ONLY: _DISK,
    HealthProblem.PAUSED: _UNREADY,
    HealthProblem.CATCHING_UP: _UNREADY,
    HealthProblem.MAYBE_INCOMPLETE: Reaction.FAILS_STATUS,
    HealthProblem.FAULT_RULES: Reaction.WARNS,
    HealthProblem.ISOLATED: Reaction.WARNS,
    HealthProblem.REPLICATION_STALLED: Reaction.FAILS_STATUS,
    HealthProblem.LOOP_STALLED: Reaction.GOSSIPED,
    HealthProblem.CLOCK_WRONG: Reaction.GOSSIPED,
}
"""In order of precedence: if several problems cause a reaction, the first one explains it."""


def causes(problems: Iterable[str], reaction: Reaction) -> bool:
    """Return True if one of the named problems causes ``reaction``. Unknown names cause none."""
    return any(reaction & REACTIONS.get(problem, Reaction.WARNS) for problem in problems)


class Finding(NamedTuple):
    """A problem that a node has."""

    problem: HealthProblem
    detail: str
    """The explanation for people, phrased to follow "the node". It names no member, address or key."""
    waived: Reaction = Reaction.WARNS
    """The reactions that are pointless in this case, such as moving clients when all disks are full."""

    @property
    def reactions(self) -> Reaction:
        return REACTIONS[self.problem] & ~self.waived


@dataclass(frozen=True, slots=True)
class Verdict:
    findings: tuple[Finding, ...] = ()
    """In the order of ``REACTIONS``."""

    @staticmethod
    def of(findings: Iterable[Finding]) -> "Verdict":
        by_problem: dict[str, Finding] = {finding.problem: finding for finding in findings}
        return Verdict(tuple(by_problem[problem] for problem in REACTIONS if problem in by_problem))

    def find(self, reaction: Reaction) -> Finding | None:
        """Return the first problem that causes ``reaction``, or None if there is none."""
        return next((finding for finding in self.findings if reaction & finding.reactions), None)
