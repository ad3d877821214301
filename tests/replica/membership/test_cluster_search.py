"""A node that is rightly alone serves majorities and collects its garbage. Any other lone node waits."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.membership.seed_discovery import META_DISCOVERY, DiscoveryRecord
from kvgossip.store.interface import CommitBatch
from tests.replica.bootstrap.scenarios import restore_backup
from tests.replica.manual_replica import ManualReplica, kv, run, table_of, with_tuning
from tests.replica.membership.clusters import copies, depart
from tests.replica.quorums.requests import MAJORITY

TUNING = with_tuning(forget_after_ms=3_000, frontier_interval_ms=2_000)
N1, N9 = Address("n1:1"), Address("n9:1")


def acts_alone(node: ManualReplica) -> bool:
    """Return whether the node collects a tombstone, confirms a majority and is current: all or none."""
    assert not table_of(node).peers
    node.write(kv("gone"), b"1")
    node.write(kv("gone"), None)
    run([node], 10_000)
    has_collected = node.replica.gc_coordinator.status().tombstone_count == 0
    is_current = node.replica.staleness_ms(node.now) == 0
    assert has_collected == is_current == copies([node], MAJORITY)[0]
    return has_collected


def pair(*, by_join: bool = False, has_data: bool = True) -> tuple[ManualReplica, ManualReplica]:
    n1 = ManualReplica("n1", tuning=TUNING)
    n2 = ManualReplica("n2", seeds=() if by_join else ("n1",), start=2, tuning=TUNING)
    if by_join:
        join(n2, N1)
    run([n1, n2], 1_000)
    if has_data:
        n1.write(kv("a"), b"1")
    run([n1, n2], 6_000)
    assert table_of(n2).has_live
    return n1, n2


def survivor(**options: bool) -> ManualReplica:
    n1, n2 = pair(**options)
    depart(n1, [n2], will_return=False)
    run([n2], 70_000)
    return n2


def join(node: ManualReplica, target: Address) -> None:
    node.replica.join(target, node.now)
    node.perform_effects()


def fail_to_reach(node: ManualReplica, *addresses: Address) -> None:
    for address in addresses:
        node.replica.handle_send_failed(address, node.now)
    node.perform_effects()


def test_the_last_member_does_not_wait_for_its_seed_even_after_a_restart() -> None:
    node = survivor()
    assert acts_alone(node)
    assert acts_alone(node.crash_and_restart(start=3, seeds=["n1"]))


@pytest.mark.slow
@pytest.mark.parametrize("has_data", [False, True])
def test_the_last_member_does_not_wait_for_the_node_that_it_once_joined(has_data: bool) -> None:
    assert acts_alone(survivor(by_join=True, has_data=has_data))


def test_a_failed_join_does_not_disturb_a_node_with_data() -> None:
    node = ManualReplica(tuning=TUNING)
    node.write(kv("a"), b"1")
    join(node, N9)
    assert acts_alone(node)


def test_a_node_that_was_told_to_join_while_empty_waits_although_it_takes_writes() -> None:
    node = ManualReplica(tuning=TUNING)
    join(node, N9)
    assert not acts_alone(node)
    assert node.replica.awaited_contacts() == ((), (N9,))
    assert acts_alone(node.crash_and_restart(start=2))


def test_a_node_that_has_never_met_its_seed_waits_through_failures_writes_and_restarts() -> None:
    node = ManualReplica("n2", seeds=["n1"], tuning=TUNING)
    assert node.replica.awaited_contacts() == ((N1,), ())
    fail_to_reach(node, N1)
    run([node], 10_000)
    assert not acts_alone(node)
    node = node.crash_and_restart(start=2, seeds=["n1"])
    assert not acts_alone(node)
    assert acts_alone(node.crash_and_restart(start=3))


def test_a_restored_node_waits_until_an_operator_declares_the_others_lost() -> None:
    n1, _ = pair()
    store = restore_backup(n1.store, lists_members=False)
    store._meta[META_DISCOVERY] = DiscoveryRecord.RESTORED.value
    node = ManualReplica("n3", store=store, seeds=["n1"], start=3, tuning=TUNING, wall_ms=n1.now.wall_ms)
    run([node], 70_000)
    assert node.replica.awaited_contacts().seeds == (N1,)
    node.replica.declare_complete(node.now)
    run([node], 100)
    assert acts_alone(node)


def test_a_node_whose_only_member_record_is_corrupt_waits() -> None:
    _, n2 = pair()
    [(name, _)] = n2.store.scan_meta("member/")
    batch = CommitBatch(meta={name: b"garbage"})
    n2.store.prepare(batch)
    n2.store.write(batch)
    assert not acts_alone(n2.crash_and_restart(start=3, seeds=["n1"]))


def test_local_discovery_ports_are_awaited_until_each_has_been_tried() -> None:
    node = ManualReplica("n2", seeds=["n1", "n9"], tuning=TUNING, scans_local_ports=True)
    fail_to_reach(node, N1)
    run([node], 10_000)
    assert not acts_alone(node)
    assert node.replica.awaited_contacts().seeds == (N9,)
    fail_to_reach(node, N9)
    assert acts_alone(node)


def test_a_worker_that_starts_later_joins_one_that_has_collected_alone() -> None:
    first = ManualReplica("n2", seeds=["n1"], tuning=TUNING, scans_local_ports=True)
    fail_to_reach(first, N1)
    run([first], 10_000)
    assert acts_alone(first)
    second = ManualReplica(
        "n1", seeds=["n2"], start=2, tuning=TUNING, scans_local_ports=True, wall_ms=first.now.wall_ms
    )
    run([first, second], 6_000)
    assert second.bodies(kv("k")) == [b"1"]
    assert copies([first, second], MAJORITY) == (True, 2, 2)
