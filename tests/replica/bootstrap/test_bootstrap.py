"""A restored node never serves deleted data, and an empty node never reports existing keys as absent."""

from itertools import permutations

import pytest

from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS, SOURCE_TIMEOUT_MS
from kvgossip.replica.bootstrap.phases import META_BOOTSTRAP
from kvgossip.replica.interface.effects import Send
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import codec, messages
from tests.replica.bootstrap.scenarios import KEYS, SLOW, copy_partially, node_with_data, restore_backup
from tests.replica.manual_replica import (
    SECRET,
    WALL_MS,
    ManualReplica,
    is_ready,
    kv,
    mv,
    new_nodes,
    roots,
    run,
    run_until,
    start_cluster,
    with_tuning,
)
from tests.suites import cases

OTHER_SEED = 4_711


def events(node: ManualReplica) -> list[str]:
    return [
        event.name for event in node.events if event.name in ("catching-up", "caught-up", "copy-incomplete")
    ]


@pytest.mark.parametrize("digest_seed", [SECRET.digest_seed, OTHER_SEED], ids=["same", "changed since"])
def test_restored_node_serves_after_syncing_deletes_and_peers_keep_their_digest_seed(
    digest_seed: int,
) -> None:
    """``digest_seed`` derives from the secret that the cluster had when it was created."""
    n1 = ManualReplica("n1", store=MemoryStore(digest_seed))
    n2 = ManualReplica("n2", store=MemoryStore(digest_seed), seeds=("n1",), start=2)
    run([n1, n2], 3_000)
    n1.write(kv("a"), b"1")
    n1.write(mv("a"), b"1")
    run([n1, n2], 1_000)
    backup = n1.store.copy()
    n1.write(kv("a"), None)
    n1.write(mv("a"), None)
    run([n1, n2], 1_000)
    n3 = ManualReplica("n3", store=restore_backup(backup), start=3)
    assert n3.replica.bootstrap.is_unready
    assert n3.bodies(kv("a")) == n3.bodies(mv("a")) == [b"1"]
    for _ in range(20_000):
        run([n1, n2, n3], 1)
        if not n3.replica.bootstrap.is_unready:
            break
    assert events(n3) == ["catching-up", "caught-up"]
    assert n3.bodies(kv("a")) == n3.bodies(mv("a")) == []
    run([n1, n2, n3], 12_000)
    assert {node.store.digest_seed for node in (n1, n2, n3)} == {digest_seed}
    assert len(roots([n1, n2, n3])) == 1
    assert not n3.crash_and_restart(start=4).replica.bootstrap.is_unready


@pytest.mark.slow
def test_restored_node_keeps_waiting_while_all_other_members_are_down() -> None:
    n1, _n2 = start_cluster(2)
    alone = ManualReplica("n3", store=restore_backup(n1.store), start=3)
    run([alone], 2_000)
    assert alone.replica.bootstrap.is_unready
    restarted = alone.crash_and_restart(start=4)
    assert restarted.replica.bootstrap.is_unready, "a restart changes nothing"
    run([restarted], 30_000)
    assert restarted.replica.bootstrap.is_unready
    assert restarted.replica.bootstrap.may_skip_wait


def test_restored_node_keeps_waiting_while_peers_reject_it() -> None:
    """It has a different secret, so no frame gets through. The peers may know of later deletes."""
    n1, _n2 = start_cluster(2)
    alone = ManualReplica("n3", store=restore_backup(n1.store), start=3)
    for _ in range(20):
        alone.replica.bootstrap.handle_rejected(alone.now.monotonic_ms)
        run([alone], 5_000)
        assert alone.replica.bootstrap.is_unready
    run([alone], 30_000)
    assert alone.replica.bootstrap.is_unready, "the peers may merely be unreachable now"


def test_backup_without_members_waits_for_its_seeds() -> None:
    n1, n2 = start_cluster(2)
    store = restore_backup(n1.store, lists_members=False)
    assert not ManualReplica("n3", store=store.copy(), start=3).replica.bootstrap.is_unready, (
        "it has no peers"
    )
    n3 = ManualReplica("n3", store=store, seeds=("n1",), start=3)
    run([n3], 30_000)
    assert n3.replica.bootstrap.is_unready
    run([n1, n2, n3], 20_000)
    assert not n3.replica.bootstrap.is_unready


