"""Decides when a bootstrapping node has copied all of its cluster's data, and whether it may serve earlier.

This is the ``COPYING`` phase of ``bootstrap.py``. The data arrives through *syncs* (anti-entropy exchanges).
Normally the node serves no clients, and finishes after one sync with a *source*, a peer with a complete copy.

If every source is lost for good, the copying nodes would wait for each other forever. Together they hold all
the data that still exists, so each finishes once it has synced with all the others (``partial_copies.py``).
"""

from kvgossip.model.ids import Address
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.lifecycle.bootstrap_peers import BootstrapPeers
from kvgossip.node.lifecycle.partial_copies import PartialCopies
from kvgossip.node.lifecycle.seed_wait import DISCOVERY_MS
from kvgossip.node.lifecycle.source_wait import SourceWait
from kvgossip.node.membership.introducer import META_BOOTSTRAP_SOURCE, Introducer, IntroducerRecord
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store


class CopyProgress:
    def __init__(
        self,
        store: Store,
        effects: EffectQueue,
        *,
        table: MemberTable,
        discovery: SeedDiscovery,
        peers: BootstrapPeers,
        scheduler: ExchangeScheduler,
        is_resumed: bool,
        now_ms: int,
    ) -> None:
        """``is_resumed`` is True if a restart interrupted the copy. Otherwise it begins with ``begin``."""
        self._store = store
        self._peers = peers
        self._scheduler = scheduler
        self._started_ms = now_ms
        self.source_wait = SourceWait(scheduler, effects, now_ms)
        """Times out when no source has been reachable for 30 seconds. Restarts when one returns."""
        self._partial_copies = PartialCopies(table, discovery, peers, self.source_wait, is_resumed=is_resumed)
        self._introducer: Introducer | None = None
        """The peer that told this node that the cluster has data. It may still be copying that data."""
        self._keeps_serving = False
        """True if two clusters merged, and this node stays ready for the clients that it already had."""
        if is_resumed and (stored := store.get_meta(META_BOOTSTRAP_SOURCE)) is not None:
            self._introducer, self._keeps_serving = IntroducerRecord.decode(stored)

    @property
    def may_serve_partial_data(self) -> bool:
        return self._keeps_serving or self.source_wait.has_timed_out

    def may_source_appear(self) -> bool:
        """Return True if any other node is known or configured."""
        return self._introducer is not None or self._peers.may_another_node_exist()

    def encode(self) -> bytes | None:
        """Return the value to store under ``META_BOOTSTRAP_SOURCE``, if there is any."""
        if self._introducer is None:
            return None
        return IntroducerRecord(self._introducer, self._keeps_serving).encode()

    def begin(self, introducer: Introducer | None, now_ms: int, *, keeps_serving: bool) -> None:
        """Begin a copy, in place of any that is in progress."""
        self._introducer = introducer
        self._keeps_serving = keeps_serving
        self._started_ms = now_ms
        self._partial_copies.discard_syncs()
        self.source_wait.restart(now_ms)

    def record_sync(self, peer: Address, *, peer_was_complete: bool, at_ms: int, now_ms: int) -> bool:
        """Record that this node has all that ``peer`` had at ``at_ms``. Return True if the copy is done."""
        # ``has_data`` is only what the peer has announced. The local row count shows whether any arrived.
        if peer_was_complete and self._peers.has_data(peer):
            if self._store.tree.root.row_count > 0:
                return True
            # The source announced data but had no rows. Another source may still have some.
            self._peers.record_sync_without_rows(peer)
            if self._peers.is_cluster_confirmed_empty():
                return True
        # This sync alone proves nothing. The copy can still end if no node has all the data anymore.
        return self._record_partial_sync(peer, at_ms=at_ms, now_ms=now_ms)

    def handle_bootstrap_finished(self) -> None:
        self._partial_copies.handle_bootstrap_finished()

    def _record_partial_sync(self, peer: Address, *, at_ms: int, now_ms: int) -> bool:
        """Return True if no complete copy is left, and this node has now synced with every copying peer."""
        # Gossip about a complete peer may take ``DISCOVERY_MS`` to arrive.
        is_too_early = at_ms < self._started_ms + DISCOVERY_MS
        if is_too_early or self._partial_copies.may_any_node_have_all_data(self._introducer):
            self._partial_copies.discard_syncs()
            return False
        self._partial_copies.record_sync(peer)
        unsynced = self._partial_copies.unsynced_peers()
        if unsynced:
            self._scheduler.request_at(unsynced[0], now_ms)
        return not unsynced
