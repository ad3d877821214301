"""Chooses the member of a zone to which Sentinel clients are sent. It is no consensus, and guards no data.

Every node publishes a role and a *term*, and each new role gets a term above all that the node has seen. The
master is the live member with the highest role. Among masters the latest term wins, among standbys the
earliest, and then the lowest replica ID. A standby that comes first *takes over*, and a master that no longer
comes first becomes a standby. No wall clock is used.

* Nodes that see the same members choose the same master, even before it has taken over.
* A node that has restarted returns as the first standby. Its term is an exception: it is the number of
  members that have started since. In a rolling restart, the successor has thus had its turn, unless the
  master went first, so the role moves at most twice in any order.
* A node that was paused, was unhealthy or has yielded the role returns as the last standby.
* A takeover is *provisional* until the node has heard from most of its zone. The minority of a partition
  therefore has a master too, but that one yields when the partition heals. A master that was cut off yields
  to its successor's later term.
* A node does not stand for election before it is *informed*: before it has seen another master, or has had
  the time to learn of one.

Terms are borrowed from Raft (Ongaro, Ousterhout 2014), without its votes.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from kvgossip.model.ids import Generation, ReplicaId
from kvgossip.model.redis_offer import TERM_MAX, RedisRole

LISTEN_MS = 2_000
"""How long a healthy node waits to learn of a master, after its start or a pause."""
REJOIN_MS = 10_000
"""How long a node that was cut off stays provisional. It may see its first peers before the real master."""


class Candidate(NamedTuple):
    replica: ReplicaId
    role: RedisRole
    term: int
    preference: tuple[bool, ...] = ()
    """Follows from the member's settings, and outranks its role."""


class ZoneView(NamedTuple):
    """What a node knows about the other members of its zone."""

    candidates: Sequence[Candidate]
    """The live members that have a Redis port."""
    silences_ms: Sequence[float]
    """For each live member, the time since its last frame."""
    absent_count: int
    """The members that are down, and have not left."""
    highest_term: int
    """It includes the terms of absent members."""
    generations: Mapping[ReplicaId, Generation]
    """Those of all members, including the absent ones."""


def choose_master(candidates: Iterable[Candidate]) -> Candidate | None:
    healthy = (candidate for candidate in candidates if candidate.role is not RedisRole.UNFIT)
    return max(healthy, key=_precedence, default=None)


class MasterElection:
    """One node's role. Call ``update`` whenever the view or the node's fitness changes, and periodically."""

    def __init__(self, *, expects_peers: bool) -> None:
        self.role = RedisRole.UNFIT
        self.term = 0
        self.is_informed = False
        self._expects_peers = expects_peers
        self._highest_term = 0
        self._healthy_since_ms: int | None = None
        self._known: set[ReplicaId] = set()
        self._took_over_ms = 0
        self._cut_off_until_ms = 0
        self._elders: Mapping[ReplicaId, Generation] | None = None
        """The members that had started when this node first became a standby."""
        self._juniors: set[ReplicaId] = set()
        self._is_first_role = True

    def handle_pause(self) -> None:
        """Give up the role, because another member may have taken over unnoticed."""
        self.role, self.is_informed, self._healthy_since_ms = RedisRole.UNFIT, False, None
        self._is_first_role = self._elders is None

    def update(
        self,
        replica: ReplicaId,
        preference: tuple[bool, ...],
        view: ZoneView,
        now_ms: int,
        *,
        is_healthy: bool,
    ) -> ReplicaId | None:
        """Update ``role`` and ``term``. Return the master, or None if there is none or it is unknown."""
        self._highest_term = max(self._highest_term, view.highest_term)
        self._update_informed(view, now_ms, is_healthy=is_healthy)
        if not _is_majority(len(view.silences_ms), view):
            self._cut_off_until_ms = now_ms + REJOIN_MS
        if not self.is_informed:
            return None
        if not is_healthy:
            self.role, self._is_first_role = RedisRole.UNFIT, self._elders is None
        elif self._is_first_role and any(candidate.role.is_master for candidate in view.candidates):
            # Without a master, a change of the order would compete with a takeover that is under way.
            self._queue_by_start(view)
        elif self.role is RedisRole.UNFIT or self._has_jumped_queue(view, now_ms):
            self._assume(RedisRole.STANDBY)
        self._known = {candidate.replica for candidate in view.candidates}
        master = choose_master([*view.candidates, Candidate(replica, self.role, self.term, preference)])
        if master is None or master.replica != replica:
            if self.role.is_master:
                self._assume(RedisRole.STANDBY)
        elif self.role is RedisRole.STANDBY:
            self._assume(RedisRole.PROVISIONAL_MASTER)
            self._took_over_ms = now_ms
            self._elders, self._is_first_role = view.generations, False
        elif self.role is RedisRole.PROVISIONAL_MASTER and now_ms >= self._cut_off_until_ms:
            heard_count = sum(silence_ms < now_ms - self._took_over_ms for silence_ms in view.silences_ms)
            if heard_count and _is_majority(heard_count, view):
                self._assume(RedisRole.MASTER)
        return None if master is None else master.replica

    def _assume(self, role: RedisRole) -> None:
        self.role = role
        self.term = self._highest_term = min(self._highest_term + 1, TERM_MAX)

    def _queue_by_start(self, view: ZoneView) -> None:
        """Stand behind the members that have started later, and ahead of all others."""
        if self._elders is None:
            self._elders = view.generations
        for replica, role, *_ in view.candidates:
            if role is not RedisRole.UNFIT and view.generations[replica] != self._elders.get(replica):
                self._juniors.add(replica)
        self._juniors.intersection_update(view.generations)
        self.role, self.term = RedisRole.STANDBY, len(self._juniors)

    def _has_jumped_queue(self, view: ZoneView, now_ms: int) -> bool:
        """Return True if this standby is new, and took its term before it had heard of an earlier one."""
        if self._is_first_role and self._elders is not None:
            return False
        is_new = self._healthy_since_ms is not None and now_ms < self._healthy_since_ms + LISTEN_MS
        unknown = (candidate for candidate in view.candidates if candidate.replica not in self._known)
        return is_new and self.role is RedisRole.STANDBY and any(other.term >= self.term for other in unknown)

    def _update_informed(self, view: ZoneView, now_ms: int, *, is_healthy: bool) -> None:
        if not is_healthy or self._healthy_since_ms is None:
            self._healthy_since_ms = now_ms if is_healthy else None
        self.is_informed = (
            self.is_informed
            or any(candidate.role.is_master for candidate in view.candidates)
            or not (self._expects_peers or view.silences_ms or view.absent_count)
            or (self._healthy_since_ms is not None and now_ms >= self._healthy_since_ms + LISTEN_MS)
        )


def _is_majority(peer_count: int, view: ZoneView) -> bool:
    """Return True if this node and ``peer_count`` others are most of the zone."""
    return 2 * (1 + peer_count) > 1 + len(view.silences_ms) + view.absent_count


def _precedence(candidate: Candidate) -> tuple[tuple[bool, ...], RedisRole, int, int]:
    term = candidate.term if candidate.role.is_master else -candidate.term
    return candidate.preference, candidate.role, term, -candidate.replica
