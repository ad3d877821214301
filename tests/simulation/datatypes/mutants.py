"""Deliberate bugs in counters, sets and maps, and the invariants that they must violate:

    invariant      what it checks
    ChangesAddUp   final values follow from the clients' operations
    AsOneServer    without partitions, the cluster behaves like a single server
    TwoSides       operations on both sides of a partition merge as documented
    LateNews       delayed updates, skewed clocks and retries give the expected result
    Comebacks      a node that rejoins with stale data revives nothing
    ScansAreExact  a scan returns exactly the live keys
    RangeDeletes   a range delete removes what existed when it began, and nothing else
    Invariants     the internal assertions of the nodes hold

In their names, a "number" is a counter, a "part" is a shard, and an "end" is an expiry time.
"""

from tests.simulation.world.mutant import Mutant

DATATYPE_MUTANTS: tuple[Mutant, ...] = (
    # -- increments
    # A counter's value still includes the increments that a PUT or DELETE has reset.
    Mutant(
        name="a-reset-takes-nothing-away",
        path="model/crdt/counter_shards.py",
        old="return self.total - self.baseline_total",
        new="return self.total",
        invariant="ChangesAddUp",
        experiment="resets",
    ),
    # A PUT or DELETE drops a counter's shards instead of resetting them, so a merge can restore them.
    Mutant(
        name="a-reset-forgets-what-it-has-seen",
        path="model/crdt/mutations.py",
        old="return CounterEntry(register, reset_shards(entry.shards), expiry)",
        new="return register if expiry is None else CounterEntry(register, (), expiry)",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=2,
    ),
    # Merging two versions of one shard adds their totals instead of keeping the later one.
    Mutant(
        name="a-merge-adds-up",
        path="model/crdt/counter_shards.py",
        old="        return latest.with_baseline(",
        new="        total = latest.total if self.dot == other.dot else self.total + other.total\n"
        "        return latest._replace(total=total).with_baseline(",
        invariant="AsOneServer",
        experiment="one_server",
        first_seed=1,
    ),
    # A new shard's baseline is at dot 0, so the reset of its writer's previous shard is subtracted from it.
    Mutant(
        name="a-part-may-have-begun-earlier",
        path="model/crdt/counter_shards.py",
        old="baseline_seq=dot.counter - 1",
        new="baseline_seq=0",
        invariant="LateNews",
        experiment="late_news",
        first_seed=2,
    ),
    # An incoming LWW write replaces a local counter without a merge, and loses concurrent increments.
    Mutant(
        name="the-stamp-decides-over-numbers",
        path="replica/merging/entry_stager.py",
        old="if isinstance(remote, LwwRegister) and (summary is None or summary.timestamp):",
        new="if isinstance(remote, LwwRegister):",
        invariant="LateNews",
        experiment="late_news",
        first_seed=3,
    ),
    # Adding an element that is already present does not count as a new add.
    Mutant(
        name="a-repeated-put-of-a-member-is-no-write",
        path="replica/writes/datatypes/element_writes.py",
        old="    entry, data = overwrite_element(",
        new="    if was_live and value is not None and old_data.endswith(value.body):\n"
        "        return Written(sibling[0], old_timestamp, '', created=False, context=None)\n"
        "    entry, data = overwrite_element(",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=6,
    ),
    # A retried increment is applied again in spite of its idempotency key.
    Mutant(
        name="a-repeat-counts-twice",
        path="replica/writes/datatypes/counter_writes.py",
        old="    if idempotency_row is not None and idempotency_row.value is not None:\n",
        new="    if False:\n",
        invariant="LateNews",
        experiment="late_news",
        first_seed=7,
    ),
    # -- touches
    # A touch rewrites the value with a new timestamp, and so beats a concurrent PUT.
    Mutant(
        name="a-touch-is-a-write-of-the-value",
        path="model/crdt/lww_register.py",
        old="return LwwRegister(self.dot, self.timestamp, value, touch)",
        new="return LwwRegister(dot, timestamp, value, None)",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=8,
    ),
    # The tombstone of an expired value wins over a touch that had extended its TTL.
    Mutant(
        name="what-has-expired-wins-over-a-renewal",
        path="model/crdt/lww_register.py",
        old="            (self.timestamp, self.dot.writer, touch.timestamp, touch.dot),\n",
        new="            (self.timestamp, self.dot.writer, is_tombstone, touch.timestamp, touch.dot),\n",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=23,
    ),
    # A register omits the dot of its touch, so replication does not see the touch as a new write.
    Mutant(
        name="a-touch-has-no-name",
        path="model/crdt/lww_register.py",
        old="return (self.dot,) if self.touch is None else (self.dot, self.touch.dot)",
        new="return (self.dot,)",
        invariant="LateNews",
        experiment="late_news",
        first_seed=6,
    ),
    # -- expiry
    # A counter's increments still count after its TTL has passed.
    Mutant(
        name="a-part-outlives-its-number",
        path="model/crdt/counter.py",
        old="        cutoff = max(cutoff, expiry.read_cutoff(wall_ms))\n",
        new="        pass\n",
        invariant="AsOneServer",
        experiment="one_server",
        first_seed=1,
    ),
    # An element of a set or map stays visible after its own TTL has passed.
    Mutant(
        name="an-element-has-no-end-of-its-own",
        path="model/crdt/mv_register.py",
        old="if sibling.value is not None and sibling.timestamp >= cutoff"
        " and not sibling.value.is_expired(wall_ms)",
        new="if sibling.value is not None and sibling.timestamp >= cutoff",
        invariant="AsOneServer",
        experiment="one_server",
    ),
    # A write to a set or map can get a timestamp below the expiry cutoff, and so is expired at once.
    Mutant(
        name="a-stamp-may-lie-below-the-end",
        path="replica/writes/datatypes/key_state.py",
        old="above = max(above, collection_expiry.timestamp, collection_expiry.permanent_cutoff)",
        new="pass",
        invariant="LateNews",
        experiment="late_news",
        first_seed=4,
    ),
    # A TTL change that wins a merge discards the cutoff of a concurrent delete of the whole set or map.
    Mutant(
        name="a-renewal-undoes-a-delete-of-all",
        path="model/crdt/expiry.py",
        old="permanent_cutoff = max(self.permanent_cutoff, other.permanent_cutoff)",
        new="permanent_cutoff = winner.permanent_cutoff",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=21,
    ),
    # Deleting a whole set or map records no cutoff, so earlier elements on other nodes survive.
    Mutant(
        name="a-delete-of-all-takes-only-what-is-here",
        path="replica/writes/datatypes/ttl_writes.py",
        old="permanent_cutoff=max(write.new.permanent_cutoff, write.timestamp)",
        new="permanent_cutoff=write.new.permanent_cutoff",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=20,
    ),
    # A TTL that is set after the previous one has passed extends it, which revives the expired data.
    Mutant(
        name="a-new-end-brings-the-old-life-back",
        path="model/crdt/expiry.py",
        old="if old.has_passed(wall_ms) or old.is_delete:",
        new="if old.is_delete:",
        invariant="AsOneServer",
        experiment="one_server",
        first_seed=2,
    ),
    # A counter that is created without a TTL inherits that of its deleted predecessor.
    Mutant(
        name="a-new-number-has-the-old-end",
        path="model/crdt/increment.py",
        old="    if leftover.at_ms > write.wall_ms:\n",
        new="    if False:\n",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=13,
    ),
    # An increment sets the counter's TTL again as a new write, and so beats a concurrent touch.
    Mutant(
        name="an-add-claims-to-have-given-the-end",
        path="model/crdt/increment.py",
        old="    last_written_ttl = ",
        new="    if counter.register is not None:\n"
        "        return as_counter(touch_entry(counter, visible_expires_ms, write))\n"
        "    last_written_ttl = ",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=22,
    ),
    # A touch of an integer value sets the TTL of that value only, and not of concurrent increments.
    Mutant(
        name="a-touch-moves-the-value-alone",
        path="model/crdt/mutations.py",
        old="        if not is_counter and parse_integer(value) is None:\n",
        new="        if not is_counter:\n",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=28,
    ),
    # If the HLC runs ahead, an expiry time can precede the write that sets it, which then never expires.
    Mutant(
        name="an-end-may-lie-before-its-own-stamp",
        path="model/crdt/expiry.py",
        old="at_ms = max(at_ms, timestamp_ms(timestamp) + 1)",
        new="pass",
        invariant="LateNews",
        experiment="late_news",
        first_seed=5,
    ),
    # If the HLC runs ahead, a write made before an expiry gets a timestamp after it, and survives.
    Mutant(
        name="a-write-may-come-after-the-end",
        path="model/crdt/expiry.py",
        old="return last_expiring",
        new="return timestamp",
        invariant="LateNews",
        experiment="late_news",
        first_seed=5,
    ),
    # A set or map keeps its TTL after its last element is removed.
    Mutant(
        name="the-last-element-leaves-the-end",
        path="replica/writes/datatypes/element_writes.py",
        old="    if has_ttl and not _may_have_elements(group_commit, collection, now):\n",
        new="    if False:\n",
        invariant="AsOneServer",
        experiment="one_server",
        first_seed=34,
    ),
    # -- garbage collection
    # Garbage collection removes a deleted counter without recording the totals at which it was reset.
    Mutant(
        name="a-collected-counter-leaves-no-reset",
        path="replica/gc/scanner.py",
        old="        self._resets.record(key, entry)\n",
        new="",
        invariant="ChangesAddUp",
        experiment="collected_counter",
    ),
    # A shard that continues after its counter was deleted and collected brings the deleted increments back.
    Mutant(
        name="an-old-sum-continues",
        path="replica/gc/counter_resets.py",
        old="            return corrected\n",
        new="            return shard\n",
        invariant="Comebacks",
        experiment="comebacks",
    ),
    # A returning node's outdated TTL for a set or map is not recognized as deleted.
    Mutant(
        name="the-old-end-of-a-set-comes-back",
        path="replica/merging/stale_filter.py",
        old="if is_outdated(local_ttl, ttl, has_seen)",
        new="if False",
        invariant="Comebacks",
        experiment="comebacks",
        first_seed=1,
    ),
    # A returning node's outdated TTL for a counter is merged instead of being revoked.
    Mutant(
        name="the-old-end-of-a-counter-comes-back",
        path="model/gc/outdated_expiry.py",
        old="    return CounterEntry(remote.register, shards,"
        " merge_expiries(remote.expiry, revocation_of(ttl)))\n",
        new="    return remote\n",
        invariant="Comebacks",
        experiment="comebacks",
        first_seed=2,
    ),
    # An outdated TTL that has passed is assumed to have taken effect, although elements have outlived it.
    Mutant(
        name="an-old-end-that-has-passed-is-believed",
        path="replica/merging/stale_filter.py",
        old="    if ttl.at_ms > gc_horizon.cleared_ms:\n        return True",
        new="    return ttl.at_ms > gc_horizon.cleared_ms",
        invariant="LateNews",
        experiment="late_news",
        first_seed=9,
    ),
    # An old TTL that did take effect is discarded, so elements that only the returning node has survive it.
    Mutant(
        name="an-old-end-that-has-passed-ends-nothing",
        path="replica/merging/stale_filter.py",
        old="    if ttl.at_ms > gc_horizon.cleared_ms:\n",
        new="    if True:\n",
        invariant="LateNews",
        experiment="late_news",
        first_seed=20,
    ),
    # A returning node runs anti-entropy before it has removed the elements of expired sets and maps.
    Mutant(
        name="ended-elements-are-exchanged-before-their-removal",
        path="replica/gc/tombstone_collector.py",
        old="is_about_to_collect and not self._commit_failed",
        new="False",
        invariant="LateNews",
        experiment="late_news",
        first_seed=8,
    ),
    # Garbage collection does not delete the elements of an expired or deleted set or map.
    Mutant(
        name="what-is-over-keeps-its-elements",
        path="replica/gc/scanner.py",
        old="            swept = entry.delete_before(scan.cutoff)\n",
        new="            swept = entry\n",
        invariant="AsOneServer",
        experiment="one_server",
    ),
    # Garbage collection resets expired increments, so a concurrent TTL extension cannot restore them.
    Mutant(
        name="a-part-dies-with-its-time",
        path="model/crdt/counter.py",
        old="        return CounterEntry(swept, self.shards, expiry)\n",
        new="        cutoff = TIMESTAMP_ZERO if expiry is None else expiry.read_cutoff(expired_ms)\n"
        "        return CounterEntry(swept, reset_shards(self.shards, before=cutoff), expiry)\n",
        invariant="TwoSides",
        experiment="two_sides",
        first_seed=23,
    ),
    # -- reads, scans and range deletes
    # A read of one element ignores the TTL of its set or map.
    Mutant(
        name="a-read-ignores-the-ttl-of-the-collection",
        path="replica/reads/view.py",
        old="visible_element(entry, wall_ms, expiry=collection_expiry)",
        new="visible_element(entry, wall_ms, expiry=None)",
        invariant="AsOneServer",
        experiment="one_server",
        first_seed=1,
    ),
    # A reverse scan with a separator continues inside the key group that it has just returned.
    Mutant(
        name="a-reverse-scan-repeats-a-group",
        path="replica/reads/scan.py",
        old="Key(group) if self.reverse else upper_bound(group)",
        new="key if self.reverse else upper_bound(group)",
        invariant="ScansAreExact",
        experiment="ranges",
        first_seed=1,
    ),
    # A range delete also removes keys that were written after it began.
    Mutant(
        name="a-range-delete-removes-later-writes",
        path="replica/reads/range_delete.py",
        old="any(dot.counter <= self._clock_at_start.max_counter(dot.writer) for dot in dots)",
        new="True",
        invariant="RangeDeletes",
        experiment="ranges",
        first_seed=5,
    ),
    # A range delete removes a key even if it was overwritten between the scan and the delete.
    Mutant(
        name="a-range-delete-is-unconditional",
        path="replica/reads/range_delete.py",
        old=", condition=Condition(if_match=(view.version,))",
        new="",
        invariant="RangeDeletes",
        experiment="ranges",
    ),
    # The TTL of a set or map is stamped below the elements that a fast clock wrote.
    Mutant(
        name="ttl-ignores-fast-elements",
        path="replica/writes/datatypes/ttl_writes.py",
        old="timestamp = max(timestamp, Timestamp(latest + 1))",
        new="pass",
        invariant="LateNews",
        experiment="late_news",
        first_seed=10,
    ),
    # Tombstones do not wait for an ephemeral member once it is forgotten.
    Mutant(
        name="forgotten-ephemeral-holds-nothing",
        path="replica/gc/coordinator.py",
        old="return not peer.claim.is_forgotten_after_leaving",
        new="return False",
        invariant="LateNews",
        experiment="late_news",
        first_seed=11,
    ),
)