def is_complete(node: ManualReplica) -> bool:
    return node.replica.why_incomplete is None


@pytest.mark.slow
@pytest.mark.parametrize("has_seeds", [True, False], ids=["it has seeds", "it is a seed itself"])
def test_empty_node_serves_only_after_copying_all_data(has_seeds: bool) -> None:
    n1 = node_with_data()
    n2 = ManualReplica("n2", seeds=("n1",) if has_seeds else (), start=3)
    assert is_ready(n2) is not has_seeds
    if not has_seeds:
        n1.replica.handle_seeds([n2.address], n1.now)
    run_until(lambda: n2.store.tree.root.row_count > 0, [n1, n2], 5_000)
    assert not is_ready(n2)
    assert not is_complete(n2)
    run_until(lambda: is_ready(n2), [n1, n2], 5_000)
    assert n2.store.tree.root.row_count == KEYS
    assert is_complete(n2)
    assert events(n2) == ["catching-up", "caught-up"]
    run([n1, n2], 100)
    assert [member.member.health_problems for member in n1.replica.members(n1.now)] == [(), ()]
    assert is_ready(n2.crash_and_restart(start=4, seeds=("n1",)))


def test_empty_nodes_started_together_are_ready_and_complete_at_once() -> None:
    names = [f"n{i}" for i in range(5)]
    nodes = [
        ManualReplica(name, seeds=[n for n in names if n != name], start=i) for i, name in enumerate(names, 1)
    ]
    assert run_until(lambda: all(map(is_ready, nodes)), nodes, 1_500) > 0
    assert all(map(is_complete, nodes))
    run_until(lambda: all(node.store.get_meta(META_BOOTSTRAP) is None for node in nodes), nodes, 3_000)
    assert not any(map(events, nodes)), "nothing is logged"


@cases("round_", range(4), quick=1, ci=2)
def test_write_during_cluster_formation_keeps_all_nodes_ready(round_: int) -> None:
    """The write reaches nodes before they exchange Hellos, so each sees the other as having data."""
    names = [f"n{i}" for i in range(1, 6)]
    nodes = [
        ManualReplica(name, seeds=names if i else (), start=1 + i + 100 * round_)
        for i, name in enumerate(names)
    ]
    run_until(lambda: is_ready(nodes[2]), nodes, 1_500)
    nodes[2].write(kv("a"), b"1")
    run(nodes, 1_500)
    for _ in range(1_000):
        run(nodes, 1)
        assert all(map(is_ready, nodes))
    run_until(lambda: all(map(is_complete, nodes)), nodes, 3_000)


@pytest.mark.slow
def test_node_with_silent_seeds_serves_alone_but_is_not_complete() -> None:
    n2 = ManualReplica("n2", seeds=("n1",), start=2)
    run_until(lambda: is_ready(n2), [n2], 1_500)
    n2.write(kv("own"), b"1")
    assert not is_complete(n2)
    restarted = n2.crash_and_restart(start=3, seeds=("n1",))
    assert not is_ready(restarted), "a restart asks again"
    run_until(lambda: is_ready(restarted), [restarted], 1_500)
    assert not is_complete(restarted)
    n1 = node_with_data()
    run_until(lambda: not is_ready(restarted), [n1, restarted], 10_000)
    run_until(lambda: is_ready(restarted), [n1, restarted], 5_000)
    assert restarted.store.tree.root.row_count == KEYS + 1


@pytest.mark.slow
def test_first_node_stays_ready_when_others_join() -> None:
    n1 = ManualReplica("n1", seeds=("n2", "n3"))
    run([n1], 1_500)
    n1.write(kv("own"), b"1")
    n2 = ManualReplica("n2", seeds=("n1", "n3"), start=2)
    n3 = ManualReplica("n3", seeds=("n1", "n2"), start=3)
    for _ in range(3_000):
        run([n1, n2, n3], 1)
        assert is_ready(n1)
        assert not is_ready(n2) or n2.bodies(kv("own")) == [b"1"]
    assert all(map(is_complete, (n1, n2, n3)))


