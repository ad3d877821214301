"""Why the TTL oracle has three exceptions (``tests/simulation/ttl/rules.py``), and the result of each.

Each exception has two histories that call for different results, but leave a node with identical rows. No
merge can tell them apart, so only storing more could remove the exception.

The last tests cover a write from a fast clock, which a later TTL or delete must remove.
"""

from functools import reduce

import pytest

from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, ReplicaId, make_collection_key, make_element_key, make_key
from kvgossip.replica.writes.operations import Increment, Touch, Write
from tests.sim.ttl_cases import run_counter
from tests.simulation.ttl.cluster import Cluster, Scenario
from tests.simulation.ttl.node import Node, Rows, merge, read, write
from tests.simulation.ttl.search import check

KEY = make_key(Kind.KV, b"n")
EXPIRES_MS = 1_000
DAY_MS = 86_400_000
FIRST_WRITES = {"counter": "INCR", "set": "SADD z", "map": "HINCRBY x"}


def healed_total(cluster: Cluster) -> int:
    """Return the sum of the visible writes. The requests of a history write 1, 2, 4 and so on."""
    check(cluster)
    return read(reduce(merge, cluster.rows_by_node()), cluster.now_ms).total


@pytest.mark.parametrize("last_value", [Value(b"7"), None], ids=["put", "delete"])
def test_plain_value_does_not_record_when_its_predecessor_was_written(last_value: Value | None) -> None:
    """Suppose that another node sets a TTL at 200. A PUT at 100 must not clear it, but one at 300 would."""

    def overwrite_put_from(put_ms: int) -> Node:
        node = write(Node(ReplicaId(1)), Write(KEY, Value(b"5")), put_ms)
        return write(node, Write(KEY, last_value), EXPIRES_MS + 1)

    assert overwrite_put_from(100) == overwrite_put_from(300)


@pytest.mark.parametrize(("overwrite", "total"), [("SET", 4), ("SET EX short", 4), ("DEL", 0)])
def test_overwritten_put_gives_the_result_of_a_single_server(overwrite: str, total: int) -> None:
    history = f"a: INCR EX short; b: SET; wait; b: {overwrite}"
    assert healed_total(run_counter(None, (0, 0), history)) == total
    assert healed_total(run_counter(None, (0, 0), history.replace("b:", "a:"))) == total


def test_increment_keeps_its_ttl_if_a_concurrent_put_was_deleted() -> None:
    cluster = run_counter(None, (0, 0), "a: INCR EX short; b: SET; b: DEL; a: INCR")
    assert healed_total(cluster) == 1 + 8
    assert healed_total(cluster.after("wait")) == 0


def test_shard_does_not_record_when_earlier_increments_were_made() -> None:
    """If the first increment came after another node's TTL ran out, it must stay. So it stays either way."""

    def increment_twice(first_ms: int) -> Node:
        node = write(Node(ReplicaId(1)), Increment(KEY, 1, NO_TTL), first_ms)
        return write(node, Increment(KEY, 1, NO_TTL), EXPIRES_MS + 2)

    assert increment_twice(EXPIRES_MS - 1) == increment_twice(EXPIRES_MS + 1)
    assert healed_total(run_counter(None, (0, 0), "a: INCR; b: SET EX short; wait; a: INCR")) == 1 + 4


def test_ttl_of_a_recreated_counter_extends_the_old_value_only_until_a_sweep() -> None:
    """Node b renews the value. Node a, whose clock is ahead, sees it expire and starts a new counter."""
    renewed = "wait; b: EXPIRE short"
    recreated = run_counter("SET EX short", (400, 0), f"{renewed}; a: INCR + EXPIRE long")
    assert healed_total(recreated.after("wait")) == 1 + 4
    assert healed_total(recreated.after("wait and sweep")) == 4

    # Node b cannot tell this from a history in which nobody needs the expired value again.
    assert recreated.members[1] == run_counter("SET EX short", (400, 0), renewed).members[1]


def run_after_first_write(data_type: str, history: str, *, ahead_ms: int) -> Cluster:
    scenario = Scenario(
        data_type, FIRST_WRITES[data_type], is_partitioned=True, skews_ms=(0, 0), start_ahead_ms=ahead_ms
    )
    return reduce(Cluster.after, history.split("; "), Cluster.start(scenario))


@pytest.mark.parametrize("data_type", FIRST_WRITES)
def test_ttl_removes_a_write_from_a_fast_clock_that_it_observed(data_type: str) -> None:
    history = "b: EXPIRE short; wait"
    assert healed_total(run_after_first_write(data_type, history, ahead_ms=0)) == 0
    assert healed_total(run_after_first_write(data_type, history, ahead_ms=DAY_MS)) == 0


@pytest.mark.parametrize("data_type", FIRST_WRITES)
@pytest.mark.parametrize("history", ["b: DEL", "b: EXPIRE short; wait; b: DEL"])
def test_delete_removes_a_write_from_a_fast_clock(data_type: str, history: str) -> None:
    assert healed_total(run_after_first_write(data_type, history, ahead_ms=DAY_MS)) == 0


def test_ttl_of_a_set_does_not_record_which_members_it_observed() -> None:
    """A member that is dated after the expiry must go if the TTL observed it, and otherwise stay."""
    key = make_collection_key(Kind.SET, b"s")
    member = Value(b"1")
    early = write(Node(ReplicaId(1)), Write(make_element_key(key, b"x"), member), 100)
    late = write(Node(ReplicaId(2)), Write(make_element_key(key, b"y"), member), DAY_MS).rows

    def set_ttl(node: Node) -> Rows:
        return write(node, Touch(key, EXPIRES_MS), 200).rows

    assert set_ttl(early._replace(rows=merge(early.rows, late))) == merge(set_ttl(early), late)
