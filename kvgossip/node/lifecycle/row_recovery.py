"""The ``RECOVERING`` phase of the bootstrap: when a node that has lost rows is complete again.

After ``kvgossip repair`` or the loss of a journal, the rows that remain are valid, but a key that is
missing may exist. One sync with a complete peer ends that. If no peer is complete, as after a power loss that
damaged every disk, the node finishes once it has synced with all members, which hold all the data that is
left. A node without members therefore finishes at once, unless a silent seed may lead to a lost one.
"""

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.node.lifecycle.bootstrap_peers import BootstrapPeers
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.swim.member_rows import TrackedMember


class RowRecovery:
    def __init__(
        self,
        peers: BootstrapPeers,
        discovery: SeedDiscovery,
        scheduler: ExchangeScheduler,
        *,
        awaits_silent_seeds: bool,
    ) -> None:
        self._peers = peers
        self._discovery = discovery
        self._scheduler = scheduler
        self._awaits_silent_seeds = awaits_silent_seeds
        self._synced: set[ReplicaId] = set()

    def record_partial_sync(self, peer: Address, now_ms: int) -> None:
        """Record a sync with a peer that is not known to be complete, and request the next one."""
        replica = self._peers.replica_at(peer)
        if replica is None or replica in self._synced or not self._peers.has_fresh_record(peer):
            return
        self._synced.add(replica)
        if (unsynced := next((peer for peer in self._unsynced() if peer.is_live), None)) is not None:
            self._scheduler.request_at(unsynced.member.peer, now_ms)

    def has_asked_everyone(self) -> bool:
        """Return True if no other node can have a row that this one has lost."""
        if self._unsynced() or self._peers.has_non_member_with_data():
            return False
        if self._peers.other_members() or not self._awaits_silent_seeds:
            return True
        return not self._discovery.seeds.silent()

    def _unsynced(self) -> list[TrackedMember]:
        return [peer for peer in self._peers.counted_members() if peer.member.replica not in self._synced]
