"""The ``COPYING`` phase of the bootstrap: when the copy is done, and whether the node may serve earlier.

Normally the node finishes after one sync with a source. If every source is lost for good, the copying nodes
would wait for each other forever. Together they hold all the data that still exists, so each finishes once it
has synced with all the others.

Suppose that B and C are copying keys 1 to 9 from A. When A loses its disk, B has keys 1 to 4 and C has keys
3 to 6, so they accept keys 1 to 6 as all the data. If A were merely unreachable, that would be a mistake:
they would tell clients that key 7 does not exist. So a node keeps waiting for any of four reasons:

1. Its introducer, or a seed that must be upgraded first, may still supply the data.
2. It has restarted during the copy, and may have forgotten who its introducer was. Or it has no introducer,
   because rows arrived by gossip, and a silent seed may have data. That ends after ``SOURCE_TIMEOUT_MS``.
3. A node has announced data in its Hello, and gossip has not yet said whether its copy is complete.
4. A member, even an unreachable one, is not known to be empty, bootstrapping or gone for good.

Only the syncs since the last of these reasons ended are counted.
"""

import struct
from enum import Enum, auto

from kvgossip.errors import EncodingError
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.replica.bootstrap.bootstrap_peers import (
    DISCOVERY_MS,
    SOURCE_TIMEOUT_MS,
    BootstrapPeers,
    reports_complete,
)
from kvgossip.replica.interface.effects import EffectQueue
from kvgossip.replica.membership.local_cluster import Introducer
from kvgossip.replica.membership.seed_discovery import SeedDiscovery
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.repair.scheduler import ExchangeScheduler
from kvgossip.store.interface import Store

META_BOOTSTRAP_SOURCE = "bootstrap-source"
"""The metadata key under which a copying node stores its introducer, and whether it keeps serving.

The introducer may fall silent before it becomes a member. Without this record, a restarted node that knows
only other bootstrapping nodes would conclude that no complete copy exists, and would accept its partial copy.
"""
_SOURCE_HEADER = struct.Struct(">Q??")
NO_SOURCE_REMEDY = (
    "restore the connection to a complete node or, if all of them are permanently lost, run"
    " `kvgossip declare-complete`"
)


class _WaitStage(Enum):
    """How far the wait for a source has escalated. It starts over whenever a source is reachable."""

    WAITING = auto()
    SYNCING_WITH_OTHERS = auto()
    """After ``DISCOVERY_MS``, the node syncs with its other peers."""
    TIMED_OUT = auto()
    """After ``SOURCE_TIMEOUT_MS``, it serves the keys that it has, until a source returns."""