def test_nodes_that_wrote_before_meeting_merge_and_the_older_stays_ready() -> None:
    n1 = ManualReplica("n1", seeds=("n2",))
    n2 = ManualReplica("n2", seeds=("n1",), start=2, wall_ms=WALL_MS + 5)
    for node in (n1, n2):
        run([node], 1_500)
        node.write(kv(node.address), b"1")
    for _ in range(15_000):
        run([n1, n2], 1)
        assert is_ready(n1)
        if is_complete(n1) and is_complete(n2) and len(roots([n1, n2])) == 1:
            break
    assert is_ready(n2)
    assert len(roots([n1, n2])) == 1


@pytest.mark.slow
def test_restart_during_bootstrap_stays_unready() -> None:
    n1, n2 = node_with_data(), ManualReplica("n2", seeds=("n1",), start=3, tuning=SLOW)
    copy_partially(n1, n2)
    restarted = n2.crash_and_restart(start=4)
    assert not is_ready(restarted)
    run([restarted], 10_000)
    assert not is_ready(restarted), "the other one may only be restarting, too"
    run_until(lambda: is_ready(restarted), [n1, restarted], 20_000)
    assert restarted.store.tree.root.row_count == KEYS


@pytest.mark.slow
def test_restarted_node_does_not_mistake_a_partial_copy_for_a_source() -> None:
    """The member table on disk does not record that the peer is bootstrapping too."""
    n1 = node_with_data()
    n2 = ManualReplica("n2", seeds=("n1", "n3"), start=3, tuning=SLOW)
    n3 = ManualReplica("n3", seeds=("n1", "n2"), start=4, tuning=SLOW)
    run_until(lambda: min(h.store.tree.root.row_count for h in (n2, n3)) > 0, [n1, n2, n3], 5_000)
    n3.replica.set_tags((("rack", "7"),), n3.now)  # so that its record is persisted
    run([n2, n3], 100)
    restarted = n2.crash_and_restart(start=5)
    for _ in range(10_000):
        run([restarted, n3], 1)
        assert not is_ready(restarted)
        assert not is_ready(n3)


@pytest.mark.slow
def test_node_without_a_source_serves_partial_data_and_reports_it() -> None:
    n1, n2 = node_with_data(), ManualReplica("n2", seeds=("n1",), start=3, tuning=SLOW)
    copy_partially(n1, n2)
    waited_ms = run_until(lambda: is_ready(n2), [n2], 2 * SOURCE_TIMEOUT_MS)
    assert waited_ms >= SOURCE_TIMEOUT_MS - 1_000
    assert not is_complete(n2)
    assert n2.replica.health_problems == (DATA_INCOMPLETE,)
    assert events(n2) == ["catching-up", "copy-incomplete"]
    run_until(lambda: not is_ready(n2), [n1, n2], 10_000)
    run_until(lambda: is_complete(n2), [n1, n2], 20_000)
    assert is_ready(n2)
    assert n2.store.tree.root.row_count == KEYS


@pytest.mark.slow
def test_two_partial_copies_do_not_complete_each_other() -> None:
    """Two new nodes copy from a source that stops. Afterward they are in sync with each other."""
    n1 = node_with_data()
    n2 = ManualReplica("n2", seeds=("n1", "n3"), start=3, tuning=SLOW)
    n3 = ManualReplica("n3", seeds=("n1", "n2"), start=4, tuning=SLOW)
    run_until(lambda: min(h.store.tree.root.row_count for h in (n2, n3)) > 0, [n1, n2, n3], 5_000)
    assert not is_complete(n2)
    assert not is_complete(n3)
    run([n2, n3], 2 * SOURCE_TIMEOUT_MS)
    assert is_ready(n2)
    assert len(roots([n2, n3])) == 1
    assert not is_complete(n2)
    assert not is_complete(n3)
    gone = n1.replica.members(n1.now)[0].member.replica
    assert n2.replica.forget(gone, n2.now)
    run_until(lambda: is_complete(n2) and is_complete(n3), [n2, n3], 30_000)


