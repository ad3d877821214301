"""Decides when this node may write TTL histories, a format that release 0.4.0 cannot read.

Each node chooses the format of its own writes (``model/crdt/expiry.py`` describes both), by the first rule
that applies:

1. If a member's protocol level (``features``) is too low, use the older format.
2. If this node has ever stored a TTL history, the cluster has *switched*: use TTL histories.
3. With a new data directory, use them once the member at every seed address is known. Two new nodes may find
   each other before they reach their seeds, which may run 0.4.0. This wait happens only once, so a seed that
   is retired later has no effect.
4. Otherwise, use them if this node has a peer.

An older node that joins after the switch is logged, but stays connected. It rejects the rows with TTL
histories, so its bootstrap never completes and it stays unready. If it were disconnected, it would conclude
that it is alone, and serve an empty store.
"""

from kvgossip.config import TTL_HISTORY_SINCE
from kvgossip.model.ids import ReplicaId
from kvgossip.node.interface.effects import EffectQueue
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.metadata import META_TTL_HISTORY
from kvgossip.protocol.swim.member_table import MemberTable

META_AWAITS_SEEDS = "awaits-seeds"
"""Present from the creation of a data directory until the member at every seed address is known."""


class TtlFormat:
    def __init__(
        self,
        table: MemberTable,
        seed_discovery: SeedDiscovery,
        group_commit: GroupCommit,
        effects: EffectQueue,
        *,
        is_new: bool,
    ) -> None:
        """``is_new`` is True if the data directory was empty."""
        self._table = table
        self._seed_discovery = seed_discovery
        self._group_commit = group_commit
        self._effects = effects
        self._logged_members: set[ReplicaId] = set()
        self._awaits_seeds = is_new or group_commit.find_meta(META_AWAITS_SEEDS) is not None
        if is_new:
            self.stage()

    @property
    def has_outdated_member(self) -> bool:
        """True if a member runs 0.4.0 or older. One that has left counts, as it may only be restarting."""
        return any(peer.member.features < TTL_HISTORY_SINCE for peer in self._table.known())

    def can_use_ttl_history(self) -> bool:
        """Return True if local writes may use TTL histories, by the four rules above."""
        if self.has_outdated_member:
            return False
        # A node without any peer cannot rule out that it is about to join an older cluster.
        has_met_cluster = self._has_reached_seeds() if self._awaits_seeds else bool(self._table.peers)
        if has_met_cluster:
            return True
        # Once TTL histories exist, an unknown older node is already unable to copy all the data.
        return self._has_cluster_switched()

    def handle_members(self) -> None:
        """Stop waiting for the seeds once all of them are members."""
        # An empty list proves nothing, because the seeds' names may not have been resolved yet.
        if self._awaits_seeds and self._seed_discovery.seeds.addresses and self._has_reached_seeds():
            self._awaits_seeds = False
            self.stage()

    def handle_timer(self) -> None:
        """Repeat the checks, because seeds and rows can change without a membership change."""
        self.handle_members()
        self._log_outdated_members()

    def stage(self) -> None:
        self._group_commit.stage_meta(META_AWAITS_SEEDS, b"\1" if self._awaits_seeds else None)

    def _has_cluster_switched(self) -> bool:
        """Return True if this store has ever held a row with TTL histories, whichever node wrote it."""
        return self._group_commit.find_meta(META_TTL_HISTORY) is not None

    def _has_reached_seeds(self) -> bool:
        """Return True if this node has peers, and every seed leads to one of them or to this node."""
        if not self._table.peers:
            return False
        addresses = {peer.member.peer for peer in self._table.peers.values()}
        return not self._seed_discovery.seeds.silent(addresses)

    def _log_outdated_members(self) -> None:
        """Log each member that cannot read TTL histories, once each time that it comes up."""
        if not self._logged_members and not self._has_cluster_switched():
            return  # spares every timer a pass over the members
        outdated = [peer.member for peer in self._table.live() if peer.member.features < TTL_HISTORY_SINCE]
        # Until the switch, an older member can read every row, as in any rolling upgrade.
        if outdated and not self._has_cluster_switched():
            return
        for member in outdated:
            if member.replica not in self._logged_members:
                reason = (
                    f"it runs kvgossip {member.software}, which cannot read this cluster's counters, sets and"
                    " maps with a TTL, so its copy stays incomplete: send it no clients, and upgrade it"
                )
                self._effects.log("member-outdated", peer=member.peer, member=member.name, reason=reason)
        self._logged_members = {member.replica for member in outdated}