class CopyProgress:
    """The state of one copy, which may span a restart."""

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
        self._effects = effects
        self._table = table
        self._discovery = discovery
        self._peers = peers
        self._scheduler = scheduler
        self._started_ms = now_ms
        self._stage = _WaitStage.WAITING
        self._waiting_since_ms = now_ms
        self._is_resumed = is_resumed
        self._synced: set[ReplicaId] = set()
        """The peers that this node has synced with since it became clear that no complete copy exists."""
        self._introducer: Introducer | None = None
        self._keeps_serving = False
        """True if two clusters merged, and this node stays ready for the clients that it already had."""
        if is_resumed and (stored := store.get_meta(META_BOOTSTRAP_SOURCE)) is not None:
            self._introducer, self._keeps_serving = _decode_source(stored)

    @property
    def may_serve_partial_data(self) -> bool:
        return self._keeps_serving or self.has_timed_out

    def may_source_appear(self) -> bool:
        return self._introducer is not None or self._peers.may_another_node_exist()

    def encode(self) -> bytes | None:
        """Return the value to store under ``META_BOOTSTRAP_SOURCE``, if there is any."""
        if self._introducer is None:
            return None
        address, replica, joined_first = self._introducer
        return _SOURCE_HEADER.pack(replica, joined_first, self._keeps_serving) + address.encode()

    def begin(self, introducer: Introducer | None, now_ms: int, *, keeps_serving: bool) -> None:
        """Begin a copy, in place of any that is in progress."""
        self._introducer = introducer
        self._keeps_serving = keeps_serving
        self._started_ms = now_ms
        self._synced.clear()
        self.restart_wait(now_ms)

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
        self._is_resumed = False
        self._synced.clear()

    # -- waiting for a source

    @property
    def has_timed_out(self) -> bool:
        return self._stage is _WaitStage.TIMED_OUT

    def restart_wait(self, now_ms: int) -> None:
        self._stage = _WaitStage.WAITING
        self._waiting_since_ms = now_ms

    def escalate_if_due(self, now_ms: int) -> None:
        """Take the next step if it is due. Call this only while there is no source."""
        waited_ms = now_ms - self._waiting_since_ms
        if self._stage is _WaitStage.WAITING and waited_ms >= DISCOVERY_MS:
            # All nodes may be copying. The bootstrap detects that, but only after an anti-entropy exchange.
            self._stage = _WaitStage.SYNCING_WITH_OTHERS
            self._scheduler.request_each(now_ms)  # with every peer, or a random one in a large cluster
        elif not self.has_timed_out and waited_ms >= SOURCE_TIMEOUT_MS:
            self._stage = _WaitStage.TIMED_OUT
            self._effects.log(
                "copy-incomplete",
                reason="no node with a complete copy is reachable, so this node serves only the keys that it"
                f" has; {NO_SOURCE_REMEDY}",
            )

    def next_step_ms(self) -> int | None:
        match self._stage:
            case _WaitStage.WAITING:
                return self._waiting_since_ms + DISCOVERY_MS
            case _WaitStage.SYNCING_WITH_OTHERS:
                return self._waiting_since_ms + SOURCE_TIMEOUT_MS
        return None

    # -- merging the partial copies

    def _record_partial_sync(self, peer: Address, *, at_ms: int, now_ms: int) -> bool:
        """Return True if no complete copy is left, and this node has now synced with every copying peer."""
        # Gossip about a complete peer may take ``DISCOVERY_MS`` to arrive.
        is_too_early = at_ms < self._started_ms + DISCOVERY_MS
        if is_too_early or self._may_any_node_have_all_data():
            self._synced.clear()
            return False
        replica = self._peers.replica_at(peer)
        if replica is not None:
            self._synced.add(replica)
        unsynced = self._unsynced_peers()
        if unsynced:
            self._scheduler.request_at(unsynced[0], now_ms)
        return not unsynced

    def _unsynced_peers(self) -> list[Address]:
        """Return the live peers still to sync with: those that are copying and otherwise healthy."""
        return [
            peer.member.peer
            for peer in self._table.live()
            if peer.member.health_problems == (DATA_INCOMPLETE,) and peer.member.replica not in self._synced
        ]

    # -- where a complete copy may be

    def _may_any_node_have_all_data(self) -> bool:
        introducer = self._introducer
        if introducer and self._may_introducer_have_data(introducer):
            return True
        if self._is_resumed and self._may_have_unrecorded_introducer():
            return True
        if introducer is None and not self.has_timed_out and self._has_silent_seed():
            return True
        if self._peers.has_non_member_with_data() or self._peers.has_outdated_seed():
            return True
        live_addresses = self._peers.live_addresses()
        return any(self._may_have_all_data(peer, live_addresses) for peer in self._peers.other_members())

    def _may_introducer_have_data(self, introducer: Introducer) -> bool:
        """Return True if this node should wait for the introducer.

        Suppose that A introduced B, and B introduced C. C may never have heard of A, so it waits for B even
        though B is still copying. B does not wait for C. It finishes first, and C then copies from it.
        The wait also ends if B is removed from the cluster, or returns with a new disk (a new replica ID).
        """
        peer = self._table.peers.get(introducer.replica)
        # Unless the introducer ``joined_first``, it may be waiting for this node in turn. To avoid a
        # deadlock, treat it like any other live member.
        if peer is not None and peer.is_live and not introducer.joined_first:
            return False
        is_removed_from_cluster = peer is not None and peer.is_forgotten
        replica_now = self._peers.replica_at(introducer.address)
        is_replaced = replica_now is not None and replica_now != introducer.replica
        return not (is_removed_from_cluster or is_replaced)

    def _may_have_unrecorded_introducer(self) -> bool:
        """Return True if this restarted node should wait for a peer that may have been its introducer.

        Releases up to 0.4.0 did not store the introducer, so it could have been any seed or member. This
        check dates from then. It makes no exception for a stored introducer, which errs toward waiting.
        """
        if self._has_silent_seed():
            return True  # it may have been that seed
        # It may have been a member that is still copying. Allow 30 seconds for such a member to finish.
        # Without a limit, nodes that restarted together would wait for each other forever.
        return not self.has_timed_out

    def _has_silent_seed(self) -> bool:
        """Return True if some seed has not responded, and is not a member."""
        return bool(self._discovery.seeds.silent({*self._peers.hellos, *self._peers.member_addresses()}))

    def _may_have_all_data(self, peer: TrackedMember, live_addresses: set[Address]) -> bool:
        if peer.is_forgotten or not reports_complete(peer):
            return False
        if peer.is_live:
            return not self._peers.is_known_empty(peer)
        # An unreachable member may return with its data, unless a live member has taken its address.
        return peer.member.peer not in live_addresses


def _decode_source(raw: bytes) -> tuple[Introducer, bool]:
    """Invert ``CopyProgress.encode``. Raises ``EncodingError``."""
    try:
        replica, joined_first, keeps_serving = _SOURCE_HEADER.unpack_from(raw)
        address = Address(raw[_SOURCE_HEADER.size :].decode())
    except struct.error, UnicodeDecodeError:
        raise EncodingError("the bootstrap record in the data directory is corrupt") from None
    return Introducer(address, ReplicaId(replica), joined_first), keeps_serving
