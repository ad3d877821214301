"""Bootstrap: a node that may be missing data stays unready until it has a complete copy.

A missing key looks deleted. A client that finds nothing may write a default, which would replace the real
value on every node. Empty nodes and nodes restored from a backup therefore bootstrap.

This module moves no data. It requests ordinary anti-entropy exchanges, and decides from three inputs when
they have produced a complete copy:

* A peer's Hello, the handshake message, says which cluster the peer is in and whether that cluster has data.
* A peer's gossiped member record says whether the peer is *complete*, that is, not bootstrapping itself. A
  bootstrapping node lists ``starting`` or ``data-incomplete`` among its health problems (``troubles``).
* ``handle_synced`` reports that an exchange has delivered everything that a peer had.

These inputs arrive in any order. Most of the state below prevents one mistake: trusting an exchange with a
peer that only looked complete because its member record was out of date.

**An empty node**, which is new or has a new disk. The first Hello from a peer shows whether the cluster has
data. If not, the node starts serving. If so, it serves only after an anti-entropy exchange with a *source*,
which is a peer that has a complete copy:

    DISCOVERING ── no response for DISCOVERY_MS, or no data ──> ALONE ── peers have no data ──> COMPLETE
         └──────────────── a peer has data ───────────────────> COPYING ── exchange finished ──────┘

The peer from which a node learned that the cluster has data is its *introducer*. The introducer need not be a
source, because it may still be copying from a third node.

A node without seeds starts as ``ALONE``. Other members may contact it, so it can still begin copying. If two
nodes both accepted writes before they met, the one that adopts the other's cluster ID copies
(``_handle_join``). Discovery lasts longer than ``DISCOVERY_MS`` if a seed may still respond
(``_is_waiting_for_seeds``).

If no complete copy is reachable for ``SOURCE_TIMEOUT_MS``, a copying node serves the data that it has. It
remains incomplete, and becomes unready again when a source returns. If no complete copy exists because all
nodes are copying, a node is complete once it has synced with each of them.

**A node restored from a backup** has outdated data. If a client read a value that has since been deleted and
wrote it back, the delete would be undone permanently. If all nodes were lost, however, there is no peer to
sync with. The node assumes that it is the sole survivor, and starts serving, once every other member in the
backup is down or gone and no seed has responded for ``SOURCE_TIMEOUT_MS``. A peer that rejects this node does
not count as gone. If the backup lists no members, the node waits for its seeds, if it has any.

Both empty and restored nodes persist their phase, so a restart resumes the bootstrap.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import StrEnum

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import DATA_INCOMPLETE, STARTING, Member
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.bootstrap_source import META_BOOTSTRAP_SOURCE, BootstrapSource
from kvgossip.node.membership.cluster_check import ClusterCheck
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.scheduler import ExchangeScheduler
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Hello

META_RESTORED = "restored"
"""The metadata record that marks a restored data directory until the node has caught up."""
META_BOOTSTRAP = "first-copy"
"""The metadata record that persists the phase. It exists on a node with seeds until the node is complete.

Its value is ``_RECORD_DISCOVERING`` at first, and ``_RECORD_COPYING`` once a peer has announced data.
"""
_RECORD_DISCOVERING, _RECORD_COPYING = b"\x00", b"\x01"
DISCOVERY_MS = 1_000
"""How long an empty node waits for its seeds if no connection to a seed is in progress.