@pytest.mark.slow
def test_empty_node_does_not_mistake_a_partial_copy_for_a_source() -> None:
    """The new node's only seed is itself bootstrapping."""
    n1, n2 = node_with_data(), ManualReplica("n2", seeds=("n1",), start=3, tuning=SLOW)
    copy_partially(n1, n2)
    n3 = ManualReplica("n3", seeds=("n2",), start=4)
    for _ in range(20_000):
        run([n1, n2, n3], 1)
        assert not is_ready(n3) or n3.store.tree.root.row_count == KEYS
        if is_complete(n3) and is_complete(n2):
            break
    assert is_complete(n3)


@pytest.mark.slow
def test_new_nodes_stay_incomplete_while_the_source_is_slow() -> None:
    """They have its Hello, and nothing else for seconds."""
    n1 = node_with_data()
    n2, n3 = (
        ManualReplica(name, seeds=("n1", "n2", "n3"), start=3 + i) for i, name in enumerate(("n2", "n3"))
    )

    def is_delayed(send: Send) -> bool:
        return send in from_source and not isinstance(codec.decode(send.data), messages.Hello)

    from_source: list[Send] = []
    for _ in range(4_000):
        from_source = n1.sends
        run([n1, n2, n3], 1, drops=is_delayed)
        assert not is_complete(n2)
        assert not is_complete(n3)
    run_until(lambda: is_complete(n2) and is_complete(n3), [n1, n2, n3], 20_000)
    assert roots([n2, n3]) == roots([n1])


@pytest.mark.slow
def test_peer_without_a_member_record_is_not_a_source() -> None:
    """A new node opens an exchange with another one that does not have its member record yet."""
    n1 = node_with_data()
    n2 = ManualReplica("n2", seeds=("n1", "n3"), start=3)
    n3 = ManualReplica("n3", seeds=("n1", "n2"), start=4)

    def is_delayed(send: Send) -> bool:
        message = codec.decode(send.data)
        if send.to == n2.address:
            return not isinstance(message, messages.Hello | messages.ExchangeOpen)
        return not isinstance(
            message,
            messages.Hello
            | messages.MemberSyn
            | messages.MemberAck
            | messages.MemberNews
            | messages.ExchangeOpen,
        )

    for _ in range(2_000):
        run([n1, n2, n3], 1, drops=is_delayed)
        assert not is_ready(n2)
    run_until(lambda: is_complete(n2) and is_complete(n3), [n1, n2, n3], 20_000)
    assert roots([n2, n3]) == roots([n1])


@pytest.mark.slow
def test_new_node_waits_for_the_write_that_a_hello_announced() -> None:
    """Another member is empty after tombstone GC, and has not received that write yet."""
    n1, n2 = ManualReplica("n1", seeds=("n2",)), ManualReplica("n2", seeds=("n1",), start=2)
    run([n1, n2], 5_000)
    n1.write(kv("a"), b"0")
    n1.write(kv("a"), None)
    run([n1, n2], 300_000)
    assert n2.store.tree.root.row_count == 0
    n1.write(kv("a"), b"1")
    n1.sends.clear()
    n3 = ManualReplica("n3", seeds=("n1",), start=3)

    def is_delayed(send: Send) -> bool:
        control_messages = (
            messages.Hello,
            messages.Ping,
            messages.Ack,
            messages.MemberSyn,
            messages.MemberAck,
            messages.MemberAck2,
        )
        return send in from_source and not isinstance(codec.decode(send.data), control_messages)

    for _ in range(2_500):
        from_source = n1.sends
        run([n1, n2, n3], 1, drops=is_delayed)
        assert not is_ready(n3)
    run_until(lambda: is_ready(n3), [n1, n2, n3], 20_000)
    assert n3.bodies(kv("a")) == [b"1"]


@pytest.mark.slow
def test_members_with_replaced_disks_are_not_sources() -> None:
    """All five nodes restart, three with an empty disk. Their old member records still exist."""
    names = [f"n{i}" for i in range(1, 6)]
    nodes = [ManualReplica(name, seeds=names, start=i) for i, name in enumerate(names)]
    run(nodes, 2_500)
    nodes[0].write(kv("a"), b"1")
    run(nodes, 3_000)
    for i, node in enumerate(nodes):
        if i in (0, 1, 3):
            nodes[i] = ManualReplica(names[i], seeds=names, start=10 + i)
        else:
            nodes[i] = node.crash_and_restart(start=10 + i, seeds=names)
    for _ in range(3_000):
        run(nodes, 1)
        assert all(node.bodies(kv("a")) == [b"1"] for node in nodes if is_ready(node))
    assert all(map(is_complete, nodes))


