"""With ``wait_for_seeds_ms``, an empty node does not serve while a seed that may hold data is silent."""

from collections.abc import Iterable

import pytest

from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS
from tests.replica.bootstrap.scenarios import KEYS, node_with_data
from tests.replica.manual_replica import ManualReplica, is_ready, kv, run, run_until

WAIT_MS = 45_000


def waiting_node(number: int, seeds: Iterable[str]) -> ManualReplica:
    return ManualReplica(f"n{number}", seeds=seeds, start=10 + number, wait_for_seeds_ms=WAIT_MS)


def seed_events(node: ManualReplica) -> list[str]:
    return [event.name for event in node.events if "seeds" in event.name]


@pytest.mark.slow
def test_an_empty_node_waits_out_stale_addresses_and_then_copies() -> None:
    n2 = waiting_node(2, ["stale"])
    run([n2], 30_000)
    assert not is_ready(n2)
    n1 = node_with_data()
    n2.replica.handle_seeds([n1.address], n2.now)
    run_until(lambda: is_ready(n2), [n1, n2], 5_000)
    assert n2.store.tree.root.row_count == KEYS
    assert seed_events(n2) == ["waiting-for-seeds"]


def test_node_serves_with_a_warning_after_the_timeout_and_skips_the_wait_once_it_has_data() -> None:
    n2 = waiting_node(2, ["stale"])
    run([n2], WAIT_MS - 1)
    assert not is_ready(n2)
    run([n2], 1)
    assert is_ready(n2)
    assert seed_events(n2) == ["waiting-for-seeds", "seeds-silent"]
    n2.replica.check_invariants()
    n2.write(kv("a"), b"1")
    restarted = ManualReplica(
        "n2", store=n2.store.reopen(), seeds=["stale"], start=2, wait_for_seeds_ms=WAIT_MS
    )
    run([restarted], DISCOVERY_MS)
    assert is_ready(restarted)


@pytest.mark.slow
def test_nodes_started_together_do_not_wait() -> None:
    nodes = [waiting_node(number, [f"n{n}" for n in range(1, 8)]) for number in range(1, 8)]
    run_until(lambda: all(map(is_ready, nodes)), nodes, 2 * DISCOVERY_MS)


def test_empty_nodes_that_reach_each_other_still_wait_for_a_silent_seed() -> None:
    """``n3`` is not configured to wait, and the seeds of ``n4`` lead only to itself."""
    n2, n3, n4 = waiting_node(2, ["n1", "n3", "n4"]), ManualReplica("n3", seeds=["n2"]), waiting_node(4, [])
    run([n2, n4], 10_000)
    assert not is_ready(n4)
    run([n2, n3], 10_000)
    assert not is_ready(n2)


def test_a_node_whose_seeds_lead_only_to_itself_waits_for_one_that_has_heard_from_all_its_seeds() -> None:
    n1 = waiting_node(1, [])
    run([n1], 10_000)
    assert not is_ready(n1)
    n2 = waiting_node(2, ["n1"])
    run_until(lambda: is_ready(n1) and is_ready(n2), [n1, n2], 3 * DISCOVERY_MS)
