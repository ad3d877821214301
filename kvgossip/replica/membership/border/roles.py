"""Decides whether this node is inner, and which far members are cut off.

A node leaves the border once three better-ranked neighbors are in it, and joins it once fewer than three of
them are up. Inner nodes do not wait for that: they ping the border, and *take over* if it stays silent. The
first in rank, the *standby*, does so after about a second, and each further one half a second later.

Nobody suspects an inner member of another zone. It is *cut off*, and counts as down, while its zone has no
live border. That follows from the table and is never gossiped, so a partition costs three suspicions and
three refutations, however large the zone is.

One working link between two zones is enough, even if its ends are inner. While a zone is lost, the members of
each other zone *explore*: together they ping about one of its unwatched members per probe interval. More
would open hundreds of links at the heal. A node at either end of such a ping asks its own border to reach
that zone, and joins the border as a *bridge* if that fails. It stays while its neighbors route through it.
The standby explores as soon as a far border is suspected, in case it is its own that has lost the uplink.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import TAGS_MAX, Member, MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.border.routes import Routes
from kvgossip.replica.membership.swim.indirect_probe import Probe
from kvgossip.replica.membership.swim.member_rows import TrackedMember, addresses
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.wire.messages import MemberNews, MemberRecord

BORDER_SIZE = 3
SILENT_TICKS = 2
"""An inner node takes over after this many of its ticks in a row without a frame from the border."""
CHECK_ATTEMPTS = 3
"""Right after a heal, some links of the border still wait for their handshakes."""
# These are in probe intervals.
STARTUP_PROBES = 3
"""For this long after a start, the neighbors that were up according to the disk still count."""
CUT_OFF_PROBES = 2
"""How long a zone may lack a border, as when all three of its nodes have just been stopped."""
HOLD_PROBES = 30
"""How long a node that has joined the border out of turn stays there without being needed."""


@dataclass(frozen=True, slots=True)
class _BorderCheck:
    """The question whether this zone's border reaches the zone of ``contact``, as this node does."""

    contact: TrackedMember
    probe: Probe
    attempts_left: int