def test_empty_node_without_seeds_is_ready_at_once() -> None:
    assert is_ready(ManualReplica("n1"))
    assert is_complete(ManualReplica("n1"))


def test_complete_node_is_ready_at_once_after_a_restart() -> None:
    n1, n2 = node_with_data(), ManualReplica("n2", seeds=("n1",), start=3)
    run_until(lambda: is_complete(n2), [n1, n2], 5_000)
    n2.commit()
    assert is_ready(n1.crash_and_restart(start=5, seeds=("n2",)))
    assert is_ready(n2.crash_and_restart(start=6, seeds=("n1",)))


@pytest.mark.parametrize("second_stops", [False, True])
def test_founding_nodes_do_not_bootstrap_from_a_newcomer(second_stops: bool) -> None:
    """The newcomer announces that its cluster has data, but that data came from the founding nodes."""
    n1, n2 = start_cluster(2, 100)
    n1.write(kv("a"), b"1")
    run([n1, n2], 100)
    n3 = ManualReplica("n3", seeds=("n1",), start=3)
    first = [n1] if second_stops else [n1, n2]
    for _ in range(2_000):
        run([*first, n3], 1)
        assert all(map(is_ready, first))
    assert is_ready(n3)
    assert n3.bodies(kv("a")) == [b"1"]


@pytest.mark.slow
@pytest.mark.parametrize("n3_seeds", [("n1", "n2"), ("n2",)], ids=["both", "a chain"])
def test_empty_nodes_wait_if_the_source_stalls_after_its_first_hello(
    n3_seeds: tuple[str, ...],
) -> None:
    n1 = node_with_data()
    n2, n3 = ManualReplica("n2", seeds=("n1", "n3"), start=3), ManualReplica("n3", seeds=n3_seeds, start=4)
    run_until(lambda: "catching-up" in events(n2), [n1, n2], 1_000)
    for _ in range(100):
        run([n2, n3], 100)
        assert not is_ready(n2)
        assert not is_ready(n3)
    run_until(lambda: is_ready(n2) and is_ready(n3), [n1, n2, n3], 20_000)
    assert roots([n2, n3]) == roots([n1])


def test_a_new_cluster_whose_rows_were_all_garbage_collected_serves_after_a_restart() -> None:
    """The two nodes with seeds were stopped before they had persisted that they are complete."""
    tuning = with_tuning(frontier_interval_ms=1_000)
    nodes = new_nodes(3, tuning=tuning)
    run(nodes, 3_000)
    nodes[0].write(kv("a"), b"1")
    nodes[0].write(kv("a"), None)
    run(nodes, 100)
    for _ in range(600):
        run(nodes, 1_000)
        if not any(node.store.tree.root.row_count for node in nodes):
            break
    assert not any(node.store.tree.root.row_count for node in nodes)
    for node in nodes[1:]:
        node.store._meta[META_BOOTSTRAP] = b"\x00"
    restarted = [
        node.crash_and_restart(start=10 + i, seeds=("n1",) if i else ()) for i, node in enumerate(nodes)
    ]
    for node, other in permutations(restarted, 2):
        node.replica.handle_connected(other.address, node.now)
        node.perform_effects()
    run_until(lambda: all(map(is_ready, restarted)) and all(map(is_complete, restarted)), restarted, 3_000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("n3_seeds", "wait_ms"),
    [(("n1", "n2"), 2 * SOURCE_TIMEOUT_MS), (("n2",), SOURCE_TIMEOUT_MS - 5_000)],
    ids=["both", "a chain"],
)
def test_a_restart_does_not_complete_a_copy_whose_source_never_became_a_member(
    n3_seeds: tuple[str, ...], wait_ms: int
) -> None:
    """The member table on disk does not list the peer that announced the data."""
    n1 = node_with_data()
    n2, n3 = ManualReplica("n2", seeds=("n1", "n3"), start=3), ManualReplica("n3", seeds=n3_seeds, start=4)
    run_until(lambda: "catching-up" in events(n2), [n1, n2], 1_000)
    run([n2, n3], 2_000)
    restarted = n3.crash_and_restart(start=5, seeds=n3_seeds)
    run([n2, restarted], wait_ms)
    assert not is_complete(n2)
    assert not is_complete(restarted)
    run_until(lambda: is_complete(n2) and is_complete(restarted), [n1, n2, restarted], 60_000)
    assert roots([n2, restarted]) == roots([n1])


