"""Mutants of a replica's core, such as its commits, merges, clocks and replication.

The first few are classic bugs of replicated stores, and the others each break a rule of this implementation.
"""

from tests.simulation.world.mutant import Mutant

CORE_MUTANTS: tuple[Mutant, ...] = (
    # A write is acknowledged to the client before it is durable.
    Mutant(
        "acknowledged-before-commit",
        "replica/replica.py",
        "        self.group_commit.stage_result(ticket, WriteOutcomes(tuple(outcomes)))\n",
        "        self._effects.add(Done(ticket, WriteOutcomes(tuple(outcomes))))\n",
        "DurableBeforeSeen",
    ),
    # Gossip sends the staged version of a row, which a crash could still lose.
    Mutant(
        "own-write-gossiped-before-commit",
        "replica/components.py",
        "            return self.chunk_server.load(key, inline_bytes_max)\n",
        "            staged = self.group_commit._staged_row(key)\n"
        "            return InlineEntry(key, staged.data) if staged else self.chunk_server.load(key, 4096)\n",
        "DurableBeforeSeen",
        experiment="rewritten_rumor",
    ),
    # An anti-entropy exchange shares node clocks while its requests are still unanswered.
    Mutant(
        "clock-taken-over-from-an-exchange-that-broke-half-way",
        "replica/repair/repair_phase.py",
        "if not self._in_flight.is_empty or self.throttled_until_ms is not None:",
        "if self.throttled_until_ms is not None:",
        "NodeClockIsHonest",
    ),
    # When two LWW writes have the same timestamp, each node keeps the one that it had first.
    Mutant(
        "stamp-ties-not-broken",
        "model/crdt/lww_register.py",
        "return other if other._rank() > self._rank() else self",
        "return self",
        "NodeClockIsHonest",
    ),
    # Tombstones hash to 0, so the Merkle tree cannot tell them from each other or from a missing row.
    Mutant(
        "tombstone-left-out-of-the-digest",
        "model/digest.py",
        'return xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed)',
        'return 0 if data[1] == 1 else xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed)',
        "NodeClockIsHonest",
        experiment="two_tombstones",
    ),
    # -- durability, merging, clocks and identity
    # A read returns a staged write that is not durable yet.
    Mutant(
        "read-shows-what-is-staged",
        "replica/components.py",
        "        self.rows = RowReader(self.store, self.element_indexes)\n",
        "        from kvgossip.replica.reads.staged_store import StagedStore\n"
        "        self.rows = RowReader(StagedStore(self.store, self.group_commit), self.element_indexes)\n",
        "DurableBeforeSeen",
    ),
    # A commit stores its rows but not the updated node clock.
    Mutant(
        "clock-not-committed",
        "replica/writes/group_commit.py",
        "            batch.meta.update(self._clock_record.records(clock, pending.changed_writers))\n",
        "            pass\n",
        "NodeClockIsHonest",
    ),
    # A node restarts with an empty node clock instead of the stored one.
    Mutant(
        "clock-forgotten-at-a-restart",
        "replica/writes/group_commit.py",
        "self.committed_clock = self._clock_record.clock",
        "self.committed_clock = NodeClock()",
        "Invariants",
    ),
    # The responder sends its current node clock, which covers writes that the exchange never compared.
    Mutant(
        "clock-read-at-the-end-of-an-exchange",
        "replica/repair/responder.py",
        "parts = session.clock.split(CLOCK_PART_REPLICAS)",
        "parts = self._read_clock()[0].split(CLOCK_PART_REPLICAS)",
        "NodeClockIsHonest",
        experiment="write_during_exchange",
    ),
    # The nodes swap their clocks right after a delta transfer, although it has skipped rows.
    Mutant(
        "delta-transfer-not-confirmed",
        "replica/repair/repair_queue.py",
        "self._to_compare = [FULL_RANGE]",
        "self._to_compare = []",
        "NodeClockIsHonest",
        experiment="delta_transfer",
    ),
    # The nodes swap their clocks right after a journal comparison, although a journal was wrong.
    Mutant(
        "journal-comparison-not-confirmed",
        "replica/repair/repair_phase.py",
        "        self._journal_diff = None\n        self._repair_queue.restart_at_root()\n",
        "        self._journal_diff = None\n",
        "NodeClockIsHonest",
        experiment="unreliable_journal",
    ),
    # A node that is behind a GC horizon trusts the journals, and so never offers its deleted values.
    Mutant(
        "journal-trusted-across-gc",
        "replica/repair/repair_phase.py",
        "        if self._journal_diff is None:\n",
        "        if self._journal_diff is None or self._snapshot.is_behind:\n",
        "HorizonsCoverDeletes",
        experiment="journal_across_gc",
    ),
    # A node sends its node clock after a failed merge, although the peer may lack its version of that key.
    Mutant(
        "clock-given-although-a-fetch-failed",
        "replica/repair/clock_swap.py",
        "self._may_adopt_clock = self._may_send_clock = False",
        "self._may_adopt_clock = False",
        "NodeClockIsHonest",
        experiment="rejected_fetch",
    ),
    # A node adopts the peer's node clock although it could not merge one of the peer's entries.
    Mutant(
        "clock-taken-over-although-a-fetch-failed",
        "replica/repair/clock_swap.py",
        "self._may_adopt_clock = self._may_send_clock = False",
        "self._may_send_clock = False",
        "NodeClockIsHonest",
        experiment="rejected_fetch",
    ),
    # The store loses its committed rows at a restart.
    Mutant(
        "rows-lost-at-a-restart",
        "store/memory.py",
        "store._rows = self._rows.copy()",
        "store._rows = SortedDict()",
        "AckedWritesSurvive",
    ),
    # The dots of a large entry enter the node clock when it is announced, before its value has arrived.
    Mutant(
        "dots-of-an-offer-counted-before-it-is-fetched",
        "replica/merging/merger.py",
        "            job.fetching[(offer.key, offer.digest)] = index\n",
        "            job.fetching[(offer.key, offer.digest)] = index\n"
        "            self._group_commit.stage_dots(offer.dots)\n",
        "NodeClockIsHonest",
    ),
    # Merge jobs in progress continue after a failed commit has discarded the rows that they staged.
    Mutant(
        "jobs-survive-a-refused-batch",
        "replica/commit_handler.py",
        "dropped_jobs = self._merger.take_unstaged()",
        "dropped_jobs = []",
        "NodeClockIsHonest",
        experiment="refused_commit",
    ),
    # An incoming LWW write replaces the local one if it is older, instead of newer.
    Mutant(
        "merge-keeps-the-older",
        "replica/merging/entry_stager.py",
        "if summary is None or remote.timestamp > summary.timestamp:\n",
        "if summary is None or remote.timestamp < summary.timestamp:\n",
        "NoUnseenLoss",
        experiment="crossing_writes",
    ),
    # A multi-value merge drops the local siblings that the other side has never seen.
    Mutant(
        "merge-keeps-theirs-only",
        "model/crdt/mv_register.py",
        "elif not other.version_vector.covers(dot):",
        "elif False:",
        "NoUnseenLoss",
    ),
    # A multi-value merge accepts remote siblings that a local write has already replaced.
    Mutant(
        "merge-brings-back-what-was-superseded",
        "model/crdt/mv_register.py",
        "if dot not in local and not self.version_vector.covers(dot)]",
        "if dot not in local]",
        "NoResurrection",
    ),
    # A write can get a lower timestamp than the entry that it replaces.
    Mutant(
        "stamp-not-above-the-entry-replaced",
        "model/causality/hlc.py",
        "return Timestamp(max(last + 1, above + 1, wall_ms << LOGICAL_BITS))",
        "return Timestamp(max(last + 1, wall_ms << LOGICAL_BITS))",
        "WritesSupersede",
        experiment="future_write",
    ),
    # The transfer of a large entry ends after its first chunk, so the entry never arrives.
    Mutant(
        "chunks-merged-early",
        "replica/chunks/fetcher.py",
        "if len(transfer.chunks) < len(transfer.offsets):",
        "if not transfer.chunks:",
        "Convergence",
        experiment="isolated_writer",
    ),
    # The writes of a failed commit are reported to their clients as successful.
    Mutant(
        "refused-write-told-as-done",
        "replica/commit_handler.py",
        "self._effects.add(Done(ticket, _as_rejected(result, rejection)))",
        "self._effects.add(Done(ticket, result))",
        "DurableBeforeSeen",
        experiment="rejecting_disk",
    ),
    # A node does not respond to a committed write while it has no peer to synchronize with.
    Mutant(
        "answer-waits-for-a-peer",
        "replica/commit_handler.py",
        "        for ticket, result in pending.results:\n"
        "            self._effects.add(Done(ticket, result))\n",
        "        for ticket, result in pending.results if self._exchanges.scheduler._targets else ():\n"
        "            self._effects.add(Done(ticket, result))\n",
        "AvailableAlone",
        experiment="isolated_writer",
    ),
    # A multi-value merge rebuilds the version vector from the surviving siblings, and forgets replaced ones.
    Mutant(
        "cover-forgets-a-dot-with-its-value",
        "model/crdt/mv_register.py",
        "merged = MvRegister(self.version_vector.join(other.version_vector), tuple(kept))",
        "merged = MvRegister(VersionVector.up_to(sibling.dot for sibling in kept), tuple(kept))",
        "NoUnseenLoss",
    ),
    # After a failed commit, the node clock still covers the discarded writes.
    Mutant(
        "clock-not-rolled-back-with-a-refused-batch",
        "replica/writes/group_commit.py",
        """        self._open_batch = PendingBatch(self.committed_clock, self._omissions)
        self.open_batch_number += 1
        self.hlc.rollback()
        self.writer.rollback(self.committed_clock)
""",
        """        self._open_batch = PendingBatch(self.clock, self._omissions)
        self.open_batch_number += 1
        self.hlc.rollback()
        self.writer.rollback(self.clock)
""",
        "NodeClockIsHonest",
        experiment="rejecting_disk",
    ),
    # A multi-value write ignores the client's causal context, so the siblings that the client read survive.
    Mutant(
        "context-ignored",
        "replica/writes/datatypes/register_writes.py",
        "entry, client_context = write_mv(base, context, written)",
        "entry, client_context = write_mv(base, VersionVector(), written)",
        "WritesSupersede",
    ),
    # A multi-value write replaces all siblings, including those that the client has not seen.
    Mutant(
        "context-covers-everything-held",
        "model/crdt/mv_register.py",
        "is_replaced = context.covers(sibling.dot) or _is_redundant(sibling.value, known)",
        "is_replaced = True",
        "NoUnseenLoss",
    ),
    # The causal context that a write returns covers concurrent siblings that the client has not seen.
    Mutant(
        "answer-covers-what-stands-beside-its-write",
        "model/crdt/mv_register.py",
        "    if not concurrent:\n        return entry, version_vector\n",
        "    if True:\n        return entry, version_vector\n",
        "WritesSupersede",
    ),
    # Adding an interval to a version vector also covers all earlier dots of that writer.
    Mutant(
        "clouds-melt-at-once",
        "model/causality/version_vector.py",
        "add_interval(self.intervals.get(writer, ()), first, last)",
        "add_interval(self.intervals.get(writer, ()), 1, last)",
        "WritesSupersede",
    ),
    # A failed precondition returns a causal context that covers siblings that the client has not seen.
    Mutant(
        "refusal-hands-out-what-its-client-was-not-shown",
        "replica/writes/datatypes/register_writes.py",
        "return Rejected(RejectReason.PRECONDITION_FAILED, detail, context)",
        "return Rejected(RejectReason.PRECONDITION_FAILED, detail, getattr(current, 'version_vector', None))",
        "NoUnseenLoss",
        first_seed=1,
    ),
    # A node trusts its stored writer ID without verification, so a restored copy issues dots a second time.
    Mutant(
        "restored-directory-goes-on-with-its-id",
        "replica/writes/writer_id.py",
        "self.persistent_id, self.is_verified = stored_id, False",
        "self.persistent_id, self.is_verified = stored_id, True",
        "DurableBeforeSeen",
        experiment="restored_writer",
    ),
    # A node that discovers that its data directory is a clone keeps the identity of the original.
    Mutant(
        "copy-stays-the-member-that-it-was",
        "replica/peer_events.py",
        "        if self._admission.is_closed:\n            return False\n"
        "        self._local_member.replace_replica_id",
        "        if True:\n            return False\n        self._local_member.replace_replica_id",
        "OneIdentityEach",
        experiment="cloned_node",
    ),
    # A precondition is checked against the committed version, and misses a staged write to the same key.
    Mutant(
        "precondition-decided-on-committed-rows",
        "replica/writes/datatypes/register_writes.py",
        "        etag = _current_etag(digest_seed, key, current, old_data, old_digest, now)\n"
        "        if not condition",
        "        base = group_commit._store.get(key)\n"
        "        etag = None if base is None else format_digest(entry_digest(digest_seed, key, base))\n"
        "        if not condition",
        "PreconditionsHold",
        first_seed=1,
    ),
    # Two nodes are enough for a vote on the time, so a correct node follows its only peer's fast clock.
    Mutant(
        "clock-of-the-only-other-node-adopted",
        "replica/clocks/clock_skew.py",
        "        if self.voter_count >= VOTERS_MIN:\n",
        "        if self.voter_count >= 2:\n"
        "            offsets = sorted([0, *self._estimates_ms.values()])\n"
        "            self._median = lambda _: offsets[len(offsets) // 2]\n",
        "WrongClocksAreCorrected",
        first_seed=1,
    ),
    # A node keeps using its wall clock although the cluster's median shows that it is skewed.
    Mutant(
        "wrong-clock-never-corrected",
        "replica/clocks/clock_skew.py",
        "if self._is_skewed(median_ms):",
        "if False:",
        "WrongClocksAreCorrected",
        experiment="fast_clock",
    ),
    # A node follows the wrong clocks of its zone, and does not ask the other members for their votes.
    Mutant(
        "missing-clock-votes-not-requested",
        "replica/membership/peer_registry.py",
        "self.membership.failure_detector.order.add_urgent(replica)",
        "pass",
        "WrongClocksAreCorrected",
        experiment="outvoted_clock",
    ),
    # A node drops its clock correction whenever one of the voting peers is no longer live.
    Mutant(
        "vote-forgotten-when-a-peer-goes-away",
        "replica/clocks/clock_skew.py",
        "            del self._samples_ms[replica]\n",
        "            del self._samples_ms[replica]\n"
        "            if isinstance(self._state, Corrected | Jumped): self._state = Unchecked()\n",
        "WrongClocksAreCorrected",
        experiment="fast_clock",
    ),
    # A node skips the admission rules for a peer from another cluster, such as one at a reused address.
    Mutant(
        "whoever-has-a-remembered-address-belongs-to-the-cluster",
        "replica/membership/cluster_check.py",
        "        if reason is None:\n",
        "        if False:\n",
        "ClustersStayApart",
        experiment="reused_address",
    ),
    # A node that has settled in one cluster still follows a seed into another.
    Mutant(
        "a-new-node-joins-the-clusters-of-all-its-seeds",
        "replica/membership/seed_discovery.py",
        "        return self._record not in (DiscoveryRecord.NEW, DiscoveryRecord.STANDALONE)\n",
        "        return self._record is DiscoveryRecord.RESTORED\n",
        "ClustersStayApart",
        experiment="two_seed_clusters",
    ),
    # A node restored from a backup admits its seeds, although they belong to another cluster.
    Mutant(
        "a-backup-takes-its-cluster-to-its-seeds",
        "replica/membership/seed_discovery.py",
        "        return self._record is DiscoveryRecord.RESTORED\n",
        "        return False\n",
        "ClustersStayApart",
        experiment="foreign_seed",
    ),
    # Data that a node stored alone follows the seeds that the node is given later.
    Mutant(
        "a-trial-takes-its-keys-to-its-seeds",
        "replica/membership/seed_discovery.py",
        "        return self._record is DiscoveryRecord.STANDALONE\n",
        "        return False\n",
        "ClustersStayApart",
        experiment="leftover_keys",
    ),
    # -- watches
    # A watch resumes on a node that lacks writes that the client has already seen.
    Mutant(
        "watch-goes-on-at-a-node-that-has-seen-less",
        "replica/watches/resume.py",
        "if not source.group_commit.committed_clock.includes(seen_by_client):",
        "if False:",
        "WatchersSeeAll",
    ),
    # A watch resumes without a reset, although a tombstone that the client missed may have been collected.
    Mutant(
        "watch-goes-on-although-a-delete-was-forgotten",
        "replica/watches/resume.py",
        "    if not token.clock.includes(collectable_writes):\n",
        "    if False:\n",
        "WatchersSeeAll",
        experiment="roaming_watchers",
    ),
    # Every change in a batch carries the final token, so a client that resumes midway skips the rest.
    Mutant(
        "watch-token-is-ahead-of-what-was-shown",
        "replica/watches/delivery.py",
        "            per_change = [token_at(base, change.key) for change in self.changes]\n",
        "            per_change = [final for change in self.changes]\n",
        "WatchersSeeAll",
        experiment="roaming_watchers",
        first_seed=1,
    ),
    # Watchers are not notified when anti-entropy removes a row that the other nodes have deleted.
    Mutant(
        "watch-not-told-what-others-had-deleted",
        "replica/repair/exchange_merges.py",
        "        group_commit.stage_removal(key, summary, source=peer)\n",
        "        group_commit.stage_removal(key, summary)\n",
        "WatchersSeeAll",
        experiment="roaming_watchers",
    ),
    # -- sessions and write acknowledgments
    # A node serves a session although it lacks writes that the session has observed.
    Mutant(
        "session-served-by-a-node-that-has-seen-less",
        "model/tokens/session_token.py",
        "        return self.gc_horizon_id <= gc_horizon.id and clock.includes(self.observed)\n",
        "        return self.gc_horizon_id <= gc_horizon.id\n",
        "MonotonicReads",
        first_seed=2,
    ),
    # A node serves a session without checking either its observed writes or its GC horizon.
    Mutant(
        "session-served-by-any-node",
        "model/tokens/session_token.py",
        "        return self.gc_horizon_id <= gc_horizon.id and clock.includes(self.observed)\n",
        "        return True\n",
        "ReadYourWrites",
        experiment="roaming_session",
    ),
    # A read with no new dots does not raise the session's GC horizon, so a deleted value can reappear.
    Mutant(
        "session-does-not-note-that-nothing-was-there",
        "model/tokens/session_token.py",
        "            return self.requiring_horizon(horizon_id)\n",
        "            return self\n",
        "MonotonicReads",
        experiment="collected_delete",
    ),
    # A peer acknowledges a write without checking that it has stored it.
    Mutant(
        "write-received-passes-for-stored",
        "replica/quorums/ack_responder.py",
        'passes."""\n        if self._has_writes(request):',
        'passes."""\n        if True:',
        "CopiesAreReal",
        experiment="rejecting_disk",
    ),
    # A shared query waits until a peer has every write of the commit.
    Mutant(
        "shared-query-needs-the-whole-commit",
        "replica/quorums/write_acks.py",
        "query.first_counter, query.is_shared)",
        "query.first_counter, False)",
        "ConfirmedAlone",
        experiment="mixed_commit",
    ),
    # A peer that has some writes of a commit counts as a replica of all of them.
    Mutant(
        "part-confirms-the-whole-commit",
        "replica/quorums/write_acks.py",
        " if contains(part, dot.counter)]",
        " if part]",
        "CopiesAreReal",
        experiment="mixed_commit",
    ),
    # A stopped member no longer counts toward a quorum, as if it had been removed.
    Mutant(
        "stopped-member-shrinks-the-majority",
        "model/member.py",
        "return self.state < MemberState.LEFT or self.is_stopped",
        "return self.state < MemberState.LEFT",
        "CopiesAreReal",
        experiment="stopped_majority",
    ),
    # A version lists its writer's next dot among the writes that it has superseded.
    Mutant(
        "version-claims-to-have-overtaken-the-next-write",
        "model/version_lineage.py",
        "(*earlier.superseded, *earlier.own_dots, *superseded)",
        "(*earlier.own_dots, dots[0]._replace(counter=dots[0].counter + 1))",
        "NodeClockIsHonest",
        experiment="quick_overwrite",
    ),
    # -- garbage collection, bootstrap and handoff
    # Garbage collection uses the local wall clock instead of cluster time, so a fast clock removes live data.
    Mutant(
        "values-expire-by-the-own-clock",
        "replica/gc/cluster_time.py",
        "        median_ms = self.median_ms(now)\n",
        "        return now.wall_ms\n        median_ms = self.median_ms(now)\n",
        "LiveValuesStay",
        experiment="fast_clock",
    ),
    # A scan also removes values that have not expired yet, without leaving tombstones.
    Mutant(
        "unexpired-values-are-removed",
        "replica/gc/scanner.py",
        "            self._index_scans.pop(0)\n",
        "            self._index_scans.pop(0)\n"
        "            unexpired = (now.wall_ms, SHARED_EXPIRY_BIT - 1)\n"
        "            for _, key in self._store.scan_gc_deadlines(*unexpired, rows_max=STEP_ROWS):\n"
        "                if summary := group_commit.find_summary(key, {}):\n"
        "                    group_commit.stage_removal(key, summary)\n",
        "LiveValuesStay",
        experiment="idle_expiry",
    ),
    # A node that has lost rows keeps the node clock that covers them.
    Mutant(
        "clock-speaks-for-lost-rows",
        "replica/gc/horizon_state.py",
        "        self._group_commit.reset_node_clock()\n",
        "",
        "NodeClockIsHonest",
    ),
    # A node adopts a GC horizon before it has all the writes within that horizon.
    Mutant(
        "frontier-taken-over-unseen",
        "replica/gc/horizon_state.py",
        " or not self._group_commit.committed_clock.includes(latest.seen)",
        "",
        "Invariants",
        experiment="stale_backup",
    ),
    # Entries from a peer that missed a GC horizon are merged without a check for deleted values.
    Mutant(
        "whoever-missed-a-frontier-is-believed",
        "replica/merging/stale_filter.py",
        "    if not origin.is_sender_behind:\n",
        "    if True:\n",
        "NoResurrection",
        experiment="stale_backup",
    ),
    # An anti-entropy exchange continues after a new GC horizon has taken effect.
    Mutant(
        "exchange-outlives-a-frontier",
        "replica/repair/anti_entropy.py",
        "        if (self._horizon_id, self._latest_id) != current_ids:\n",
        "        if False:\n",
        "Invariants",
        "comebacks",
        first_seed=1,
    ),
    # An idle node never advances its HLC, so the GC horizon cannot pass later tombstones.
    Mutant(
        "stamps-never-promised",
        "replica/gc/coordinator.py",
        "            self._group_commit.advance_hlc(current)\n",
        "            pass\n",
        "SpaceComesBack",
        experiment="idle_expiry",
    ),
    # A bootstrapping node starts to serve as soon as it has copied one row.
    Mutant(
        "a-part-of-the-data-is-served",
        "replica/bootstrap/copy_progress.py",
        "self._keeps_serving or self.has_timed_out",
        "self._keeps_serving or self._store.tree.root.row_count > 0",
        "WholeBeforeServing",
    ),
    # New nodes finish bootstrap by copying from each other, although their introducer may have the data.
    Mutant(
        "empty-nodes-complete-each-other",
        "replica/bootstrap/copy_progress.py",
        "        if introducer and self._may_introducer_have_data(introducer):\n",
        "        if False:\n",
        "WholeBeforeServing",
        experiment="lost_introducer",
    ),
    # A new node that has stored a write skips bootstrap when it joins a cluster with data.
    Mutant(
        "a-site-that-took-a-write-does-not-bootstrap",
        "replica/bootstrap/phases.py",
        "        if self.phase is not BootstrapPhase.RESTORED:\n",
        "        if self.phase is not BootstrapPhase.RESTORED and not self._discovery.has_ever_had_data:\n",
        "WholeBeforeServing",
        "new_site",
    ),
    # A node that restarts during bootstrap forgets which peer told it that the cluster has data.
    Mutant(
        "a-restart-forgets-the-bootstrap-source",
        "replica/bootstrap/copy_progress.py",
        "self._introducer, self._keeps_serving = _decode_source(stored)",
        "pass",
        "WholeBeforeServing",
        "restart",
    ),
    # A node whose bootstrap has timed out reports its partial copy as complete.
    Mutant(
        "a-node-without-a-source-reports-a-complete-copy",
        "replica/bootstrap/phases.py",
        "        return self.phase in _INCOMPLETE\n",
        "        return self.phase in _INCOMPLETE and not self._copy.has_timed_out\n",
        "WholeBeforeServing",
        "restart",
    ),
    # A leaving node counts a peer that is also leaving as having taken over its writes.
    Mutant(
        "a-peer-that-leaves-too-counts",
        "replica/graceful_leave.py",
        "        if not report.stays:\n            leave.leaving.add(instance)\n",
        "        if not report.stays:\n            leave.peer_clocks[instance] = leave.to_hand_over\n",
        "LeavingHandsOver",
        experiment="leaving_pair",
    ),
    # -- zones
    # Gossip picks its targets from all zones, so a write crosses between zones many times.
    Mutant(
        "gossip-leaves-its-zone",
        "replica/gossip/disseminator.py",
        "targets = [peer.address for peer in self._zones.same_zone]",
        "pass",
        "WritesCrossOnce",
        experiment="broken_zone_link",
        first_seed=1,
    ),
    # The ring on which batches spread includes the members of other zones.
    Mutant(
        "batch-leaves-its-zone",
        "replica/gossip/disseminator.py",
        "for member in live if member.zone == local.zone]",
        "for member in live]",
        "WritesCrossOnce",
        experiment="broken_zone_link",
    ),
    # A node ignores a request to relay writes to zones that the sender cannot reach.
    Mutant(
        "hub-does-not-relay",
        "replica/gossip/forwarder.py",
        "if push is not None and push.relay_to:",
        "if False:",
        "HubConnectsBranches",
        experiment="blocked_branches",
    ),
    # An indirect probe gets no second round, so it can miss the only member that reaches the target.
    Mutant(
        "probe-helpers-chosen-only-at-random",
        "replica/membership/swim/failure_detector.py",
        "if helpers and len(helpers) < self._table.present_count - 2:",
        "if False:",
        "HubConnectsBranches",
        experiment="blocked_branches",
    ),
    # -- notifications between components
    # A commit does not trigger the acknowledgments that peers are waiting for.
    Mutant(
        "member-not-told-of-a-write-that-has-come",
        "replica/quorums/write_acks.py",
        "    def handle_committed(",
        "    def unused(",
        "Invariants",
    ),
    # A commit does not resume the GC agreement that was waiting for the node clock to advance.
    Mutant(
        "leader-not-told-that-all-was-seen",
        "replica/gc/coordinator.py",
        "        self.agreement.handle_committed()\n",
        "",
        "Invariants",
        experiment="gc_round_awaits_writes",
    ),
    # The time of a member's departure is not recorded, so the member is never forgotten.
    Mutant(
        "member-that-is-gone-never-forgotten",
        "replica/membership/peer_registry.py",
        "            self.absent_members.update_departure(replica, now)\n",
        "",
        "Invariants",
    ),
    # An offered version is not kept servable, so it has been overwritten by the time that the peer asks.
    Mutant(
        "offered-version-not-kept",
        "replica/chunks/server.py",
        "        self._keep(cache_id, (key, offer.digest), data)\n",
        "",
        "KeysAdvance",
        experiment="gateways",
        first_seed=5,
    ),
    # A GC round ends after a fixed time, although a member is still fetching a large value.
    Mutant(
        "gc-round-not-extended",
        "replica/gc/agreement.py",
        "EXTENDED_ROUND_MS_MAX = 3_600_000",
        "EXTENDED_ROUND_MS_MAX = ROUND_MS_MAX",
        "SpaceComesBack",
        experiment="anti_entropy",
    ),
    # A spoke whose GC round was aborted starts another at once, which aborts the round of the hub.
    Mutant(
        "aborted-gc-leader-restarts-at-once",
        "replica/gc/coordinator.py",
        "self._next_round_ms = max(self._next_round_ms, now_ms + 5 * RETRY_MS)",
        "pass",
        "SpaceComesBack",
        experiment="spoke_leads_gc",
    ),
    # Only the current version is served. If all nodes write the key, only a new node has to fetch it.
    Mutant(
        "kept-version-not-served",
        "replica/chunks/server.py",
        "        data = self._find(version, sender)\n",
        "        data = None\n",
        "BootstrapEnds",
        experiment="log",
        first_seed=15,
    ),
    # A snapshot is ingested, with its node clock, before all its rows have arrived.
    Mutant(
        "snapshot-ingested-before-its-end",
        "replica/bootstrap/snapshots/receiver.py",
        "        if transfer is None or not transfer.is_complete:\n",
        "        if transfer is None or not transfer.received_bytes:\n",
        "NodeClockIsHonest",
        experiment="snapshot_transfer",
    ),
)
