"""Deliberate bugs in the TTLs of counters, sets and maps, each of which breaks one rule of ``TtlsHold``."""

from tests.simulation.world.mutant import Mutant

EXPIRY_MUTANTS: tuple[Mutant, ...] = (
    # A TTL that is set after an expiry makes that expiry permanent, even if another node had extended it.
    Mutant(
        "an-observed-expiry-is-final",
        "model/crdt/expiry.py",
        "    if old.has_passed(wall_ms) or old.is_delete:\n",
        "    if old.has_passed(wall_ms):\n"
        "        return old.merge(Expiry(dot, timestamp, at_ms, permanent_cutoff=emptied_at))\n"
        "    if old.is_delete:\n",
        "TtlsHold",
        experiment="expiry",
    ),
    # A PUT or DELETE does not reset the increments of a counter that has a TTL.
    Mutant(
        "a-delete-spares-increments-with-a-ttl",
        "model/crdt/mutations.py",
        "    written = LwwRegister(write.dot, write.timestamp, value)\n",
        "    written = LwwRegister(write.dot, write.timestamp, value)\n"
        "    if isinstance(entry, CounterEntry) and entry.expiry is not None:\n"
        "        return CounterEntry(written, entry.shards, entry.expiry)\n",
        "TtlsHold",
        experiment="expiry",
    ),
    # A read reports a value's own TTL even if the TTL of its counter, set or map ends sooner.
    Mutant(
        "a-shared-ttl-is-not-reported",
        "model/crdt/expiry.py",
        "return Value(value.body, value.content_type, self.at_ms)",
        "return value",
        "TtlsHold",
        experiment="expiry",
    ),
    # The TTL of a counter, set or map takes effect two seconds late.
    Mutant(
        "a-shared-ttl-ends-late",
        "model/crdt/expiry.py",
        "and self.at_ms <= wall_ms",
        "and self.at_ms + 2_000 <= wall_ms",
        "TtlsHold",
        experiment="expiry",
    ),
)