class BorderRoles:
    def __init__(
        self,
        membership: Membership,
        routes: Routes,
        continue_roll_call: Callable[[int], None],
        *,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        now_ms: int,
    ) -> None:
        self._membership = membership
        self._routes = routes
        self._table = membership.table
        self._failure_detector = membership.failure_detector
        self._continue_roll_call = continue_roll_call
        self._tuning = tuning
        self._interval_ms = tuning.probe_interval_ms
        self._rng = rng
        self._outbox = outbox
        self._started_ms = self._next_round_ms = self._held_until_ms = self._quiet_until_ms = now_ms
        """Until the last of these, far nodes may still take this node for part of the border."""
        self._position = 0
        """How many neighbors that are up rank ahead of this node."""
        self._borderless_since_ms: dict[str, int] = {}
        self.is_isolated = False
        """True while no peer responds. The node then joins the border, as a far node may be in reach."""
        self.has_taken_over = False
        """Set for the caller, which then syncs with the other zones and clears it."""
        self._last_tick_ms = now_ms
        self._next_tick_ms: int | None = None
        self._silent_tick_count = 0
        self._next_exploration_ms: int | None = None
        self._unexplored: list[ReplicaId] = []
        self._check: _BorderCheck | None = None
        self._bridged: TrackedMember | None = None
        """The far end of the link for which this node has last become a bridge."""
        self.review(now_ms)

    # -- inputs

    def review(self, now_ms: int) -> None:
        """Update this node's role and the cut-off members. Call this after the table has changed."""
        layout = self._table.layout
        if layout.has_other_zones or self._table.local_member.is_inner:
            self._review_role(now_ms)
        if layout.far:
            self._review_far_zones(now_ms)

    def handle_timer(self, now_ms: int) -> None:
        if self._next_tick_ms is not None and now_ms >= self._next_tick_ms:
            self._watch_border(now_ms)
        if (check := self._check) and now_ms >= check.probe.started_ms + self._tuning.probe_timeout_far_ms:
            self._check = None
            if not check.probe.is_answered:
                self._check_border(check.contact, check.attempts_left, now_ms)
        if now_ms < self._next_round_ms:
            return
        self._next_round_ms = now_ms + self._interval_ms * 3 // 4  # the timer of SWIM has that much jitter
        self.review(now_ms)
        if self._table.layout.large_zones:
            self._explore(now_ms)
            if self._position == BORDER_SIZE and self._table.local_member.is_inner:
                self._ping_far_suspect(now_ms)
            if not self._position and self._table.local_member.zone in self._table.layout.large_zones:
                self._continue_roll_call(now_ms)

    def next_deadline_ms(self) -> int:
        deadline_ms = self._membership.next_deadline_ms()
        return deadline_ms if self._next_tick_ms is None else min(deadline_ms, self._next_tick_ms)

    def handle_direct_probe(self, sender: Address, now_ms: int) -> None:
        """Handle a ping or an ack that came over a direct link. It may be the only one to that zone."""
        table, layout = self._table, self._table.layout
        peer = layout.far.get(sender)
        if peer is None or table.watches(peer) or self._check is not None or now_ms < self._quiet_until_ms:
            return
        if not table.local_member.is_inner:
            if peer.member.zone not in layout.borders:  # the peer will join its border, if that is needed
                self._send_own_record([peer], now_ms)
            return
        self._check_border(peer, CHECK_ATTEMPTS, now_ms)

    def handle_forwarded(self, last_hop: Address, now_ms: int) -> None:
        """Stay in the border, if another node of it depends on this one to reach some zone."""
        neighbor = self._table.layout.near.get(last_hop)
        if self._bridged is not None and neighbor is not None and not neighbor.member.is_inner:
            self._hold(now_ms)

    # -- this node's role

    def _review_role(self, now_ms: int) -> None:
        table = self._table
        local, layout = table.local_member, table.layout
        is_starting = now_ms < self._started_ms + STARTUP_PROBES * self._interval_ms
        up = (p.member for p in layout.near.values() if p.is_live or (is_starting and p.claim.is_present))
        own_rank = _rank(local)
        ahead = [member for member in up if _rank(member) < own_rank]
        self._position = len(ahead)
        # A node leaves only once its replacement has arrived, but only the next in rank fill a vacancy.
        count = len(ahead) if local.is_inner else sum(not member.is_inner for member in ahead)
        self.is_isolated = self._membership.hears_no_peer(now_ms)
        is_needed = now_ms < self._held_until_ms or self.is_isolated
        has_room = local.is_inner or len(local.tags) < TAGS_MAX
        is_inner = count >= BORDER_SIZE and layout.has_other_zones and layout.can_forward and not is_needed
        if is_inner != local.is_inner and has_room:
            table.set_inner(is_inner=is_inner)
            if is_inner:
                self._bridged = None
                self._quiet_until_ms = now_ms + HOLD_PROBES * self._interval_ms // 3
        if not table.local_member.is_inner:
            self._next_tick_ms = None
        elif self._next_tick_ms is None:
            self._silent_tick_count = -STARTUP_PROBES if is_starting else -1
            self._next_tick_ms = self._last_tick_ms = now_ms

    def _hold(self, now_ms: int) -> None:
        self._held_until_ms = now_ms + HOLD_PROBES * self._interval_ms

    def _watch_border(self, now_ms: int) -> None:
        """Ping the border. A node that ranks later ticks more slowly, so that only one takes over."""
        table = self._table
        neighbors = table.layout.near.values()
        border = [peer for peer in neighbors if peer.claim.is_present and not peer.member.is_inner]
        heard = [peer for peer in border if peer.heard_ms is not None and peer.heard_ms >= self._last_tick_ms]
        self._silent_tick_count = 0 if heard else self._silent_tick_count + 1
        tick_ms = (max(self._position - BORDER_SIZE, 0) + 2) * self._tuning.probe_timeout_ms // 2
        self._last_tick_ms, self._next_tick_ms = now_ms, now_ms + tick_ms * self._membership.health.multiplier
        if self._silent_tick_count < SILENT_TICKS:
            for peer in heard[:1] or border:
                self._failure_detector.ping_timed(peer, now_ms)
            return
        self._hold(now_ms)
        self._review_role(now_ms)
        self.has_taken_over = True
        for peer in border:
            table.suspect(peer.member.replica, now_ms)
        self._send_own_record(table.watched(), now_ms)
        # Another zone's border may have died too, and its successor would then look for this one in vain.
        for zone in sorted(table.layout.large_zones - {table.local_member.zone}):
            inner = [peer for peer in table.layout.live.get(zone, ()) if peer.member.is_inner]
            self._send_own_record(sorted(inner, key=lambda peer: _rank(peer.member))[:1], now_ms)

    def _send_own_record(self, peers: list[TrackedMember], now_ms: int) -> None:
        news = MemberNews((MemberRecord(self._table.local_member, self._table.claim),), claims=())
        for peer in peers:
            self._routes.test_link(peer.address, now_ms)
            self._outbox.send(peer.address, news)

    def _ping_directly(self, peer: TrackedMember, now_ms: int) -> None:
        self._routes.test_link(peer.address, now_ms)
        self._failure_detector.ping_now(peer)

    # -- other zones

    def _review_far_zones(self, now_ms: int) -> None:
        table, layout = self._table, self._table.layout
        borderless = sorted(layout.large_zones - {table.local_member.zone} - layout.zones_with_border)
        self._borderless_since_ms = {zone: self._borderless_since_ms.get(zone, now_ms) for zone in borderless}
        due_ms = now_ms - CUT_OFF_PROBES * self._interval_ms
        for peer in list(table.known()) if borderless or layout.has_cut_off else ():
            since_ms = self._borderless_since_ms.get(peer.member.zone)
            if peer.is_cut_off and since_ms is None:
                table.reconnect(peer)
            elif peer.claim.is_present and since_ms is not None and since_ms <= due_ms:
                table.cut_off(peer)

    def _explore(self, now_ms: int) -> None:
        table, lost = self._table, self._find_lost()
        if self._bridged is not None and self._bridged.member.replica in lost:
            self._hold(now_ms)
            self._ping_directly(self._bridged, now_ms)
        candidates = {replica: peer for replica, peer in lost.items() if not table.watches(peer)}
        if not candidates:
            self._next_exploration_ms, self._unexplored = None, []
            return
        # Neighbors that seem down count too, because they may be cut off from this node and exploring.
        period_ms = (
            1 + sum(peer.claim.is_counted for peer in table.layout.near.values())
        ) * self._interval_ms
        if self._next_exploration_ms is None:
            self._next_exploration_ms = now_ms + self._rng.randrange(period_ms)
        if now_ms < self._next_exploration_ms:
            return
        self._next_exploration_ms += period_ms
        self._unexplored = [replica for replica in self._unexplored if replica in candidates]
        if not self._unexplored:  # the last one goes first: a seed, or else the member that was heard last
            seeds = self._membership.seeds
            self._unexplored = self._rng.sample(list(candidates), len(candidates))
            self._unexplored.sort(key=lambda r: (candidates[r].heard_ms or 0, candidates[r].address in seeds))
        self._ping_directly(candidates[self._unexplored.pop()], now_ms)

    def _ping_far_suspect(self, now_ms: int) -> None:
        suspects = (self._table.peers[replica] for replica in self._table.suspects)
        far = [peer for peer in suspects if self._table.is_in_other_zone(peer) and not peer.member.is_inner]
        if far and self._check is None:
            self._ping_directly(min(far, key=lambda peer: peer.address), now_ms)

    def _find_lost(self) -> dict[ReplicaId, TrackedMember]:
        """Return the members of the zones that have no border left, unless they have departed.

        No successor of a dead border can dial a node behind NAT, so for that a suspected border is lost too.
        """
        table = self._table
        worst = MemberState.ALIVE if table.local_member.nat_site is not None else MemberState.SUSPECT
        far = table.layout.far.values()
        reached = {peer.member.zone for peer in far if peer.claim.state <= worst and not peer.member.is_inner}
        lost = (peer for peer in far if self.is_isolated or peer.member.zone not in reached)
        return {peer.member.replica: peer for peer in lost if peer.claim.state < MemberState.LEFT}

    def _check_border(self, contact: TrackedMember, attempts_left: int, now_ms: int) -> None:
        """Ask this zone's border to ping ``contact`` or, if that is inner too, one of its zone's border."""
        layout, zone = self._table.layout, contact.member.zone
        targets = [peer for peer in layout.far.values() if peer.member.zone == zone and _may_be_border(peer)]
        helpers = addresses(layout.borders.get(self._table.local_member.zone, ()))
        if not (attempts_left and helpers and targets):
            self._become_bridge(contact, now_ms)
            return
        target = targets[attempts_left % len(targets)] if contact.member.is_inner else contact
        probe = self._failure_detector.ping_timed(target, now_ms, helpers)
        self._check = _BorderCheck(contact, probe, attempts_left - 1)

    def _become_bridge(self, contact: TrackedMember, now_ms: int) -> None:
        self._bridged, self.has_taken_over = contact, True
        self._hold(now_ms)
        self._review_role(now_ms)
        self._send_own_record([contact], now_ms)
        self._ping_directly(contact, now_ms)


def _may_be_border(peer: TrackedMember) -> bool:
    return not peer.member.is_inner and peer.claim.state < MemberState.LEFT


def _rank(member: Member) -> tuple[bool, bool, Address]:
    """The order in which a zone's gateway is chosen, so that the gateway is part of the border."""
    lacks_copy = bool(member.health_problems) and causes(member.health_problems, Reaction.LACKS_COPY)
    return lacks_copy, not member.is_healthy, member.peer
