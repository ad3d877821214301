"""On a narrow link, small writes overtake an import, which arrives about once."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.replica.writes.operations import Write
from tests.replica.gossip.clusters import NO_ANTI_ENTROPY, idle_cluster, linked
from tests.replica.manual_replica import kv, roots, run
from tests.suites import cases

IMPORT_BYTES = 900_000
"""Over seven seconds at 1 Mbit/s."""


def commit(node, sizes):
    node.apply_all([Write(kv(name), Value(bytes(size))) for name, size in sizes.items()])


def check_overtaking(nodes, links, size, *, rows_per_commit=500):
    writer, names = nodes[0], [f"bulk/{number}" for number in range(IMPORT_BYTES // size)]
    for start in range(0, len(names), rows_per_commit):
        is_last = start + rows_per_commit >= len(names)
        renewal = {"services/web": 300} if is_last else {}
        commit(writer, dict.fromkeys(names[start : start + rows_per_commit], size) | renewal)
        links.run(10)
    key = kv("services/web")
    for _ in range(4):
        links.run_until(lambda: all(node.store.get(key) == writer.store.get(key) for node in nodes), 1_500)
        commit(writer, {"services/web": 300})
    assert len(roots(nodes)) > 1
    links.run_until(lambda: len(roots(nodes)) == 1, 20_000)
    assert max(links.frame_bytes.values()) < 1.5 * IMPORT_BYTES


def test_write_that_shares_a_commit_with_an_import_overtakes_it():
    check_overtaking(*linked(2, mbit=1), 3_000)


@pytest.mark.slow
@pytest.mark.parametrize("size", [300, 3_000, 30_000, 300_000])
@cases(("node_count", "fanout"), [(2, 4), (5, 4), (5, 2)], ci=1)
def test_small_writes_overtake_imported_values_of_any_size(node_count, fanout, size):
    check_overtaking(*linked(node_count, mbit=1, tuning=Tuning(fanout=fanout)), size)


@pytest.mark.slow
def test_small_writes_overtake_an_import_of_single_writes():
    check_overtaking(*linked(2, mbit=1), 4_000, rows_per_commit=1)


@pytest.mark.slow
@cases("size", [300, 3_000, 30_000], ci=2)
def test_small_writes_overtake_an_import_to_the_only_distant_node(size):
    nodes, links = linked(5, mbit=1)
    links.fast_nodes = {node.address for node in nodes[:-1]}
    check_overtaking(nodes, links, size)


def test_import_beyond_the_limit_of_the_queue_is_left_to_anti_entropy():
    writer, peer = nodes = idle_cluster(2, rumors_hot_max=20)
    commit(writer, {f"bulk/{number}": 3_000 for number in range(40)})
    writer.replica.check_invariants()
    run(nodes, 500)
    assert len(roots(nodes)) == 1
    assert peer.replica.status().counters["entries_by_exchange"] > 20


def have_all_dots(nodes):
    return all(
        node.replica.group_commit.committed_clock.includes(nodes[0].replica.group_commit.committed_clock)
        for node in nodes
    )


@pytest.mark.slow
@pytest.mark.parametrize(("rows_per_commit", "within_ms"), [(500, 0), (8, 600)])
def test_dots_of_an_import_with_mixed_sizes_need_no_periodic_exchange(rows_per_commit, within_ms):
    """Sessions and ``copies`` wait for them, but a node clock drops dots that arrive far out of order."""
    nodes, links = linked(2, mbit=10, tuning=NO_ANTI_ENTROPY)
    for start in range(0, 2_000, rows_per_commit):
        commit(nodes[0], {f"bulk/{n}": (30, 600)[n % 2] for n in range(start, start + rows_per_commit)})
    links.run_until(lambda: len(roots(nodes)) == 1, 5_000)
    links.run(within_ms)
    assert have_all_dots(nodes)
