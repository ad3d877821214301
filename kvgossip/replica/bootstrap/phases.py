"""Bootstrap: a node that may be missing data stays unready until it has a complete copy.

A missing key looks deleted. A client that finds nothing may write a default, which would replace the real
value on every node. A node restored from a backup has a similar problem: a client could read a value that has
since been deleted, and write it back. Empty, restored and damaged nodes therefore bootstrap.

The phase is persisted, so a restart resumes the bootstrap. A new node normally starts in ``DISCOVERING``,
joins the cluster of a seed that announces data, and is ``COMPLETE`` after one sync in ``COPYING``::

    phase         serves   ends when                                   next phase   decided in
    DISCOVERING   no       a peer announces data                       COPYING      handle_hello
                           rows have arrived by gossip                 COPYING      _advance_discovery
                           the seeds have responded, and have no data  ALONE        SeedWait
                           it has synced with a complete, empty peer   ALONE        handle_synced
    ALONE         yes      a live peer appears                         CONFIRMING   advance
    CONFIRMING    yes      the peers have had time to announce data    COMPLETE     _advance_confirming
    COPYING       rarely   its syncs have brought all remaining data   COMPLETE     handle_synced
                           no other node is known or configured        COMPLETE     _advance_copying
    RESTORED      no       it has synced with a complete peer          COMPLETE     handle_synced
                           no other node is known or configured        COMPLETE     RestoreWait
    RECOVERING    in part  it has synced with a complete peer          COMPLETE     handle_synced
                           it has synced with all members              COMPLETE     RowRecovery
    COMPLETE      yes

A join leads to ``COPYING`` from every phase but ``RESTORED`` (``_handle_join``). An empty node also goes
there from ``ALONE`` or ``CONFIRMING`` if a peer announces data. ``copy_progress.py`` has that phase's rules.
A seed whose release is too old has the same effect (``handle_outdated``).

A node talks to no peer until its first commit, which stores its new generation, is durable. If that commit
fails or stalls, a node with members is *disk-blocked* in any phase: it could only get staler, so it does not
serve. An operator can end that, like every other wait, with ``declare-complete``.

A standalone node does not serve, whatever its phase, while it is closed (``StandaloneWait``).

An old member record can make a copying peer look like a source. So when a copy begins or resumes, syncs with
peers whose records may be old do not count for ``DISCOVERY_MS``. After that, the records are *fresh*.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import StrEnum

from kvgossip.model.ids import Address
from kvgossip.model.member import DATA_INCOMPLETE, STARTING, Member
from kvgossip.replica.bootstrap.bootstrap_peers import (
    BOOTSTRAP_PROBLEMS,
    DISCOVERY_MS,
    BootstrapPeers,
    awaits_data,
)
from kvgossip.replica.bootstrap.copy_progress import META_BOOTSTRAP_SOURCE, NO_SOURCE_REMEDY, CopyProgress
from kvgossip.replica.bootstrap.phase_waits import (
    NO_SEED_REMEDY,
    RestoreWait,
    RowRecovery,
    SeedWait,
    StandaloneWait,
)
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.membership.cluster_check import ClusterCheck
from kvgossip.replica.membership.local_cluster import Introducer, Join
from kvgossip.replica.membership.swim.member_rows import NO_REPLICA
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.repair.scheduler import ExchangeScheduler
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import PendingBatch
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Hello

META_RESTORED = "restored"
META_BOOTSTRAP = "first-copy"
"""The metadata key that persists the phase. It exists on a node with seeds until the node is complete.

