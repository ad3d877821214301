"""Deliberate bugs in counters, sets and maps, each of which breaks one rule."""

from kvgossip.sim.world.mutant import Mutant

DATATYPE_MUTANTS: tuple[Mutant, ...] = (
    # -- increments
    # A counter's value still includes the increments that a PUT or DELETE has reset.
    Mutant(
        "a-reset-takes-nothing-away",
        "model/crdt/counter_shards.py",
        "return self.total - self.baseline_total",
        "return self.total",
        "ChangesAddUp",
        "resets",
    ),
    # A PUT or DELETE drops a counter's shards instead of resetting them, so a merge can restore them.
    Mutant(
        "a-reset-forgets-what-it-has-seen",
        "model/crdt/mutations.py",
        "return CounterEntry(register, reset_shards(entry.shards), expiry)",
        "return CounterEntry(register, (), expiry)",
        "Invariants",
        experiment="two_sides",
        first_seed=2,
    ),
    # Merging two versions of one shard adds their totals instead of keeping the later one.
    Mutant(
        "a-merge-adds-up",
        "model/crdt/counter_shards.py",
        "        return latest.with_baseline(",
        "        total = latest.total if self.dot == other.dot else self.total + other.total\n"
        "        return latest._replace(total=total).with_baseline(",
        "AsOneServer",
        experiment="one_server",
        first_seed=1,
    ),
    # A new shard's baseline is at dot 0, so the reset of its writer's previous shard is subtracted from it.
    Mutant(
        "a-part-may-have-begun-earlier",
        "model/crdt/counter_shards.py",
        "baseline_seq=dot.counter - 1",
        "baseline_seq=0",
        "LateNews",
        experiment="late_news",
        first_seed=2,
    ),
    # An incoming LWW write replaces a local counter without a merge, and loses concurrent increments.
    Mutant(
        "the-stamp-decides-over-numbers",
        "node/replication/row_merge.py",
        "if isinstance(remote, LwwRegister) and (summary is None or summary.stamp):",
        "if isinstance(remote, LwwRegister):",
        "LateNews",
        experiment="late_news",
        first_seed=3,
    ),
    # Adding an element that is already present does not count as a new add.
    Mutant(
        "a-repeated-put-of-a-member-is-no-write",
        "node/write_path/datatypes/fast_element_write.py",
        "    entry, data = overwrite_element(",
        "    if was_live and value is not None and old_data.endswith(value.body):\n"
        "        return Written(sibling[0], old_stamp, '', created=False, context=None)\n"
        "    entry, data = overwrite_element(",
        "TwoSides",
        experiment="two_sides",
        first_seed=6,
    ),
    # A retried increment is applied again in spite of its idempotency key.
    Mutant(
        "a-repeat-counts-twice",
        "node/write_path/datatypes/counter_writes.py",
        "    if idempotency_row is not None and idempotency_row.value is not None:\n",
        "    if False:\n",
        "LateNews",
        experiment="late_news",
        first_seed=7,
    ),
    # -- touches
    # A touch (a TTL change) rewrites the value with a new timestamp, and so beats a concurrent PUT.
    Mutant(
        "a-touch-is-a-write-of-the-value",
        "model/crdt/lww_register.py",
        "return LwwRegister(self.dot, self.stamp, value, Touch(dot, stamp, original_expires_ms))",
        "return LwwRegister(dot, stamp, value, None)",
        "TwoSides",
        experiment="two_sides",
        first_seed=8,
    ),
    # The tombstone of an expired value wins over a touch that had extended its TTL.
    Mutant(
        "what-has-expired-wins-over-a-renewal",
        "model/crdt/lww_register.py",
        "            *(self.stamp, self.dot.writer, touch.stamp, touch.dot),\n",
        "            *(self.stamp, self.dot.writer, self.is_tombstone, touch.stamp, touch.dot),\n",
        "TwoSides",
        experiment="two_sides",
        first_seed=23,
    ),
    # A register omits the dot of its touch, so replication does not see the touch as a new write.
    Mutant(
        "a-touch-has-no-name",
        "model/crdt/lww_register.py",
        "return (self.dot,) if self.touch is None else (self.dot, self.touch.dot)",
        "return (self.dot,)",
        "LateNews",
        experiment="late_news",
        first_seed=6,
    ),
    # -- expiry
    # A counter's increments still count after its TTL has passed.
    Mutant(
        "a-part-outlives-its-number",
        "model/crdt/counter.py",
        "        cutoff = max(cutoff, expiry.read_cutoff(wall_ms))\n",
        "        pass\n",
        "AsOneServer",
        experiment="one_server",
        first_seed=1,
    ),
    # An element of a set or map stays visible after its own TTL has passed.
    Mutant(
        "an-element-has-no-end-of-its-own",
        "model/crdt/mv_register.py",
        "if sibling.value is not None and sibling.stamp >= cutoff and not sibling.value.is_expired(wall_ms)",
        "if sibling.value is not None and sibling.stamp >= cutoff",
        "AsOneServer",
        experiment="one_server",
    ),
    # A write to a set or map can get a timestamp below the expiry cutoff, and so is expired at once.
    Mutant(
        "a-stamp-may-lie-below-the-end",
        "node/write_path/datatypes/key_state.py",
        "above = max(above, collection_expiry.stamp, collection_expiry.permanent_cutoff)",
        "pass",
        "LateNews",
        experiment="late_news",
        first_seed=4,
    ),
    # A TTL change that wins a merge discards the cutoff of a concurrent delete of the whole set or map.
    Mutant(
        "a-renewal-undoes-a-delete-of-all",
        "model/crdt/expiry.py",
        "permanent_cutoff = max(self.permanent_cutoff, other.permanent_cutoff)",
        "permanent_cutoff = winner.permanent_cutoff",
        "TwoSides",
        experiment="two_sides",
        first_seed=21,
    ),
    # Deleting a whole set or map records no cutoff, so earlier elements on other nodes survive.
    Mutant(
        "a-delete-of-all-takes-only-what-is-here",
        "node/write_path/datatypes/ttl_writes.py",
        "permanent_cutoff=max(write.new.permanent_cutoff, write.stamp)",
        "permanent_cutoff=write.new.permanent_cutoff",
        "TwoSides",
        experiment="two_sides",
        first_seed=20,
    ),
    # A TTL that is set after the previous one has passed extends it, which revives the expired data.
    Mutant(
        "a-new-end-brings-the-old-life-back",
        "model/crdt/expiry_writes.py",
        "if old.has_passed(wall_ms) or old.is_delete:",
        "if old.is_delete:",
        "AsOneServer",
        experiment="one_server",
        first_seed=2,
    ),
    # A counter that is created without a TTL inherits that of its deleted predecessor.
    Mutant(
        "a-new-number-has-the-old-end",
        "model/crdt/counter_creation.py",
        "    if expires_ms != NO_TTL or is_leftover_pending:\n",
        "    if expires_ms != NO_TTL:\n",
        "TwoSides",
        experiment="two_sides",
        first_seed=13,
    ),
    # An increment sets the counter's TTL again as a new write, and so beats a concurrent touch.
    Mutant(
        "an-add-claims-to-have-given-the-end",
        "model/crdt/increment_ttl.py",
        "    later_of_both_ttls = ",
        "    if counter.register is not None:\n"
        "        return as_counter(touch_entry(counter, visible_expires_ms, write))\n"
        "    later_of_both_ttls = ",
        "TwoSides",
        experiment="two_sides",
        first_seed=22,
    ),
    # A touch of an integer value sets the TTL of that value only, and not of concurrent increments.
    Mutant(
        "a-touch-moves-the-value-alone",
        "model/crdt/touch.py",
        "        if not is_counter and parse_integer(value) is None:\n",
        "        if not is_counter:\n",
        "TwoSides",
        experiment="two_sides",
        first_seed=28,
    ),
    # If the HLC runs ahead, an expiry time can precede the write that sets it, which then never expires.
    Mutant(
        "an-end-may-lie-before-its-own-stamp",
        "model/crdt/expiry_writes.py",
        "at_ms = max(at_ms, stamp_ms(stamp) + 1)",
        "pass",
        "LateNews",
        experiment="late_news",
        first_seed=5,
    ),
    # If the HLC runs ahead, a write made before an expiry gets a timestamp after it, and survives.
    Mutant(
        "a-write-may-come-after-the-end",
        "model/crdt/backdating.py",
        "return last_expiring",
        "return stamp",
        "LateNews",
        experiment="late_news",
        first_seed=5,
    ),
    # A set or map keeps its TTL after its last element is removed.
    Mutant(
        "the-last-element-leaves-the-end",
        "node/write_path/datatypes/element_writes.py",
        "    if has_ttl and not _may_have_elements(group_commit, collection, now):\n",
        "    if False:\n",
        "AsOneServer",
        experiment="one_server",
        first_seed=34,
    ),
    # -- garbage collection
    # Garbage collection removes a deleted counter without recording the totals at which it was reset.
    Mutant(
        "a-collected-counter-leaves-no-reset",
        "node/gc/scanner.py",
        "self._backfill.on_collected(key, swept, now)\n            self._resets.record(key, swept)\n",
        "self._backfill.on_collected(key, swept, now)\n",
        "ChangesAddUp",
        first_seed=87,
    ),
    # A shard that continues after its counter was deleted and collected brings the deleted increments back.
    Mutant(
        "an-old-sum-continues",
        "node/gc/counter_resets.py",
        "            return corrected\n",
        "            return shard\n",
        "Comebacks",
        experiment="comebacks",
    ),
    # A returning node's outdated TTL for a set or map is not recognized as deleted.
    Mutant(
        "the-old-end-of-a-set-comes-back",
        "node/replication/stale_collections.py",
        "if is_outdated(local_ttl, ttl, has_seen)",
        "if False",
        "Comebacks",
        experiment="comebacks",
        first_seed=1,
    ),
    # A returning node's outdated TTL for a counter is merged instead of being revoked.
    Mutant(
        "the-old-end-of-a-counter-comes-back",
        "model/gc/recreated_counter.py",
        "    return CounterEntry(remote.register, shards, merge_expiries(remote.expiry, ttl.revoked()))\n",
        "    return remote\n",
        "Comebacks",
        experiment="comebacks",
        first_seed=1,
    ),
    # An outdated TTL that has passed is assumed to have taken effect, although elements have outlived it.
    Mutant(
        "an-old-end-that-has-passed-is-believed",
        "node/replication/stale_collections.py",
        "    if ttl.at_ms > gc_horizon.cleared_ms:\n        return True",
        "    return ttl.at_ms > gc_horizon.cleared_ms",
        "LateNews",
        experiment="late_news",
        first_seed=19,
    ),
    # An old TTL that did take effect is discarded, so elements that only the returning node has survive it.
    Mutant(
        "an-old-end-that-has-passed-ends-nothing",
        "node/replication/stale_collections.py",
        "    if ttl.at_ms > gc_horizon.cleared_ms:\n",
        "    if True:\n",
        "LateNews",
        experiment="late_news",
        first_seed=18,
    ),
    # A returning node runs anti-entropy before it has removed the elements of expired sets and maps.
    Mutant(
        "ended-elements-are-exchanged-before-their-removal",
        "node/gc/tombstone_collector.py",
        "is_about_to_collect and not self._commit_failed",
        "False",
        "LateNews",
        experiment="late_news",
        first_seed=8,
    ),
    # Garbage collection does not delete the elements of an expired or deleted set or map.
    Mutant(
        "what-is-over-keeps-its-elements",
        "node/gc/scanner.py",
        "            swept = entry.delete_before(scan.cutoff)\n",
        "            swept = entry\n",
        "AsOneServer",
        experiment="one_server",
    ),
    # Garbage collection resets expired increments, so a concurrent TTL extension cannot restore them.
    Mutant(
        "a-part-dies-with-its-time",
        "model/crdt/counter.py",
        "        return CounterEntry(swept, self.shards, expiry)\n",
        "        cutoff = STAMP_ZERO if expiry is None else expiry.read_cutoff(expired_ms)\n"
        "        return CounterEntry(swept, reset_shards(self.shards, before=cutoff), expiry)\n",
        "TwoSides",
        experiment="two_sides",
        first_seed=23,
    ),
    # -- reads, scans and range deletes
    # A read of one element ignores the TTL of its set or map.
    Mutant(
        "a-read-ignores-the-ttl-of-the-collection",
        "node/read_path/view.py",
        "visible_element(entry, wall_ms, expiry=collection_expiry)",
        "visible_element(entry, wall_ms, expiry=None)",
        "AsOneServer",
        experiment="one_server",
        first_seed=1,
    ),
    # A reverse scan with a separator continues inside the key group that it has just returned.
    Mutant(
        "a-reverse-scan-repeats-a-group",
        "node/read_path/scan.py",
        "Key(group) if self.reverse else upper_bound(group)",
        "key if self.reverse else upper_bound(group)",
        "ScansAreExact",
        experiment="ranges",
        first_seed=1,
    ),
    # A range delete also removes keys that were written after it began.
    Mutant(
        "a-range-delete-removes-later-writes",
        "node/read_path/range_delete.py",
        "any(dot.counter <= self._clock_at_start.max_counter(dot.writer) for dot in dots)",
        "True",
        "RangeDeletes",
        experiment="ranges",
        first_seed=5,
    ),
    # A range delete removes a key even if it was overwritten between the scan and the delete.
    Mutant(
        "a-range-delete-is-unconditional",
        "node/read_path/prefix_delete.py",
        ", condition=Condition(if_match=(view.version,))",
        "",
        "RangeDeletes",
        experiment="ranges",
    ),
)