It is also the time allowed for member records to arrive by gossip, and the interval between repeated Hellos.
"""
CONNECT_MS_MAX = 20_000
"""How long an empty node waits while it is connecting to a seed. Covers the DNS and connect timeouts."""
SOURCE_TIMEOUT_MS = 30_000
"""How long a copying or restored node waits without a source before it serves the data that it has."""
_BOOTSTRAP_PROBLEMS = frozenset({STARTING, DATA_INCOMPLETE})


class BootstrapPhase(StrEnum):
    """The phases of a bootstrap. Each value completes a message that starts with "the node"."""

    DISCOVERING = "is empty and is checking whether its seeds hold data"
    ALONE = "has not yet reached any of its seeds, which may hold data that it lacks"
    """Serving, since no peer is known to have data. Unlike ``COMPLETE``, a Hello can still start a copy."""
    COPYING = "is still bootstrapping and has no complete copy of the data yet"
    RESTORED = "was restored from a backup and has not yet synced with another node"
    COMPLETE = ""


_INCOMPLETE = (BootstrapPhase.COPYING, BootstrapPhase.RESTORED)


class Bootstrap:
    """The state machine that decides whether this node has a complete copy of the cluster's data."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        effects: EffectQueue,
        *,
        table: MemberTable,
        cluster_check: ClusterCheck,
        scheduler: ExchangeScheduler,
        send_hello: Callable[[Address], None],
        wait_for_seeds_ms: int,
        now_ms: int,
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._effects = effects
        self._table = table
        self._cluster_check = cluster_check
        self._scheduler = scheduler
        self._send_hello = send_hello
        """Sends a Hello to which the peer always responds with its own."""
        self._wait_for_seeds_ms = 0 if cluster_check.seed_discovery.has_ever_had_data else wait_for_seeds_ms
        """The ``--wait-for-seeds`` setting, which applies only to a node that has never stored a write."""
        self._seeds_contacted_ms: int | None = None
        """When a Hello was last sent to the silent seeds. None during the first ``DISCOVERY_MS``."""
        self._now_ms = now_ms
        """The time of the last call to ``advance``."""
        self._phase_started_ms = now_ms
        """When the current phase began or, in the phase ``ALONE``, when the first live peer appeared."""
        self._has_seen_peer = False
        """True once a live peer has appeared in the phase ``ALONE``."""
        self._has_own_data = self._store.tree.root.row_count > 0
        """True if this node already had rows before it met any peer."""
        self._source_seen_ms = now_ms
        """When a peer with a complete copy was last reachable."""
        self._has_source = False
        """True while a peer with a complete copy is reachable."""
        self._has_incomplete_peer = False
        """True while a live peer is incomplete, which means that it may know of data elsewhere."""
        self._rejected_ms = -SOURCE_TIMEOUT_MS
        """When a peer last rejected a connection from this node. The initial value means "long ago"."""
        self._has_timed_out = False
        """True while a copying node serves partial data, after ``SOURCE_TIMEOUT_MS`` without a source."""
        self._handled_join: BootstrapSource | None = None
        """The last switch to another cluster (``ClusterCheck.joined_through``) that has been handled."""
        self._pending_seeds: Sequence[Address] = ()
        """The seeds to which no connection attempt has failed yet."""
        self._hellos: dict[Address, Hello] = {}
        """The latest Hello of each peer."""
        self._hellos_requested_ms = now_ms
        """When peers were last asked which cluster they belong to."""
        self._has_requested_full_sync = False
        """True once extra exchanges were requested because no complete copy is reachable."""
        self._replica_by_address: dict[Address, ReplicaId] = {}
        """The replica ID in the last Hello from each address. Empty until this node has met a peer.

        The ID identifies a data directory, so a peer that loses its disk returns under another ID.
        """
        self._peers_with_data: set[Address] = set()
        """The peers whose Hello announced data, or that have finished their own bootstrap since."""
        self._synced_while_empty: set[Address] = set()
        """The peers that announced data, but whose Merkle root matched this node's while it was empty."""
        self._complete_since_ms: dict[Address, int | None] = {}
        """Since when each peer is known to be complete. Only an exchange from then on ends the bootstrap.

        None means that the peer is incomplete or in doubt. A peer without an entry was never in doubt.
        """
        self._bootstrapping_peers: set[Address] = set()
        """The peers that were copying when they were last checked."""
        self._synced_replicas: set[ReplicaId | None] = set()
        """The peers that this node has synced with since it became clear that no complete copy exists."""
        self.phase = self._read_phase()
        self._is_resumed = self.phase is BootstrapPhase.COPYING
        """True if the copy began before a restart."""
        stored = store.get_meta(META_BOOTSTRAP_SOURCE) if self._is_resumed else None
        self._introducer = None if stored is None else BootstrapSource.decode(stored)
        """The peer that told this node that the cluster has data. Releases up to 0.4.0 did not store it."""
        is_behind = self.phase in (BootstrapPhase.COPYING, BootstrapPhase.RESTORED)
        known = (peer.member.peer for peer in table.peers.values())
        self._unverified_peers = frozenset(known if is_behind else ())
        """The peers whose exchanges do not count during the first ``DISCOVERY_MS`` of this phase.

        These are the peers known at startup, or when this node joined a cluster with data. They may be
        copying too, but their member records do not show that yet: health problems are not stored on disk,
        and take time to arrive by gossip.
        """
        if self.phase is BootstrapPhase.RESTORED:
            effects.log(
                "catching-up", reason="the data is from a backup, so another node may have newer data"
            )
        elif self.phase is BootstrapPhase.COPYING:
            effects.log("catching-up", reason="bootstrapping is not complete yet")

    def _read_phase(self) -> BootstrapPhase:
        """Return the phase at startup. ``start`` turns ``ALONE`` into ``DISCOVERING`` if there are seeds."""
        if self._store.get_meta(META_RESTORED) is not None:
            return BootstrapPhase.RESTORED
        stored = self._store.get_meta(META_BOOTSTRAP)
        if stored is None and (self._store.tree.root.row_count or self._table.peers):
            return BootstrapPhase.COMPLETE
        return BootstrapPhase.COPYING if stored == _RECORD_COPYING else BootstrapPhase.ALONE

    # -- queries

    @property
    def is_bootstrapping(self) -> bool:
        """True if this node must not serve yet."""
        if self._introducer is not None and self._introducer.keeps_serving:
            return False
        return self.phase in (BootstrapPhase.DISCOVERING, BootstrapPhase.RESTORED) or (
            self.phase is BootstrapPhase.COPYING and not self._has_timed_out
        )

    @property
    def is_incomplete(self) -> bool:
        """True if this node knows that its cluster has data that it has not copied.

        Unlike ``is_bootstrapping``, this is False during discovery, and stays True while a copying node
        serves partial data.
        """
        return self.phase in _INCOMPLETE

    @property
    def has_source(self) -> bool:
        """True if this node is incomplete and a live peer has a complete copy."""
        return self.is_incomplete and self._has_source

    @property
    def incomplete_reason(self) -> str | None:
        """Why this node may be missing data, phrased to follow "the node". None if it is complete."""
        if self.phase is BootstrapPhase.COMPLETE:
            return None
        if self.phase is BootstrapPhase.ALONE and (
            self._has_seen_peer or not self._has_remote_address(self._cluster_check.seed_discovery.seeds)
        ):
            return None
        return str(self.phase)

    @property
    def health_problems(self) -> tuple[str, ...]:
        """The health problems to announce in the current phase."""
        match self.phase:
            case BootstrapPhase.DISCOVERING:
                return (STARTING,)
            case BootstrapPhase.COPYING | BootstrapPhase.RESTORED:
                return (DATA_INCOMPLETE,)
        return ()

    def is_sync_candidate(self, other: Member) -> bool:
        """Return True if this node should run anti-entropy with ``other``.

        A healthy peer always qualifies. A peer whose only health problem is its own bootstrap has little data
        to give, so it qualifies only if this node is complete and can supply the peer.
        """
        is_complete = self.phase in (BootstrapPhase.ALONE, BootstrapPhase.COMPLETE)
        return not ({*other.troubles} - _BOOTSTRAP_PROBLEMS if is_complete else other.troubles)

    def next_deadline_ms(self) -> int | None:
        match self.phase:
            case BootstrapPhase.DISCOVERING if self._seeds_contacted_ms is not None:
                return min(
                    self._seeds_contacted_ms + DISCOVERY_MS, self._phase_started_ms + self._wait_limit_ms()
                )
            case BootstrapPhase.DISCOVERING:
                return self._phase_started_ms + DISCOVERY_MS
            case BootstrapPhase.ALONE if self._has_seen_peer and not self._has_incomplete_peer:
                return self._phase_started_ms + DISCOVERY_MS
            case BootstrapPhase.COPYING | BootstrapPhase.RESTORED if self._unverified_peers:
                return self._phase_started_ms + DISCOVERY_MS
            case BootstrapPhase.COPYING if not (self._has_source or self._has_timed_out):
                return self._source_seen_ms + (
                    SOURCE_TIMEOUT_MS if self._has_requested_full_sync else DISCOVERY_MS
                )
        return None

    # -- inputs

    def start(self, now_ms: int) -> None:
        """Start discovery if this node is empty. Call this once the seeds are set."""
        if self.phase is BootstrapPhase.ALONE and (self._has_seeds() or self._wait_for_seeds_ms):
            self.phase = BootstrapPhase.DISCOVERING
            self.stage_records()
        self.announce()
        self.advance(now_ms)

    def handle_hello(self, sender: Address, hello: Hello, now_ms: int) -> None:
        """Handle a Hello from a node of this cluster, and start copying if it announces data.

        Only the first Hello from each address can start a copy. A later Hello can change whether its sender
        qualifies as a source.
        """
        if self.phase is BootstrapPhase.COMPLETE:
            return
        is_first = sender not in self._replica_by_address
        if not self._replica_by_address:
            self._has_own_data = self._store.tree.root.row_count > 0
        has_changed = self._replica_by_address.get(sender) != hello.sender.replica
        was_source = self._is_confirmed(sender)
        self._replica_by_address[sender], self._hellos[sender] = hello.sender.replica, hello
        has_changed |= was_source != self._is_confirmed(sender)
        if hello.has_data and sender not in self._peers_with_data:
            self._peers_with_data.add(sender)
            has_changed = True
        if has_changed:
            self.handle_members(now_ms)
        if is_first and hello.has_data and self._must_copy():
            # Not upstream: nothing shows that the sender was in the cluster before this node.
            self._introducer = BootstrapSource(sender, hello.sender.replica, is_upstream=False)
            self._start_copying(sender, now_ms)

    def handle_pending_seeds(self, seeds: Sequence[Address]) -> None:
        """Record the seeds to which a connection is open or still being attempted."""
        self._pending_seeds = seeds

    def handle_members(self, now_ms: int) -> None:
        """Recompute which peers can be a source, after a membership change."""
        if self.phase is BootstrapPhase.COMPLETE:
            return
        self._has_source = self._has_incomplete_peer = False
        for peer in self._table.live():
            address = peer.member.peer
            if not _is_complete(peer):
                self._has_incomplete_peer, self._complete_since_ms[address] = True, None
                if DATA_INCOMPLETE in peer.member.troubles and address not in self._bootstrapping_peers:
                    self._bootstrapping_peers.add(address)
                    # ``_is_sufficient_source`` may have been waiting for this peer, but does not wait for
                    # peers that are copying. Repeat the exchanges, so that it decides again.
                    for source in sorted(self._synced_while_empty):
                        self._scheduler.request(source, now_ms)
                continue
            if self._replica_by_address.get(address) != peer.member.replica:
                continue  # no Hello yet, or another replica has taken over its address
            if not self._is_confirmed(address):
                self._complete_since_ms[address] = None
                continue
            # A peer that has finished copying has data, whatever its Hello said.
            if address in self._bootstrapping_peers:
                self._bootstrapping_peers.remove(address)
                self._peers_with_data.add(address)
            self._has_source |= address in self._peers_with_data
            # The peer has just proved complete. Earlier exchanges with it did not count, so sync again.
            # The default ``now_ms`` only keeps a peer that was never in doubt out of this branch.
            if self._complete_since_ms.get(address, now_ms) is None:
                self._complete_since_ms[address] = now_ms
                self._scheduler.request(address, now_ms)

    def handle_rejected(self, now_ms: int) -> None:
        """Record that a peer rejected this node, for example over its secret, and so is still running."""
        self._rejected_ms = now_ms

    def declare_complete(self, now_ms: int) -> None:
        """Accept the local copy as complete at the request of an operator."""
        self._now_ms = now_ms
        if self.phase is not BootstrapPhase.COMPLETE:
            self._finish("an operator has declared this node's copy complete")

    def handle_synced(self, peer: Address, at_ms: int) -> None:
        """Record that this node has everything that ``peer`` had at ``at_ms``, and finish if possible.

        The exchange proves a complete copy only if ``peer`` is in this cluster, was itself complete at
        ``at_ms``, and is not among ``_unverified_peers``. A peer that fails one of the first two tests is put
        in doubt, and ``handle_members`` requests another exchange once the doubt is gone.
        """
        if self.phase is BootstrapPhase.COMPLETE:
            return
        if self.is_incomplete and (self._cluster_check.is_changing or not self._has_same_cluster_id(peer)):
            self._complete_since_ms[peer] = None  # sync again once both are in one cluster
            return
        replica = self._replica_by_address.get(peer)
        if not any(other.member.replica == replica and _is_complete(other) for other in self._table.live()):
            self._complete_since_ms[peer] = None  # unknown until its member record arrives
        # The default ``at_ms`` lets a peer that was never in doubt pass the comparison below.
        complete_since_ms = self._complete_since_ms.get(peer, at_ms)
        is_verified = peer not in self._unverified_peers
        is_complete = is_verified and complete_since_ms is not None and at_ms >= complete_since_ms
        match self.phase:
            case BootstrapPhase.DISCOVERING if is_complete and not self._is_waiting_for_seeds():
                self._enter(BootstrapPhase.ALONE, self._now_ms)
            case BootstrapPhase.COPYING if is_complete and self._is_sufficient_source(peer):
                self._finish("an anti-entropy round with another node has completed")
            case BootstrapPhase.COPYING if self._no_complete_copy_exists(at_ms):
                self._synced_replicas.add(replica)
                self._finish_once_synced_with_all()
            case BootstrapPhase.COPYING:
                # A complete copy may exist after all, so syncs with partial copies prove nothing.
                self._synced_replicas.clear()
            # Without a source, as when all nodes were restored, an incomplete peer has to suffice.
            case BootstrapPhase.RESTORED if is_complete or (is_verified and not self._has_source):
                self._finish("an anti-entropy round with another node has completed")

    def advance(self, now_ms: int) -> None:
        """Apply the timeouts and phase transitions that are due. Call this after every input."""
        self._now_ms = now_ms
        joined = self._cluster_check.joined_through
        if joined is not None and joined is not self._handled_join:
            self._handle_join(joined, now_ms)
        if self.is_incomplete and now_ms >= self._hellos_requested_ms + DISCOVERY_MS:
            self._confirm_peers(now_ms)
        if self.phase is BootstrapPhase.DISCOVERING and now_ms >= self._phase_started_ms + DISCOVERY_MS:
            # Rows that arrived by gossip show that the cluster has data, even if no Hello said so.
            if self._replica_by_address and self._store.tree.root.row_count and not self._has_own_data:
                self._peers_with_data.update(peer.member.peer for peer in self._table.live())
                self._start_copying("another node", now_ms)
                self._scheduler.request_each(now_ms)
            elif self._is_waiting_for_seeds():
                self._wait_for_seeds(now_ms)
            else:
                self._enter(BootstrapPhase.ALONE, now_ms)
        # Current member records have had time to arrive. Repeat the exchanges that did not count so far.
        if self._unverified_peers and now_ms >= self._phase_started_ms + DISCOVERY_MS:
            self._unverified_peers = frozenset()
            self._scheduler.request_each(now_ms)
        match self.phase:
            case BootstrapPhase.ALONE if not self._has_seen_peer:
                self._has_seen_peer, self._phase_started_ms = self._table.has_live, now_ms
            case BootstrapPhase.ALONE if (
                now_ms >= self._phase_started_ms + DISCOVERY_MS and not self._has_incomplete_peer
            ):
                # Peers have been live for a while, and none has given this node a reason to copy.
                self._finish("")
            case BootstrapPhase.COPYING:
                self._check_source_timeout(now_ms)
            case BootstrapPhase.RESTORED if self._is_sole_survivor(now_ms):
                self._finish("there is no other node to catch up with")

    # -- outputs

    def announce(self) -> None:
        """Publish the current phase in the member record immediately."""
        local = self._table.local_member
        health_problems = tuple(sorted({*local.troubles} - _BOOTSTRAP_PROBLEMS | {*self.health_problems}))
        if health_problems != local.troubles:
            self._table.set_local_member(replace(local, troubles=health_problems))

    def stage_records(self) -> None:
        """Add to the next commit the metadata that resumes the bootstrap after a restart, or delete it."""
        match self.phase:
            case BootstrapPhase.DISCOVERING:
                self._group_commit.stage_meta(META_BOOTSTRAP, _RECORD_DISCOVERING)
            case BootstrapPhase.COPYING:
                self._group_commit.stage_meta(META_BOOTSTRAP, _RECORD_COPYING)
                self._group_commit.stage_meta(
                    META_BOOTSTRAP_SOURCE, self._introducer.encode() if self._introducer else None
                )
            case BootstrapPhase.COMPLETE:
                for name in (META_BOOTSTRAP, META_RESTORED, META_BOOTSTRAP_SOURCE):
                    if self._group_commit.is_meta_staged(name) or self._store.get_meta(name) is not None:
                        self._group_commit.stage_meta(name, None)

    def check_invariants(self) -> None:
        is_announced = {*self._table.local_member.troubles} & _BOOTSTRAP_PROBLEMS == {*self.health_problems}
        assert is_announced, "the bootstrap phase is not announced"
        serves_partial_data = (
            self.phase is BootstrapPhase.COPYING and self._has_timed_out and self._has_source
        )
        assert not serves_partial_data, "partial data is served although a source is reachable"

    # -- details

    def _must_copy(self) -> bool:
        """Return True if this node must bootstrap on learning that its own cluster has data.

        A node in the phase ``ALONE`` has served since the cluster was empty, and does not bootstrap once it
        has rows. For example, A starts a cluster and accepts a write, and B joins A. The Hello of B now
        announces data, but that data is what A already has.
        """
        if self.phase is BootstrapPhase.ALONE:
            return not (self._has_own_data or self._store.tree.root.row_count)
        return self.phase is BootstrapPhase.DISCOVERING and not self._has_own_data

    def _handle_join(self, joined: BootstrapSource, now_ms: int) -> None:
        """Start to copy the data of the cluster whose ID this node has just adopted.

        This can happen in any phase. For example, empty nodes A and B are partitioned from their seeds,
        become complete among themselves and accept writes. When the partition heals, both join the seeds'
        cluster (``node/membership/cluster_check.py``) and bootstrap. Having been complete in the old cluster
        does not count: only a peer with the new cluster ID can be a source.

        ``joined.keeps_serving`` is True if this node's former cluster was established: it had data, and was
        the older of the two or had finished seed discovery. Such a node counts as incomplete too, but stays
        ready for its clients while it copies.
        """
        self._handled_join, self._hellos_requested_ms = joined, now_ms
        self._synced_while_empty.clear()
        # Exchanges from before the join do not count.
        self._complete_since_ms = {peer.member.peer: None for peer in self._table.live()}
        if self.phase is not BootstrapPhase.RESTORED:
            # A node that was unready, or ``ALONE`` without having reached its seeds, does not stay ready.
            was_serving = not self.is_bootstrapping and (self.is_incomplete or self.incomplete_reason is None)
            self._introducer = replace(joined, keeps_serving=joined.keeps_serving and was_serving)
            self._start_copying("the cluster that this node has joined", now_ms)
        self.handle_members(now_ms)

    def _has_same_cluster_id(self, address: Address) -> bool:
        hello = self._hellos.get(address)
        return hello is not None and hello.cluster == self._cluster_check.identity.id

    def _is_confirmed(self, address: Address) -> bool:
        """Return True if the peer's member record can be trusted when it says that the peer is complete.

        While this node is incomplete, it distrusts the record in two cases:

        * The peer's Hello has another cluster ID. The peer is then complete only with respect to that
          cluster.
        * The Hello said that the peer was incomplete as of version ``incomplete_version`` of its record, and
          no later version has arrived. The Hello has overtaken the gossip. Records are ordered by generation
          (which increases with each restart), then by version. A complete peer sets the field to 0.
        """
        if not self.is_incomplete:
            return True
        if not self._has_same_cluster_id(address):
            return False
        hello = self._hellos[address]
        member = self._table.find(hello.sender.replica)
        incomplete_at = hello.sender.generation, hello.incomplete_version
        return not hello.incomplete_version or (
            member is not None and (member.generation, member.version) > incomplete_at
        )

    def _confirm_peers(self, now_ms: int) -> None:
        """Request another Hello from peers not known to be in this cluster, as Hellos can be lost."""
        self._hellos_requested_ms = now_ms
        if self._cluster_check.is_changing:
            return
        for peer in self._table.live():
            if not self._has_same_cluster_id(peer.member.peer):
                self._send_hello(peer.member.peer)
        self.handle_members(now_ms)

    def _is_connecting(self) -> bool:
        """True if this node is empty, and a connection or handshake with a seed is in progress."""
        discovery = self._cluster_check.seed_discovery
        responded = {self._table.local_member.peer, *self._replica_by_address}
        return not self._has_own_data and bool(discovery.other_than(self._pending_seeds, responded))

    def _wait_limit_ms(self) -> int:
        """Return how long discovery may last in total while this node waits for its seeds."""
        return max(self._wait_for_seeds_ms, CONNECT_MS_MAX if self._is_connecting() else 0)

    def _silent_seeds(self) -> list[Address]:
        """Return the seeds from which no Hello has arrived, except those that lead to this node itself."""
        return self._cluster_check.seed_discovery.seeds_other_than(
            {self._table.local_member.peer, *self._replica_by_address}
        )

    def _is_waiting_for_seeds(self) -> bool:
        """True if this node has to wait for its seeds, and cannot tell yet that they hold no data.

        Discovery continues while a connection to a seed is in progress, for up to ``CONNECT_MS_MAX``. That
        can be too short if the seeds are cached DNS names, which stay stale for half a minute after all nodes
        restart. With ``wait_for_seeds_ms``, a node that has never stored a write waits that long, unless
        every seed has responded.

        If the seeds resolve only to this node, the DNS result may be stale too. The node then waits to be
        contacted by a peer that is already serving, because such a peer has heard from all of its own seeds.
        """
        if self._is_connecting():
            return True
        if not self._wait_for_seeds_ms:
            return False
        if self._cluster_check.seed_discovery.seeds_other_than({self._table.local_member.peer}):
            return bool(self._silent_seeds())
        # The seeds lead only to this node. Wait for a serving peer to report that the cluster is empty.
        return not any(_is_complete(peer) and self._was_empty(peer) for peer in self._table.live())

    def _wait_for_seeds(self, now_ms: int) -> None:
        """Send a Hello to the silent seeds every ``DISCOVERY_MS``, and serve alone after the timeout."""
        limit_ms = self._wait_limit_ms()
        has_timed_out = now_ms >= self._phase_started_ms + limit_ms
        if (
            not has_timed_out
            and self._seeds_contacted_ms is not None
            and now_ms < self._seeds_contacted_ms + DISCOVERY_MS
        ):
            return
        silent = self._silent_seeds()
        unresponsive = silent or self._cluster_check.seed_discovery.other_than(
            self._pending_seeds, {self._table.local_member.peer, *self._replica_by_address}
        )
        cause = (
            f"no response from {', '.join(unresponsive[:3])}"
            if unresponsive
            else "the seeds lead only to this node"
        )
        setting = "--wait-for-seeds" if limit_ms == self._wait_for_seeds_ms else "--wait-for-seeds raises it"
        limit = f"{limit_ms / 1_000:g} s ({setting})"
        if has_timed_out:
            reason = f"{cause} within {limit}: this node is now serving, but may lack data; check --seeds"
            self._effects.log("seeds-silent", reason=reason)
            self._enter(BootstrapPhase.ALONE, now_ms)
            return
        if self._seeds_contacted_ms is None:
            reason = f"{cause}: this node is empty, and stays unready for up to {limit}"
            self._effects.log("waiting-for-seeds", reason=reason)
        self._seeds_contacted_ms = now_ms
        for seed in silent:
            self._send_hello(seed)

    def _start_copying(self, source: str, now_ms: int) -> None:
        """Enter the phase ``COPYING``. ``source`` says who has the data, and is used only for logging."""
        self._enter(BootstrapPhase.COPYING, now_ms)
        self._has_timed_out = self._has_requested_full_sync = False
        if self._cluster_check.has_joined_cluster_with_data:
            self._unverified_peers = frozenset(self._replica_by_address)
        self.stage_records()
        self.handle_members(now_ms)
        deferred_action = "serve clients" if self.is_bootstrapping else "report keys as absent only"
        reason = f"{source} holds data: this node will {deferred_action} once it has a complete copy"
        self._effects.log("catching-up", reason=reason)

    def _check_source_timeout(self, now_ms: int) -> None:
        """Serve partial data if no source has been reachable for too long, and stop when one returns."""
        if self._has_source:
            self._source_seen_ms, self._has_timed_out, self._has_requested_full_sync = now_ms, False, False
        elif not (self._introducer or self._replica_by_address or self._other_members() or self._has_seeds()):
            self._finish("there is no other node to catch up with")
        elif not self._has_requested_full_sync and now_ms >= self._source_seen_ms + DISCOVERY_MS:
            # All nodes may be copying. ``handle_synced`` detects that, but only after an exchange.
            self._has_requested_full_sync = True
            self._scheduler.request_each(now_ms)
        elif not self._has_timed_out and now_ms >= self._source_seen_ms + SOURCE_TIMEOUT_MS:
            self._has_timed_out = True
            self._effects.log(
                "copy-incomplete",
                reason="no node with a complete copy is reachable, so this node serves only the keys that it"
                " has; restore the connection or, if those nodes are gone for good, run"
                " `kvgossip declare-complete`",
            )

    def _is_sufficient_source(self, peer: Address) -> bool:
        """Return True if being in sync with ``peer`` proves that this node has the announced data.

        Normally it is enough that ``peer`` announced data. But if both nodes have no rows after the sync,
        there are two explanations. Either all keys were deleted and GC has removed their tombstones, or the
        cluster's first write has not reached ``peer`` yet. To rule out the second, this node must sync with
        every live peer that announced data. Peers that are copying are exempt, because they would in turn
        wait for this node.
        """
        if self._store.tree.root.row_count or peer not in self._peers_with_data:
            return peer in self._peers_with_data
        self._synced_while_empty.add(peer)
        live = {other.member.peer for other in self._table.live()}
        return (self._peers_with_data & live) - self._bootstrapping_peers <= self._synced_while_empty

    def _no_complete_copy_exists(self, at_ms: int) -> bool:
        """Return True if waiting for a source is pointless, because at best partial copies are left.

        This happens if the only complete node loses its disk while the others are copying from it. The result
        is False as long as any of these nodes might have all the data:

        * The introducer, which either has the data or knows who does.
        * A peer that announced data in its Hello, but whose member record has not arrived. During the first
          ``DISCOVERY_MS`` of the copy, such peers are assumed to exist.
        * A live, complete member, unless its Hello announced no data.
        * A member that was complete and is not live now, since it may return. If it has been forgotten
          (removed from the cluster), or a live member has taken its address, it is gone with its data.
        """
        if self._awaits_introducer():
            return False
        if self._may_have_unknown_introducer():
            return False
        live_addresses = {peer.member.peer for peer in self._table.live()}
        known = {peer.member.peer for peer in self._table.peers.values()}
        is_early = at_ms < self._phase_started_ms + DISCOVERY_MS or not self._peers_with_data <= known
        return not is_early and not any(
            _is_complete(peer)
            and (not self._was_empty(peer) if peer.is_live else peer.member.peer not in live_addresses)
            for peer in self._other_members()
            if not peer.is_forgotten
        )

    def _finish_once_synced_with_all(self) -> None:
        """Finish after syncing with every copying peer, each of which may hold different rows."""
        pending = [
            peer.member.peer
            for peer in self._table.live()
            if peer.member.troubles == (DATA_INCOMPLETE,) and peer.member.replica not in self._synced_replicas
        ]
        if pending:
            self._scheduler.request_at(pending[0], self._now_ms)
        else:
            self._finish("an anti-entropy round with another node has completed")

    def _awaits_introducer(self) -> bool:
        """Return True if the introducer may still supply the data and is not known to be gone.

        An *upstream* introducer was in the cluster before this node, so it cannot be waiting for this node,
        and waiting for it is safe. With any other live introducer, two copying nodes could wait for each
        other forever. The introducer is gone once it is forgotten or another replica has its address.
        """
        if self._introducer is None:
            return False
        address, replica = self._introducer.address, self._introducer.replica
        peer = self._table.peers.get(replica)
        if peer is not None and peer.is_live and not self._introducer.is_upstream:
            return False  # each may have introduced the other, so one sync must suffice
        return self._replica_by_address.get(address, replica) == replica and not (
            peer is not None and peer.is_forgotten
        )

    def _may_have_unknown_introducer(self) -> bool:
        """Return True if this node restarted while copying, and its introducer may still exist.

        The introducer could be a silent seed that never became a member, or a member that is copying too. A
        copying member is awaited only for ``SOURCE_TIMEOUT_MS``, or nodes that all restarted would wait for
        each other forever.

        Releases up to 0.4.0 did not store the introducer, so ``_awaits_introducer`` alone is not enough.
        """
        if not self._is_resumed:
            return False
        members = (peer.member.peer for peer in self._table.peers.values())
        unknown = self._cluster_check.seed_discovery.seeds_other_than(
            {self._table.local_member.peer, *self._replica_by_address, *members}
        )
        return bool(unknown) or not self._has_timed_out

    def _was_empty(self, peer: TrackedMember) -> bool:
        """Return True if the Hello of ``peer`` announced no data."""
        address = peer.member.peer
        return (
            self._replica_by_address.get(address) == peer.member.replica
            and address not in self._peers_with_data
        )

    def _is_sole_survivor(self, now_ms: int) -> bool:
        """Return True if no node can be left whose data is newer than the backup.

        A member whose SWIM state (``claim``) is alive or suspect may be such a node, and so may a peer that
        has recently rejected a connection. If there are seeds, they get ``SOURCE_TIMEOUT_MS`` to respond, or
        unlimited time if this node knows no members.
        """
        others = self._other_members()
        was_rejected = now_ms < self._rejected_ms + SOURCE_TIMEOUT_MS
        if was_rejected or any(peer.claim.is_present for peer in others):
            return False
        return not self._has_seeds() or (
            bool(others) and now_ms >= self._phase_started_ms + SOURCE_TIMEOUT_MS
        )

    def _other_members(self) -> list[TrackedMember]:
        """Return all members except earlier replicas at this node's own address."""
        own_address = self._table.local_member.peer
        return [peer for peer in self._table.peers.values() if peer.member.peer != own_address]

    def _has_seeds(self) -> bool:
        """Return True if a seed or the target of a ``join`` may lead to another node."""
        return self._has_remote_address(self._cluster_check.contact_addresses)

    def _has_remote_address(self, addresses: Sequence[Address]) -> bool:
        own_address = self._table.local_member.peer
        return any(address != own_address for address in addresses)

    def _enter(self, phase: BootstrapPhase, now_ms: int) -> None:
        self._unverified_peers, self._synced_replicas = frozenset(), set()
        self.phase, self._phase_started_ms, self._source_seen_ms = phase, now_ms, now_ms
        self.announce()

    def _finish(self, reason: str) -> None:
        """Mark the copy as complete. ``reason`` is empty if the start of the bootstrap was not logged."""
        self._enter(BootstrapPhase.COMPLETE, self._now_ms)
        self._introducer, self._is_resumed = None, False
        for peers in (
            self._replica_by_address,
            self._hellos,
            self._peers_with_data,
            self._bootstrapping_peers,
        ):
            peers.clear()
        self.stage_records()
        if reason:
            self._effects.log("caught-up", reason=reason)


def _is_complete(peer: TrackedMember) -> bool:
    """Return True if the member record of ``peer``, which may be out of date, shows no bootstrap."""
    return _BOOTSTRAP_PROBLEMS.isdisjoint(peer.member.troubles)