@pytest.mark.slow
def test_restarted_nodes_complete_each_other_once_their_source_is_removed() -> None:
    n1 = node_with_data()
    n2 = ManualReplica("n2", seeds=("n1", "n3"), start=3, tuning=SLOW)
    n3 = ManualReplica("n3", seeds=("n1", "n2"), start=4, tuning=SLOW)
    run_until(lambda: min(h.store.tree.root.row_count for h in (n2, n3)) > 0, [n1, n2, n3], 5_000)
    run([n2, n3], 1_000)
    restarted = [
        n2.crash_and_restart(start=5, seeds=("n1", "n3")),
        n3.crash_and_restart(start=6, seeds=("n1", "n2")),
    ]
    run(restarted, 2 * SOURCE_TIMEOUT_MS)
    assert not any(map(is_complete, restarted))
    assert restarted[0].replica.forget(n1.replica.members(n1.now)[0].member.replica, restarted[0].now)
    run_until(lambda: all(map(is_complete, restarted)), restarted, 30_000)


@pytest.mark.slow
def test_empty_cluster_bootstraps_after_joining_one_with_data() -> None:
    """Two new nodes start in a partition. A third has only learned that the cluster has data."""
    n1 = node_with_data()
    n2 = ManualReplica("n2", seeds=("n1", "n3"), start=3)
    n3 = ManualReplica("n3", seeds=("n1", "n2"), start=4)
    run([n2, n3], 3_000)
    assert is_complete(n2)
    assert is_complete(n3)
    n4 = ManualReplica("n4", seeds=("n1", "n2", "n3"), start=5)
    run_until(lambda: "catching-up" in events(n4), [n1, n4], 1_000)
    new = [n2, n3, n4]
    run(new, 15_000)
    assert not any(map(is_ready, new))
    run_until(lambda: all(map(is_complete, new)), [n1, *new], 60_000)
    assert roots(new) == roots([n1])


@pytest.mark.slow
@cases("holder", range(3), ci=2)
def test_without_a_source_nodes_complete_only_after_syncing_with_all(holder: int) -> None:
    """The only source is lost and forgotten. Two nodes have none of its data, and the third has some."""
    n1 = node_with_data()
    names = ("n2", "n3", "n4")
    new = [
        ManualReplica(name, seeds=("n1", *names), start=3 + i, tuning=SLOW) for i, name in enumerate(names)
    ]
    partial_copy = new[holder]
    others = [node for node in new if node is not partial_copy]

    def is_data_for_others(send: Send) -> bool:
        is_data = bool(getattr(codec.decode(send.data), "entries", ()))
        return is_data and send.to in [node.address for node in others]

    run_until(
        lambda: partial_copy.store.tree.root.row_count > 0, [n1, *new], 10_000, drops=is_data_for_others
    )
    run(new, 2 * SOURCE_TIMEOUT_MS, drops=is_data_for_others)
    assert [node.store.tree.root.row_count for node in others] == [0, 0]
    assert partial_copy.replica.forget(n1.replica.members(n1.now)[0].member.replica, partial_copy.now)
    run(new, 30_000, drops=is_data_for_others)
    assert not any(map(is_complete, others))
    run_until(lambda: all(map(is_complete, new)), new, 30_000)
    assert len(roots(new)) == 1


def test_node_sets_a_timer_for_the_end_of_its_wait_for_member_records() -> None:
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=("n1",), start=2)
    n1.write(kv("a"), b"1")
    run([n1, n2], 3_000)
    n3 = ManualReplica("n3", store=restore_backup(n1.store.copy()), start=3)
    assert n3.replica.bootstrap.next_deadline_ms() == n3.now.monotonic_ms + DISCOVERY_MS
