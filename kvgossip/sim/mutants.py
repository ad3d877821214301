"""The mutants: faults of one line, each aimed at a promise.

The first six are the ones that every store of this kind should fear; the others break a rule each that the
code names. A line that changes takes its mutant along: a test asserts that each text is still there, once.
"""

from kvgossip.sim.datatypes.mutants import TALLY_MUTANTS
from kvgossip.sim.history.mutants import HISTORY_MUTANTS
from kvgossip.sim.swim.mutants import MEMBER_MUTANTS
from kvgossip.sim.world.mutant import Mutant, MutantError

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "acknowledged-before-commit",
        "node/replica.py",
        "        self._staging.answer(ticket, Outcomes(tuple(outcomes)))\n",
        "        self._journal.add(Done(ticket, Outcomes(tuple(outcomes))))\n",
        "DurableBeforeSeen",
    ),
    Mutant(
        "own-write-gossiped-before-commit",
        "node/components.py",
        "            return self.rows.load(key, inline_bytes_max)\n",
        "            staged = self.staging._staged_row(key)\n"
        "            return Carried(key, staged.data) if staged else self.rows.load(key, 1 << 12)\n",
        "DurableBeforeSeen",
    ),
    Mutant(
        "clock-taken-over-from-an-exchange-that-broke-half-way",
        "protocol/anti_entropy/initiator.py",
        "        if not self._flight.is_empty or self.is_over or self.phase is Phase.SHARING:\n",
        "        if self.is_over or self.phase is Phase.SHARING:\n",
        "NodeClockIsHonest",
    ),
    Mutant(
        "stamp-ties-not-broken",
        "model/crdt/lww_register.py",
        "return other if other._rank() > self._rank() else self",
        "return self",
        "Convergence",
    ),
    Mutant(
        "tombstone-left-out-of-the-digest",
        "model/digest.py",
        'digest: int = xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed)',
        'digest: int = 0 if data[1] == 1 else xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed)',
        "Convergence",
    ),
    # -- and more
    Mutant(
        "read-shows-what-is-staged",
        "node/replica.py",
        "        return self._rows.get(key)\n",
        "        staged = self._staging._staged_row(key)\n"
        "        return staged.entry if staged else self._rows.get(key)\n",
        "DurableBeforeSeen",
    ),
    Mutant(
        "clock-not-committed",
        "node/write_path/group_commit.py",
        "            batch.meta.update(self._clock_record.records(clock, staged.changed))\n",
        "            pass\n",
        "DurableBeforeSeen",
    ),
    Mutant(
        "clock-forgotten-at-a-restart",
        "node/write_path/group_commit.py",
        "self.committed_clock = self._clock_record.clock",
        "self.committed_clock = NodeClock()",
        "DurableBeforeSeen",
    ),
    Mutant(
        "clock-read-at-the-end-of-an-exchange",
        "protocol/anti_entropy/responder.py",
        "parts = session.clock.split(CLOCK_PART_REPLICAS)",
        "parts = self._read_clock()[0].split(CLOCK_PART_REPLICAS)",
        "NodeClockIsHonest",
    ),
    Mutant(
        "clock-given-although-a-fetch-failed",
        "protocol/anti_entropy/initiator.py",
        "self._may_take_clock = self._may_give_clock = False",
        "self._may_take_clock = False",
        "NodeClockIsHonest",
        first_seed=160,
    ),
    Mutant(
        "clock-taken-over-although-a-fetch-failed",
        "protocol/anti_entropy/initiator.py",
        "self._may_take_clock = self._may_give_clock = False",
        "self._may_give_clock = False",
        "NodeClockIsHonest",
        first_seed=248,
    ),
    Mutant(
        "rows-lost-at-a-restart",
        "store/memory.py",
        "store._rows = self._rows.copy()",
        "store._rows = SortedDict()",
        "AckedWritesSurvive",
    ),
    Mutant(
        "dots-of-an-offer-counted-before-it-is-fetched",
        "node/replication/merger.py",
        "            job.fetching[(offer.key, offer.digest)] = index\n",
        "            job.fetching[(offer.key, offer.digest)] = index; self._staging.stage_dots(offer.dots)\n",
        "NodeClockIsHonest",
    ),
    Mutant(
        "jobs-survive-a-refused-batch",
        "node/commit_handler.py",
        "dropped_jobs = self._merging.take_unstaged()",
        "dropped_jobs = []",
        "NodeClockIsHonest",
        first_seed=318,
    ),
    Mutant(
        "merge-keeps-the-older",
        "node/replication/merger.py",
        "if mark is None or theirs.stamp > mark.stamp:\n",
        "if mark is None or theirs.stamp < mark.stamp:\n",
        "NoUnseenLoss",
    ),
    Mutant(
        "merge-keeps-theirs-only",
        "model/crdt/mv_register.py",
        "elif not other.cover.covers(dot):",
        "elif False:",
        "NoUnseenLoss",
    ),
    Mutant(
        "merge-brings-back-what-was-superseded",
        "model/crdt/mv_register.py",
        "if dot not in mine and not self.cover.covers(dot)]",
        "if dot not in mine]",
        "NoResurrection",
    ),
    Mutant(
        "stamp-not-above-the-entry-replaced",
        "model/causality/hlc.py",
        "return Stamp(max(last + 1, above + 1, wall_ms << LOGIC_BITS))",
        "return Stamp(max(last + 1, wall_ms << LOGIC_BITS))",
        "WritesSupersede",
    ),
    Mutant(
        "chunks-merged-early",
        "protocol/chunk_fetcher.py",
        "if len(transfer.chunks) < len(_offsets_of(transfer.offer)):",
        "if not transfer.chunks:",
        "Convergence",
    ),
    Mutant(
        "refused-write-told-as-done",
        "node/commit_handler.py",
        "self._journal.add(Done(ticket, _refused(result, refused)))",
        "self._journal.add(Done(ticket, result))",
        "DurableBeforeSeen",
    ),
    Mutant(
        "answer-waits-for-a-peer",
        "node/commit_handler.py",
        "        for ticket, result in staged.results:\n"
        "            self._journal.add(Done(ticket, result))\n",
        "        for ticket, result in staged.results if self._exchanges.schedule._targets else ():\n"
        "            self._journal.add(Done(ticket, result))\n",
        "AvailableAlone",
    ),
    Mutant(
        "cover-forgets-a-dot-with-its-value",
        "model/crdt/mv_register.py",
        "merged = MvRegister(self.cover.join(other.cover), tuple(kept))",
        "merged = MvRegister(VersionVector.up_to(sibling.dot for sibling in kept), tuple(kept))",
        "NoUnseenLoss",
    ),
    Mutant(
        "clock-not-rolled-back-with-a-refused-batch",
        "node/write_path/group_commit.py",
        """        self._gathering = PendingBatch(self.committed_clock)
        self.stamps.go_back()
        self.writer.go_back(self.committed_clock)
""",
        """        self._gathering = PendingBatch(self.clock)
        self.stamps.go_back()
        self.writer.go_back(self.clock)
""",
        "NodeClockIsHonest",
    ),
    Mutant(
        "context-ignored",
        "node/write_path/register_writes.py",
        "entry, seen = write_mv(held, context, written)",
        "entry, seen = write_mv(held, VersionVector(), written)",
        "WritesSupersede",
    ),
    Mutant(
        "context-covers-everything-held",
        "model/crdt/mv_register.py",
        "is_replaced = context.covers(sibling.dot) or _is_known(sibling.value, known)",
        "is_replaced = True",
        "NoUnseenLoss",
    ),
    Mutant(
        "answer-covers-what-stands-beside-its-write",
        "model/crdt/mv_register.py",
        "    if not left:\n        return entry, cover\n",
        "    if True:\n        return entry, cover\n",
        "WritesSupersede",
    ),
    Mutant(
        "clouds-melt-at-once",
        "model/causality/version_vector.py",
        "extended(self.runs.get(replica, ()), first, last)",
        "extended(self.runs.get(replica, ()), 1, last)",
        "WritesSupersede",
    ),
    Mutant(
        "refusal-hands-out-what-its-client-was-not-shown",
        "node/write_path/register_writes.py",
        "return Refused(Refusal.PRECONDITION_FAILED, detail, context)",
        "return Refused(Refusal.PRECONDITION_FAILED, detail, getattr(current, 'cover', None))",
        "NoUnseenLoss",
    ),
    Mutant(
        "restored-directory-goes-on-with-its-id",
        "node/write_path/writer_id.py",
        "self.kept_id, self.is_proven = kept, False",
        "self.kept_id, self.is_proven = kept, True",
        "DurableBeforeSeen",
        first_seed=70,
    ),
    Mutant(
        "copy-stays-the-member-that-it-was",
        "node/peer_events.py",
        "        if self._admission.is_closed:\n            return False\n        self._me.renew",
        "        if True:\n            return False\n        self._me.renew",
        "OneIdentityEach",
    ),
    Mutant(
        "precondition-decided-on-committed-rows",
        "node/write_path/register_writes.py",
        "            etag = current.version(format_digest(name), now.wall_ms)\n        if not condition",
        "            held = staging._store.get(key)\n"
        "            etag = None if held is None else format_digest(entry_digest(digest_seed, key, held))\n"
        "        if not condition",
        "PreconditionsHold",
    ),
    Mutant(
        "clock-of-the-only-other-node-adopted",
        "protocol/clock_skew.py",
        "        if self.voice_count >= VOTERS_MIN:\n"
        "            median_ms, self._hint_ms = self._median(agreed_ms or 0), 0\n",
        "        if self.voice_count >= 2:\n"
        "            offsets = sorted([0, *self._offsets_ms.values()])\n"
        "            median_ms, self._hint_ms = offsets[len(offsets) // 2], 0\n",
        "WrongClocksAreCorrected",
    ),
    Mutant(
        "wrong-clock-never-corrected",
        "protocol/clock_skew.py",
        "agreed_ms = median_ms if self._is_off(median_ms) else None",
        "agreed_ms = None",
        "WrongClocksAreCorrected",
    ),
    Mutant(
        "vote-forgotten-when-a-peer-goes-away",
        "protocol/clock_skew.py",
        "            del self._offsets_ms[replica]\n",
        "            del self._offsets_ms[replica]; self._agreed_lead_ms = None\n",
        "WrongClocksAreCorrected",
    ),
    Mutant(
        "whoever-has-a-remembered-address-belongs-to-the-cluster",
        "node/membership/cluster_check.py",
        "            if not (self._counts(sender, hello) or (is_claimed and self._agrees(hello))):\n",
        "            if False:\n",
        "ClustersStayApart",
    ),
    Mutant(
        "a-new-node-joins-the-clusters-of-all-its-seeds",
        "node/membership/seed_discovery.py",
        "        return self._record is not SearchRecord.NEW\n",
        "        return self._record is SearchRecord.PARTED\n",
        "ClustersStayApart",
        first_seed=39,
    ),
    Mutant(
        "a-backup-takes-its-cluster-to-its-seeds",
        "node/membership/seed_discovery.py",
        "        return self._record is not SearchRecord.PARTED\n",
        "        return True\n",
        "ClustersStayApart",
        first_seed=284,
    ),
    # -- the log of own writes
    Mutant(
        "all-have-what-one-has",
        "protocol/gossip/replication_log.py",
        "max(reader.began for reader in readers), self._settled",
        "max(reader.began for reader in readers), max(reader.answered for reader in readers)",
        "AllHaveIt",
    ),
    Mutant(
        "all-have-what-was-sent",
        "protocol/gossip/replication_log.py",
        "max(reader.began for reader in readers), self._settled",
        "max(reader.began for reader in readers), min(reader.sent for reader in readers)",
        "AllHaveIt",
    ),
    Mutant(
        "all-have-what-one-has-skipped",
        "protocol/gossip/replication_log.py",
        "max(reader.began for reader in readers), self._settled",
        "min(reader.began for reader in readers), self._settled",
        "AllHaveIt",
    ),
    Mutant(
        "all-have-what-lies-before-an-answer",
        "protocol/gossip/replication_log.py",
        "        while pushes and pushes[0].is_answered:\n",
        "        while any(push.is_answered for push in pushes):\n",
        "AllHaveIt",
        first_seed=79,
    ),
    Mutant(
        "all-of-other-members-have-it",
        "protocol/gossip/deferred_rumors.py",
        "return note.members == self.members != NOT_ALL",
        "return note.members != NOT_ALL",
        "AllHaveIt",
    ),
    # -- watches
    Mutant(
        "watch-goes-on-at-a-node-that-has-seen-less",
        "node/watches/cursor.py",
        "        if is_judged or not source.staging.committed_clock.includes(seen.needed or seen.clock):\n",
        "        if is_judged:\n",
        "WatchersSeeAll",
    ),
    Mutant(
        "watch-goes-on-although-a-delete-was-forgotten",
        "node/watches/cursor.py",
        "        if not seen.clock.includes(frontier.seen):\n",
        "        if False:\n",
        "WatchersSeeAll",
        first_seed=224,
    ),
    Mutant(
        "watch-token-is-ahead-of-what-was-shown",
        "node/watches/cursor.py",
        "            each = [token_at(begun, change.key) for change in self.changes]\n",
        "            each = [end for change in self.changes]\n",
        "WatchersSeeAll",
        first_seed=121,
    ),
    Mutant(
        "watch-not-told-what-others-had-deleted",
        "node/replication/anti_entropy.py",
        "            staging.stage_removal(key, mark, source=peer)\n",
        "            staging.stage_removal(key, mark)\n",
        "WatchersSeeAll",
        first_seed=33,
    ),
    # -- sessions and copies
    Mutant(
        "session-served-by-a-node-that-has-seen-less",
        "model/tokens/session_token.py",
        "        return self.frontier <= frontier.name and clock.includes(self.shown)\n",
        "        return self.frontier <= frontier.name\n",
        "MonotonicReads",
        first_seed=2,
    ),
    Mutant(
        "session-served-by-any-node",
        "model/tokens/session_token.py",
        "        return self.frontier <= frontier.name and clock.includes(self.shown)\n",
        "        return True\n",
        "ReadYourWrites",
        first_seed=3,
    ),
    Mutant(
        "session-does-not-note-that-nothing-was-there",
        "model/tokens/session_token.py",
        "            return self.needing(name)\n",
        "            return self\n",
        "MonotonicReads",
        first_seed=87,
    ),
    Mutant(
        "write-received-passes-for-stored",
        "node/replication/write_acks.py",
        "        has_it = self._has(ask)\n",
        "        has_it = True\n",
        "CopiesAreReal",
    ),
    Mutant(
        "version-claims-to-have-overtaken-the-next-write",
        "model/superseded_dots.py",
        "(*earlier.overtaken, *earlier.dots, *overtaken)",
        "(*earlier.dots, dots[0]._replace(counter=dots[0].counter + 1))",
        "DurableBeforeSeen",
    ),
    # -- forgetting
    Mutant(
        "values-expire-by-the-own-clock",
        "node/clocks/cluster_time.py",
        "        found_ms = self._ask(now)\n",
        "        return now.wall_ms\n        found_ms = self._ask(now)\n",
        "LiveValuesStay",
    ),
    Mutant(
        "clock-speaks-for-lost-rows",
        "node/gc/horizon_state.py",
        "            staging.begin_clock_anew()\n",
        "",
        "NodeClockIsHonest",
    ),
    Mutant(
        "frontier-taken-over-unseen",
        "node/gc/horizon_state.py",
        " or not self._staging.committed_clock.includes(heard.seen)",
        "",
        "NoResurrection",
    ),
    Mutant(
        "whoever-missed-a-frontier-is-believed",
        "node/replication/merger.py",
        "            may_be_dead = origin.is_behind or is_late\n",
        "            may_be_dead = is_late\n",
        "NoResurrection",
        first_seed=303,
    ),
    Mutant(
        "exchange-outlives-a-frontier",
        "node/replication/anti_entropy.py",
        "        if self._frontier != self._frontiers.name:\n",
        "        if False:\n",
        "Invariants",
        "comebacks",
    ),
    Mutant(
        "stamps-never-promised",
        "node/gc/coordinator.py",
        "            self._staging.promise_stamp(present)\n",
        "            pass\n",
        "SpaceComesBack",
        first_seed=3,
    ),
    Mutant(
        "a-part-of-the-data-is-served",
        "node/lifecycle/bootstrap.py",
        "            self.stage is Stage.COPYING and not self._is_given_up\n",
        "            self.stage is Stage.COPYING and not self._store.tree.root.row_count\n",
        "WholeBeforeServing",
    ),
    Mutant(
        "empty-nodes-complete-each-other",
        "node/lifecycle/bootstrap.py",
        "        if self._has_guide():\n",
        "        if False:\n",
        "WholeBeforeServing",
        first_seed=128,
    ),
    Mutant(
        "a-site-that-took-a-write-does-not-bootstrap",
        "node/lifecycle/bootstrap.py",
        "        if self.stage is not Stage.RESTORED:\n",
        "        if self.stage is not Stage.RESTORED and not self._kinship.search.was_written:\n",
        "WholeBeforeServing",
        "new_site",
    ),
    Mutant(
        "a-restart-forgets-the-bootstrap-source",
        "node/lifecycle/bootstrap.py",
        "        self._guide = None if kept is None else BootstrapSource.decode(kept)\n",
        "        self._guide = None\n",
        "WholeBeforeServing",
        "restart",
    ),
    Mutant(
        "a-node-without-a-source-reports-a-complete-copy",
        "node/lifecycle/bootstrap.py",
        "        return self.stage in _INCOMPLETE\n",
        "        return self.stage in _INCOMPLETE and not self._is_given_up\n",
        "WholeBeforeServing",
        "restart",
    ),
    Mutant(
        "a-peer-that-leaves-too-counts",
        "node/lifecycle/graceful_leave.py",
        "        if not told.stays:\n            leave.leaving.add(start)\n",
        "        if not told.stays:\n            leave.told[start] = leave.owed\n",
        "LeavingHandsOver",
        first_seed=5,
    ),
    # -- zones
    Mutant(
        "gossip-leaves-its-zone",
        "node/replication/disseminator.py",
        "set_targets([peer.address for peer in self._zones.near] if far else targets)",
        "set_targets(targets)",
        "WritesCrossOnce",
        first_seed=16,
    ),
    Mutant(
        "hub-does-not-relay",
        "node/replication/disseminator.py",
        "if isinstance(origin, RumorOrigin) and origin.relay_to:",
        "if False:",
        "HubConnectsBranches",
        first_seed=34,
    ),
    Mutant(
        "probe-helpers-chosen-only-at-random",
        "protocol/swim/failure_detector.py",
        "if helpers and len(helpers) < self._table.present_count - 2:",
        "if False:",
        "HubConnectsBranches",
        first_seed=34,
    ),
    # -- what one machine is told of another
    Mutant(
        "member-not-told-of-a-write-that-has-come",
        "node/components.py",
        "                    handle_committed=lambda _: copies.handle_committed(),\n",
        "",
        "Invariants",
    ),
    Mutant(
        "leader-not-told-that-all-was-seen",
        "node/gc/coordinator.py",
        "        self.rounds.handle_committed()\n",
        "",
        "Invariants",
    ),
    Mutant(
        "member-that-is-gone-never-forgotten",
        "node/membership/peer_registry.py",
        "                self._since_wall_ms[change.member.replica] = now.wall_ms\n",
        "                pass\n",
        "Invariants",
    ),
    *TALLY_MUTANTS,
    *HISTORY_MUTANTS,
    *MEMBER_MUTANTS,
)


def find_mutant(name: str) -> Mutant:
    """Raises ``MutantError`` for a name that is none."""
    for mutant in MUTANTS:
        if mutant.name == name:
            return mutant
    raise MutantError(f"there is no mutant {name}: choose from {', '.join(m.name for m in MUTANTS)}")
