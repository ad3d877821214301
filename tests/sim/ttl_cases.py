"""Scenarios and mutants for the search through TTL histories."""

from functools import reduce

from tests.simulation.ttl import rules
from tests.simulation.ttl.cluster import Cluster, Scenario
from tests.simulation.world.mutant import Mutant

EXPIRING_SET = Scenario("set", "SADD x + EXPIRE short", is_partitioned=True, skews_ms=(0, 0))
MUTANTS = (
    Mutant(
        "an-observed-expiry-is-final",
        "model/crdt/expiry.py",
        "    if old.has_passed(wall_ms) or old.is_delete:\n",
        "    if old.has_passed(wall_ms):\n"
        "        return old.merge(Expiry(dot, timestamp, at_ms, permanent_cutoff=emptied_at))\n"
        "    if old.is_delete:\n",
        rules.RENEWALS_PROTECT_WRITES,
    ),
    Mutant(
        "a-drop-resets-no-shards",
        "replica/reads/range_delete.py",
        "data[0] == COUNTER_FORMAT",
        "False",
        rules.DELETES_ARE_FINAL,
    ),
    Mutant(
        "an-expired-total-is-discarded",
        "model/crdt/counter_shards.py",
        "own = _with_expired_snapshot(own)",
        "own = own.after_reset()",
        rules.REPORTED_TTL_IS_TRUE,
    ),
    Mutant(
        "a-write-outruns-the-expiry",
        "model/crdt/expiry.py",
        "    return last_expiring\n",
        "    return timestamp\n",
        rules.EXPIRY_IS_ON_TIME,
    ),
)


def run_counter(start: str | None, skews_ms: tuple[int, ...], history: str) -> Cluster:
    scenario = Scenario("counter", start, is_partitioned=True, skews_ms=skews_ms)
    return reduce(Cluster.after, history.split("; "), Cluster.start(scenario))