Its value is ``_STORED_DISCOVERING`` at first, and ``_STORED_COPYING`` once a peer has announced data. It is
``_STORED_RECOVERING`` on any node that has lost rows. Releases up to 0.17.0 stored 0 for discovery, and kept
it through runs without seeds, so that value does not show that the data was meant for any seeds.
"""
_STORED_COPYING, _STORED_RECOVERING, _STORED_DISCOVERING = b"\x01", b"\x02", b"\x03"
_DISK_BLOCKED_REASON = (
    "has not been able to write to its disk since it started, so it cannot sync with its peers"
)
_DISK_BLOCKED_REMEDY = (
    "free space or fix the disk or, to serve data that may be stale, run `kvgossip declare-complete`"
)
_OUTDATED_SEED_REMEDY = "upgrade its seeds or, to do without their data, run `kvgossip declare-complete`"
_SYNCED_REASON = "an anti-entropy round with another node has completed"


class BootstrapPhase(StrEnum):
    """The phases of a bootstrap. Each value is a status text for operators: "the node <value>"."""

    DISCOVERING = "is empty and is checking whether its seeds hold data"
    ALONE = "has not yet reached any of its seeds, which may hold data that it lacks"
    CONFIRMING = "is confirming that its first peers hold no data that it lacks"
    COPYING = "is still bootstrapping and has no complete copy of the data yet"
    RESTORED = "was restored from a backup and has not yet synced with a complete node"
    RECOVERING = "has lost data on its disk and has not yet recovered it from another node"
    COMPLETE = ""


_INCOMPLETE = (BootstrapPhase.COPYING, BootstrapPhase.RESTORED, BootstrapPhase.RECOVERING)
_NO_DATA_FOUND = (BootstrapPhase.ALONE, BootstrapPhase.CONFIRMING)


class Bootstrap(Component):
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
        awaits_silent_seeds: bool,
        wait_for_seeds_ms: int,
        lost_rows: bool,
        now_ms: int,
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._effects = effects
        self._table = table
        self._cluster = cluster_check.local_cluster
        self._discovery = cluster_check.seed_discovery
        self._scheduler = scheduler
        self._send_hello = send_hello
        """Sends a Hello to which the peer always responds with its own."""
        self._peers = BootstrapPeers(
            table,
            cluster_check,
            scheduler,
            has_rows=store.tree.root.row_count > 0,
            is_local_incomplete=lambda: self.is_incomplete,
            is_local_serving=lambda: self.phase in _NO_DATA_FOUND,
        )
        self._seed_wait = SeedWait(
            table,
            cluster_check.seed_discovery,
            self._peers,
            effects,
            send_hello=send_hello,
            awaits_silent_seeds=awaits_silent_seeds,
            wait_for_seeds_ms=wait_for_seeds_ms,
        )
        self._restore = RestoreWait(self._peers, self._cluster, effects, now_ms)
        self._recovery = RowRecovery(
            self._peers, self._discovery, scheduler, awaits_silent_seeds=awaits_silent_seeds
        )
        self.is_disk_blocked = False
        self._is_first_commit_pending = True
        """True until the first commit has succeeded, failed or stalled."""
        self._now_ms = now_ms
        """The time of the last call to ``react``."""
        self._phase_started_ms = now_ms
        self._hellos_requested_ms = now_ms
        """When peers were last asked which cluster they belong to."""
        self.phase = self._read_phase(lost_rows=lost_rows)
        had_seeds = store.get_meta(META_BOOTSTRAP) == _STORED_DISCOVERING
        if store.tree.root.row_count and not (had_seeds or self.is_incomplete):
            self._discovery.mark_standalone_if_alone()
        self.standalone = StandaloneWait(cluster_check, send_hello)
        self._copy = CopyProgress(
            store,
            effects,
            table=table,
            discovery=self._discovery,
            peers=self._peers,
            scheduler=scheduler,
            is_resumed=self.phase is BootstrapPhase.COPYING,
            now_ms=now_ms,
        )
        if self.phase in _INCOMPLETE:
            # Member records are stored without their health problems, so every peer looks complete at first.
            self._peers.await_fresh_records(self._peers.member_addresses(), now_ms)
        if self.phase is BootstrapPhase.RESTORED:
            effects.log(
                "catching-up", reason="the data is from a backup, so another node may have newer data"
            )
        elif self.phase is BootstrapPhase.COPYING:
            effects.log("catching-up", reason="bootstrapping is not complete yet")
        elif self.phase is BootstrapPhase.RECOVERING:
            effects.log(
                "catching-up",
                reason="this node has lost data, and reports no key as absent until it has synced with its"
                f" peers; if that does not happen, {NO_SOURCE_REMEDY}",
            )

    def _read_phase(self, *, lost_rows: bool) -> BootstrapPhase:
        """Return the phase at startup.

        The seeds are not set yet, so a new node is ``ALONE``. If it gets any, ``start`` begins discovery.
        """
        if self._store.get_meta(META_RESTORED) is not None:
            return BootstrapPhase.RESTORED
        stored = self._store.get_meta(META_BOOTSTRAP)
        if stored == _STORED_RECOVERING or (lost_rows and stored is None):
            return BootstrapPhase.RECOVERING
        # The key is absent both after a bootstrap and at a first start. Rows or peers tell them apart.
        if stored is None and (self._store.tree.root.row_count or self._table.peers):
            return BootstrapPhase.COMPLETE
        return BootstrapPhase.COPYING if stored == _STORED_COPYING else BootstrapPhase.ALONE

    # -- queries

    @property
    def is_unready(self) -> bool:
        """True if this node must not serve yet."""
        return self.is_disk_blocked or self._awaits_data or self.standalone.reason is not None

    @property
    def _awaits_data(self) -> bool:
        if self.phase is BootstrapPhase.COPYING:
            return not self._copy.may_serve_partial_data
        return self.phase in (BootstrapPhase.DISCOVERING, BootstrapPhase.RESTORED)

    @property
    def is_waiting_for_seeds(self) -> bool:
        """True while an empty node waits for its seeds to respond."""
        return self.phase is BootstrapPhase.DISCOVERING

    @property
    def is_restoring(self) -> bool:
        """True while a node that was restored from a backup looks for a peer to catch up with."""
        return self.phase is BootstrapPhase.RESTORED

    @property
    def is_closed_standalone(self) -> bool:
        """True while a node is unready because it stored data alone, and its seeds may have other data."""
        return self.standalone.reason is not None

    @property
    def is_incomplete(self) -> bool:
        """True if this node knows that its cluster has data that it has not copied.

        Unlike ``is_unready``, this is False during discovery, and True while partial data is served.
        """
        return self.phase in _INCOMPLETE

    @property
    def has_source(self) -> bool:
        """True if this node is incomplete and a live peer has a complete copy."""
        return self.is_incomplete and self._peers.has_source

    @property
    def incomplete_reason(self) -> str | None:
        """Why this node may be missing data, phrased to follow "the node", or None.

        This status text also covers data that may exist at the seeds, which ``is_incomplete`` does not.
        """
        if self.is_disk_blocked:
            return _DISK_BLOCKED_REASON
        if (reason := self.standalone.reason) is not None:
            return reason
        if self.phase in (BootstrapPhase.COMPLETE, BootstrapPhase.CONFIRMING):
            return None
        if self.phase is BootstrapPhase.ALONE and not self._has_remote_seeds():
            return None  # there is no other node whose data it could lack
        return str(self.phase)

    @property
    def remedy(self) -> str | None:
        """How an operator can end a wait that may never end by itself, or None if there is no such wait."""
        if self.is_disk_blocked:
            return _DISK_BLOCKED_REMEDY
        if (remedy := self.standalone.remedy) is not None:
            return remedy
        if self.phase is BootstrapPhase.DISCOVERING:
            return self._seed_wait.remedy
        if self.phase is BootstrapPhase.RECOVERING:
            return None if self.has_source else NO_SOURCE_REMEDY
        if self.phase is BootstrapPhase.COPYING and self._peers.has_outdated_seed() and not self.has_source:
            return _OUTDATED_SEED_REMEDY
        if self.phase is BootstrapPhase.RESTORED:
            return self._restore.remedy
        if self.phase is BootstrapPhase.COPYING:
            return NO_SOURCE_REMEDY if self._copy.has_timed_out else None
        return NO_SEED_REMEDY if self.phase is BootstrapPhase.ALONE and self._has_remote_seeds() else None

    @property
    def may_skip_wait(self) -> bool:
        """True if this node is unready with no end in prospect, so that an operator may overrule it."""
        if self.is_disk_blocked:
            return True
        if self.phase is BootstrapPhase.DISCOVERING:
            return self._seed_wait.remedy is not None
        return self.phase is BootstrapPhase.RESTORED and self._restore.may_be_overridden

    @property
    def health_problems(self) -> tuple[str, ...]:
        match self.phase:
            case BootstrapPhase.DISCOVERING:
                return (STARTING,)
            case phase if phase in _INCOMPLETE:
                return (DATA_INCOMPLETE,)
        return ()

    def is_sync_candidate(self, other: Member) -> bool:
        """Return True if this node should run anti-entropy with ``other``.

        A healthy peer always qualifies. A peer whose only problem is its own bootstrap has little data to
        give, so it qualifies only if this node has nothing to copy itself.
        """
        if self.phase is BootstrapPhase.COMPLETE or self.phase in _NO_DATA_FOUND:
            return BOOTSTRAP_PROBLEMS.issuperset(other.health_problems)
        return not other.health_problems

    def next_deadline_ms(self) -> int | None:
        match self.phase:
            case BootstrapPhase.DISCOVERING:
                return self._seed_wait.next_check_ms(started_ms=self._phase_started_ms)
            case BootstrapPhase.CONFIRMING if not self._peers.has_bootstrapping_peer:
                return self._phase_started_ms + DISCOVERY_MS
            case phase if phase in _INCOMPLETE and self._peers.awaited_records:
                return self._peers.records_due_ms
            case BootstrapPhase.COPYING if not self._peers.has_source:
                return self._copy.next_step_ms()
            case BootstrapPhase.RESTORED:
                return self._restore.next_step_ms()
        return self.standalone.check_ends_ms

    # -- inputs

    def start(self, now: Now) -> None:
        """Start discovery if this node is empty. Call this once the seeds are set."""
        should_wait = self._peers.has_seeds() or self._seed_wait.is_requested_by_operator
        if self.phase is BootstrapPhase.ALONE and should_wait:
            self.phase = BootstrapPhase.DISCOVERING
        if self.phase is BootstrapPhase.ALONE:
            self._delete_metadata()  # that of an earlier run with seeds
        elif self.phase in (BootstrapPhase.DISCOVERING, BootstrapPhase.RECOVERING):
            self.stage()
        self.standalone.start(now.monotonic_ms)
        self.announce()
        self.react(now)

    def handle_committed(self, committed: PendingBatch) -> None:
        self._is_first_commit_pending = self.is_disk_blocked = False

    def handle_commit_failed(self) -> None:
        """Stop serving if it is the first commit that has failed or stalled, which isolates this node."""
        is_first, self._is_first_commit_pending = self._is_first_commit_pending, False
        if is_first and (self._peers.counted_members() or self._awaits_data or self.is_incomplete):
            self.is_disk_blocked = True
            reason = f"this node {_DISK_BLOCKED_REASON}, and does not serve; {_DISK_BLOCKED_REMEDY}"
            self._effects.log("copy-incomplete", reason=reason)

    def handle_hello(self, sender: Address, hello: Hello, now_ms: int) -> None:
        """Handle a Hello from a node of this cluster, and start copying if it announces data.

        Once this node serves, only the first Hello from each address can start a copy, because data that the
        sender gains afterward reaches this node by normal replication. A later Hello can change whether its
        sender qualifies as a source. The exception is a sender that is itself waiting for data, and so has
        none to replicate.
        """
        if self.phase is BootstrapPhase.COMPLETE:
            return
        is_first = sender not in self._peers.hellos
        if not self._peers.hellos:
            # Clients may have written since startup, so check again on meeting the first peer.
            self._peers.had_rows_before_peers = self._store.tree.root.row_count > 0
        self._peers.handle_hello(sender, hello, now_ms)
        if (is_first or self.phase is BootstrapPhase.DISCOVERING) and hello.has_data and self._must_copy():
            self._start_copying(sender, Introducer(sender, hello.sender.replica), now_ms)
        elif awaits_data(hello) and self._must_copy():
            introducer = Introducer(sender, hello.sender.replica, joined_first=True)
            self._start_waiting(f"a node for which {sender} is waiting", introducer, now_ms)

    def resume_after_snapshot(self, source: Address, now_ms: int) -> None:
        """Sync with the source of the snapshot that this replica has started from.

        There is no need to wait for its member record. It was complete when it took the snapshot, and its
        next Hello reveals any copy that it has begun since.
        """
        self._peers.awaited_records -= {source}
        self._scheduler.request_at(source, now_ms)

    def handle_pending_seeds(self, seeds: Sequence[Address]) -> None:
        """Record the seeds to which a connection is open or still being attempted."""
        self._seed_wait.connecting_seeds = seeds

    def handle_members(self, now_ms: int) -> None:
        """Recompute which peers can be a source, after a membership change."""
        if self.phase is BootstrapPhase.COMPLETE:
            return
        self._peers.refresh(now_ms)

    def handle_rejected(self, now_ms: int) -> None:
        """Record that a peer rejected this node, for example over its secret, and so is still running."""
        self._restore.handle_rejected(now_ms)

    def handle_outdated(self, address: Address, now_ms: int, *, announces_data: bool) -> None:
        """Wait for the data of a peer whose release is too old, if this node was meant to join it.

        A seed is presumed to have data, because none of its later writes would arrive either. Any other peer
        counts only for a node without data and members, such as a first node that has lost its disk. A lone
        node with data keeps serving after a refused ``join``, as it would after a restart.
        """
        self.handle_rejected(now_ms)
        if self.phase is BootstrapPhase.COMPLETE or self.is_incomplete:
            return
        is_standalone = self.phase is BootstrapPhase.ALONE and not self._has_remote_seeds()
        if is_standalone and self._discovery.has_ever_had_data:
            return
        is_blank = not self._discovery.has_ever_had_data and not self._table.peers
        if self._peers.has_outdated_seed() or (announces_data and is_blank):
            # Without a replica ID, the wait for the introducer ends when any node is admitted at its address.
            data_holder = f"{address}, which must be upgraded first, probably"
            self._start_waiting(data_holder, Introducer(address, NO_REPLICA), now_ms)

    def declare_complete(self, now_ms: int) -> None:
        """Accept the local copy as complete at the request of an operator."""
        self._now_ms = now_ms
        self.is_disk_blocked = False
        if self.phase is not BootstrapPhase.COMPLETE:
            self._finish("an operator has declared this node's copy complete")

    def handle_synced(self, peer: Address, at_ms: int) -> None:
        """Record that this node has everything that ``peer`` had at ``at_ms``, and finish if possible."""
        if self.phase is BootstrapPhase.COMPLETE:
            return
        # While this node is switching to another cluster ID, no peer counts as part of its cluster.
        is_same_cluster = not self._cluster.is_changing and self._peers.has_same_cluster_id(peer)
        if self.is_incomplete and not is_same_cluster:
            # Ignore syncs with this peer for now. Another is requested once both nodes are in one cluster.
            self._peers.doubt(peer)
            return
        self._peers.handle_synced(peer)
        peer_was_complete = self._peers.was_complete_at(peer, at_ms)

        match self.phase:
            case BootstrapPhase.DISCOVERING:
                # A serving peer has nothing that this node lacks, so discovery can end early.
                # With a live peer, ``react`` moves straight on from ``ALONE`` to ``CONFIRMING``.
                if peer_was_complete and not self._seed_wait.must_wait():
                    self._enter(BootstrapPhase.ALONE, self._now_ms)
            case BootstrapPhase.COPYING:
                is_done = self._copy.record_sync(
                    peer, peer_was_complete=peer_was_complete, at_ms=at_ms, now_ms=self._now_ms
                )
                if is_done:
                    self._finish(_SYNCED_REASON)
            case BootstrapPhase.RESTORED | BootstrapPhase.RECOVERING if peer_was_complete:
                self._finish(_SYNCED_REASON)
            case BootstrapPhase.RECOVERING:
                self._recovery.record_partial_sync(peer, self._now_ms)

    def react(self, now: Now) -> None:
        """Apply the timeouts and phase transitions that are due. Call this after every input."""
        now_ms = now.monotonic_ms
        self._now_ms = now_ms
        self.standalone.advance(now_ms)
        if (join := self._cluster.take_join()) is not None:
            self._handle_join(join, now_ms)
        if self.is_incomplete:
            if now_ms >= self._hellos_requested_ms + DISCOVERY_MS:
                self._request_missing_hellos(now_ms)
            self._peers.stop_awaiting_records_if_due(now_ms)
        elif self.phase is BootstrapPhase.DISCOVERING:
            self._advance_discovery(now_ms)  # if this ends the phase, the next one advances below
        match self.phase:
            case BootstrapPhase.ALONE:
                if self._table.has_live:
                    self.phase = BootstrapPhase.CONFIRMING
                    self._phase_started_ms = now_ms
                else:
                    self._seed_wait.log_remedy_if_due(now_ms - self._phase_started_ms)
            case BootstrapPhase.CONFIRMING:
                self._advance_confirming(now_ms)
            case BootstrapPhase.COPYING:
                self._advance_copying(now_ms)
            case BootstrapPhase.RESTORED if self._restore.is_sole_survivor(now_ms):
                self._finish("there is no other node to catch up with")
            case BootstrapPhase.RESTORED:
                self._restore.update_remedy(now_ms)
            case BootstrapPhase.RECOVERING if not self.has_source and self._recovery.has_asked_everyone():
                self._finish("no other node has data that this node lacks")

    # -- outputs

    def announce(self) -> None:
        """Publish the current phase in the member record immediately."""
        local = self._table.local_member
        other_problems = set(local.health_problems) - BOOTSTRAP_PROBLEMS
        health_problems = tuple(sorted(other_problems.union(self.health_problems)))
        if health_problems != local.health_problems:
            self._table.set_local_member(replace(local, health_problems=health_problems))

    def stage(self) -> None:
        """Add to the next commit the metadata that resumes the bootstrap after a restart, or delete it."""
        match self.phase:
            case BootstrapPhase.DISCOVERING:
                self._group_commit.stage_meta(META_BOOTSTRAP, _STORED_DISCOVERING)
            case BootstrapPhase.COPYING:
                self._group_commit.stage_meta(META_BOOTSTRAP, _STORED_COPYING)
                self._group_commit.stage_meta(META_BOOTSTRAP_SOURCE, self._copy.encode())
            case BootstrapPhase.RECOVERING:
                self._group_commit.stage_meta(META_BOOTSTRAP, _STORED_RECOVERING)
            case BootstrapPhase.COMPLETE:
                self._delete_metadata()

    def _delete_metadata(self) -> None:
        for name in (META_BOOTSTRAP, META_RESTORED, META_BOOTSTRAP_SOURCE):
            if self._group_commit.is_meta_staged(name) or self._store.get_meta(name) is not None:
                self._group_commit.stage_meta(name, None)

    def check_invariants(self) -> None:
        is_announced = {*self._table.local_member.health_problems} & BOOTSTRAP_PROBLEMS == {
            *self.health_problems
        }
        assert is_announced, "the bootstrap phase is not announced"
        serves_partial_data = (
            self.phase is BootstrapPhase.COPYING and self._copy.has_timed_out and self._peers.has_source
        )
        assert not serves_partial_data, "partial data is served although a source is reachable"

    # -- finding out whether there is data to copy

    def _advance_discovery(self, now_ms: int) -> None:
        """Start to copy, start to serve or keep waiting, once the first ``DISCOVERY_MS`` has passed."""
        if now_ms < self._phase_started_ms + DISCOVERY_MS:
            return
        has_received_rows = self._store.tree.root.row_count > 0 and not self._peers.had_rows_before_peers
        if self._peers.hellos and has_received_rows:
            # Rows that arrived by gossip show that the cluster has data, even if no Hello said so.
            self._peers.assume_live_peers_have_data()
            self._start_copying("another node", introducer=None, now_ms=now_ms)
            self._scheduler.request_each(now_ms)
        elif not self._seed_wait.must_wait():
            self._enter(BootstrapPhase.ALONE, now_ms)
        elif self._seed_wait.has_timed_out(started_ms=self._phase_started_ms, now_ms=now_ms):
            self._seed_wait.log_timeout()
            self._enter(BootstrapPhase.ALONE, now_ms)
        else:
            self._seed_wait.retry_if_due(now_ms)

    def _advance_confirming(self, now_ms: int) -> None:
        """Finish once peers have been live for a while, and none has given this node a reason to copy."""
        # A peer that is bootstrapping may know of data elsewhere.
        if now_ms >= self._phase_started_ms + DISCOVERY_MS and not self._peers.has_bootstrapping_peer:
            self._finish(reason=None)

    def _must_copy(self) -> bool:
        """Return True if this node must bootstrap on learning that its own cluster has data.

        The announced data may be this node's own. For example, A starts a cluster and accepts a write, and B
        joins A. The Hello of B now announces data, but A has nothing to copy. So rows from before the first
        peer rule out a copy. If the node is serving, later rows do too, since it has been accepting writes.
        """
        if self.phase in _NO_DATA_FOUND:
            return not (self._peers.had_rows_before_peers or self._store.tree.root.row_count)
        return self.phase is BootstrapPhase.DISCOVERING and not self._peers.had_rows_before_peers

    def _has_remote_seeds(self) -> bool:
        return bool(self._discovery.seeds.silent())

    # -- starting a copy

    def _handle_join(self, join: Join, now_ms: int) -> None:
        """Start to copy the data of the cluster whose ID this node has just adopted.

        Most copies begin here, but a join can happen in any phase. For example, empty nodes A and B are
        partitioned from their seeds, become complete among themselves and accept writes. When the partition
        heals, both join the seeds' cluster and bootstrap. Having been complete in the old cluster does not
        count: only a peer with the new ID can be a source.

        A node that was established in its old cluster probably has clients, so it serves while it copies.
        A restored node stays in its phase, since it is already waiting for a sync.
        """
        self._hellos_requested_ms = now_ms
        self._peers.handle_cluster_changed()
        if self.phase is not BootstrapPhase.RESTORED:
            keeps_serving = join.was_established and self._is_serving_normally()
            data_holder = "the cluster that this node has joined"
            self._start_copying(data_holder, join.introducer, now_ms, keeps_serving=keeps_serving)
        self.handle_members(now_ms)

    def _is_serving_normally(self) -> bool:
        """Return True if this node serves, and not merely because its seeds were silent."""
        has_missed_seeds = self.phase is BootstrapPhase.ALONE and self._has_remote_seeds()
        return not self.is_unready and not has_missed_seeds

    def _start_copying(
        self, data_holder: str, introducer: Introducer | None, now_ms: int, *, keeps_serving: bool = False
    ) -> None:
        """Enter ``COPYING``. ``data_holder`` is log text."""
        self._copy.begin(introducer, now_ms, keeps_serving=keeps_serving)
        self._enter(BootstrapPhase.COPYING, now_ms)
        # The peers that a newcomer has met may have just joined too, and begun copies that their member
        # records do not show yet.
        fellow_newcomers = tuple(self._peers.hellos) if self._cluster.is_newcomer else ()
        self._peers.await_fresh_records(fellow_newcomers, now_ms)
        self.stage()
        self.handle_members(now_ms)
        # A node that serves while it copies cannot yet tell an absent key from one that it has not copied.
        deferred_action = "serve clients" if self.is_unready else "report keys as absent only"
        reason = f"{data_holder} holds data: this node will {deferred_action} once it has a complete copy"
        self._effects.log("catching-up", reason=reason)

    def _start_waiting(self, data_holder: str, introducer: Introducer, now_ms: int) -> None:
        """Enter ``COPYING`` for data that is out of reach. Tell the peers, which may not know of it."""
        self._start_copying(data_holder, introducer, now_ms)
        for address in self._peers.hellos:
            self._send_hello(address)

    # -- waiting for a source

    def _advance_copying(self, now_ms: int) -> None:
        if self._peers.has_source:
            self._copy.restart_wait(now_ms)  # the timeout counts only the time without a source
        elif self._copy.may_source_appear():
            self._copy.escalate_if_due(now_ms)
        else:
            self._finish("there is no other node to catch up with")

    def _request_missing_hellos(self, now_ms: int) -> None:
        """Request another Hello from peers not known to be in this cluster, as Hellos can be lost."""
        self._hellos_requested_ms = now_ms
        if self._cluster.is_changing:
            return
        for peer in self._table.live():
            if not self._peers.has_same_cluster_id(peer.member.peer):
                self._send_hello(peer.member.peer)
        self.handle_members(now_ms)

    # -- changing the phase

    def _finish(self, reason: str | None) -> None:
        """Mark the copy as complete. ``reason`` is None if the start of the bootstrap was not logged."""
        self._enter(BootstrapPhase.COMPLETE, self._now_ms)
        self._copy.handle_bootstrap_finished()
        self._peers.handle_bootstrap_finished()
        self.stage()
        if reason:
            self._effects.log("caught-up", reason=reason)

    def _enter(self, phase: BootstrapPhase, now_ms: int) -> None:
        self.phase = phase
        self._phase_started_ms = now_ms
        self.announce()
