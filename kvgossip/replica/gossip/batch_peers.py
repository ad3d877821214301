"""The links to the peers of a zone in ring order, and the choice of peers for each round of a batch."""

from collections.abc import Container, Mapping
from itertools import islice
from random import Random
from statistics import median_low

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.gossip.batch_link import BatchLink, BatchLinkState
from kvgossip.replica.gossip.pushes import WAIT_ROUND_TRIPS
from kvgossip.replica.gossip.ring import SUCCESSOR_COUNT, draw_cuts, is_in_arc, peers_after, ring_point
from kvgossip.replica.gossip.write_buffer import SLOW_CLUSTER_MS
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_selection import choose_at_random

REDRAW_MS = 1_000
"""How long a node keeps its random choices, so that consecutive batches rarely overtake each other."""
LONG_ROUTE_REDRAW_MS = 30_000
"""How much longer it keeps them on long routes, where a new target's allowance takes many seconds to grow."""

type Targets = list[tuple[BatchLink, int]]
"""The peers of a first round, each with the end of its arc."""


class BatchPeers:
    def __init__(self, tuning: Tuning, rng: Random, outbox: Outbox) -> None:
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self.links: dict[Address, BatchLink] = {}
        """In ring order, starting with the successor."""
        self._point = 0
        self._writer_fanout = max(tuning.fanout, tuning.writer_fanout)
        self._targets_by_arc: dict[int, Targets] = {}
        self._redraw_ms = 0
        self._sent_to_former_peers = 0

    @property
    def sent_count(self) -> int:
        return self._sent_to_former_peers + sum(link.sent_count for link in self.links.values())

    @property
    def is_small_zone(self) -> bool:
        """True if a writer with this node's settings pushes to every member itself."""
        return len(self.links) <= self._writer_fanout

    def set_members(
        self, local: Address, peers: Mapping[Address, ReplicaId], unable_to_store: Container[Address]
    ) -> None:
        previous, self.links = self.links, {}
        for address in peers_after(local, peers):
            if address in previous and previous[address].replica == peers[address]:
                link = previous.pop(address)
            else:
                link = BatchLink(address, peers[address], self._tuning, self._outbox)
            can_store = address not in unable_to_store
            link.needs_repair |= can_store and not link.can_store
            link.can_store = can_store
            self.links[address] = link
        for link in previous.values():
            link.is_unresponsive = True  # the origin may still have it among its targets
            self._sent_to_former_peers += link.sent_count
        self._point = ring_point(local)
        self.redraw()

    # -- the first round

    def redraw(self) -> None:
        """Choose other targets from now on, because some peer has come, gone or become late."""
        self._targets_by_arc = {}

    def own_targets(self, now_ms: int) -> Targets:
        return self.targets(self._point, now_ms)

    def targets(self, arc_end: int, now_ms: int) -> Targets:
        """Return the peers that divide the ring between this node and ``arc_end`` among them."""
        if now_ms >= self._redraw_ms and not self._keeps_targets(now_ms):
            self._redraw_ms = now_ms + REDRAW_MS
            self.redraw()
            for link in self.links.values():  # a peer that was slow eventually gets another chance
                link.round_trip_ms -= link.round_trip_ms // 16
        if (targets := self._targets_by_arc.get(arc_end)) is None:
            chosen = self._choose_in_arc(arc_end, now_ms)
            arc_ends = [*[link.point for link in chosen[1:]], arc_end]
            targets = self._targets_by_arc[arc_end] = list(zip(chosen, arc_ends, strict=False))
        return targets

    def first_round_ms(self, targets: Targets) -> int:
        """Return how long a first round may take, or 0 if most targets respond well within a round."""
        if not targets:
            return 0
        wait_ms = WAIT_ROUND_TRIPS * median_low([link.round_trip_ms for link, _ in targets])
        return min(wait_ms, self._tuning.rumor_timeout_ms) if wait_ms > self._tuning.rumor_interval_ms else 0

    def _keeps_targets(self, now_ms: int) -> bool:
        links = [link for targets in self._targets_by_arc.values() for link, _ in targets]
        are_routes_long = bool(links) and all(link.allowance.is_route_long for link in links)
        return are_routes_long and now_ms < self._redraw_ms + LONG_ROUTE_REDRAW_MS

    def _choose_in_arc(self, arc_end: int, now_ms: int) -> list[BatchLink]:
        """Choose the successor and random peers. A slow peer gets no arc, so that nobody waits for it."""
        fanout = self._writer_fanout if arc_end == self._point else self._tuning.fanout
        arc = [
            link
            for link in self.links.values()
            if is_in_arc(link.point, start=self._point, end=arc_end) and not link.is_unresponsive
        ]
        if len(arc) <= fanout:
            return arc
        fastest_ms = min([link.round_trip_ms for link in self.links.values() if link.round_trip_ms] or [0])
        slow_ms = SLOW_CLUSTER_MS + 2 * fastest_ms
        fast = [link for link in arc if link.can_store and link.delay_ms(now_ms) <= slow_ms]
        if 2 * len(fast) <= len(arc) or fanout == 1:
            fast = arc
        chosen = [] if fast[0] is arc[0] else [arc[0]]
        cuts = draw_cuts(self._rng, peer_count=len(fast), part_count=fanout - len(chosen))
        return chosen + [fast[index] for index in cuts]

    # -- later rounds

    def successors(self, now_ms: int) -> list[BatchLink]:
        """Return the peers that must have a batch. A late one may be frozen, so another is added."""
        successors, timely_count = [], 0
        for link in self.links.values():
            if link.is_usable:
                successors.append(link)
                timely_count += link.state(now_ms) is BatchLinkState.TIMELY
                if timely_count == SUCCESSOR_COUNT:
                    break
        return successors

    def predecessors(self) -> list[Address]:
        usable = (link.address for link in reversed(self.links.values()) if link.is_usable)
        return list(islice(usable, SUCCESSOR_COUNT))

    def choose_others(self, successors: Container[BatchLink]) -> list[BatchLink]:
        """Return random peers for one round: enough to end a rumor that was pushed to some of them."""
        return choose_at_random(
            self._rng,
            list(self.links.values()),
            count=self._tuning.fanout + self._tuning.rumor_k,
            is_eligible=lambda link: link.is_usable and link not in successors,
        )
