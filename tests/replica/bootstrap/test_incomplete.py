"""A node that knows of data that it has not copied stays incomplete, whatever else happens to it."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.bootstrap.bootstrap_peers import DISCOVERY_MS, SOURCE_TIMEOUT_MS
from kvgossip.replica.bootstrap.phase_waits import CONNECT_MS_MAX
from kvgossip.replica.interface.results import NoChange
from kvgossip.replica.watches.cursor import CATCH_UP_MS_MAX
from kvgossip.replica.watches.resume import RESET_TOKEN_UNKNOWN
from kvgossip.replica.watches.target import WatchTarget
from tests.replica.bootstrap.scenarios import KEYS, SLOW, copy_partially, node_with_data
from tests.replica.manual_replica import ManualReplica, is_ready, kv, roots, run, run_until
from tests.suites import cases


def without_source() -> tuple[ManualReplica, ManualReplica]:
    old, new = node_with_data(), ManualReplica("n2", seeds=("n1",), start=3, tuning=SLOW)
    copy_partially(old, new)
    run([new], 2 * SOURCE_TIMEOUT_MS)
    assert is_ready(new)
    assert new.replica.bootstrap.is_incomplete
    return old, new


@pytest.mark.slow
@pytest.mark.parametrize("is_rejected", [True, False])
def test_empty_nodes_wait_for_a_pending_seed_until_it_fails_or_times_out(is_rejected: bool) -> None:
    new = [ManualReplica("n2", seeds=("n1", "n3"), start=2), ManualReplica("n3", seeds=("n1", "n2"), start=3)]
    for node in new:
        node.replica.handle_pending_seeds([Address("n1:7701")], node.now)
    run(new, CONNECT_MS_MAX - DISCOVERY_MS)
    assert not any(map(is_ready, new))
    if is_rejected:
        for node in new:
            node.replica.handle_pending_seeds([], node.now)
    else:
        run(new, DISCOVERY_MS)
    assert all(is_ready(node) and not node.replica.bootstrap.is_incomplete for node in new)


@pytest.mark.slow
@pytest.mark.parametrize("is_settled", [False, True], ids=["by seeds", "by join"])
def test_new_site_with_a_write_bootstraps_and_the_old_site_does_not(is_settled: bool) -> None:
    """A settled site outranks the old one, which has a single node."""
    old, remote_seeds = node_with_data(), () if is_settled else ("n1",)
    new = [
        ManualReplica("n2", seeds=("n3", *remote_seeds), start=3),
        ManualReplica("n3", seeds=("n2", *remote_seeds), start=4),
    ]
    run(new, 3_000)
    new[0].write(kv("heartbeat"), b"1")
    run(new, 2_000)
    if is_settled:
        new[0].replica.join(old.address, new[0].now)
    cluster_id = old.replica.peers.local_cluster.identity.id

    def is_done() -> bool:
        assert is_ready(old)
        assert not old.replica.bootstrap.is_incomplete
        joined = [node for node in new if node.replica.peers.local_cluster.identity.id == cluster_id]
        complete = [node for node in joined if not node.replica.bootstrap.is_incomplete]
        assert all(node.store.tree.root.row_count >= KEYS for node in complete)
        assert all(is_ready(node) == (is_settled or node in complete) for node in joined)
        return complete == new and len(roots([old, *new])) == 1

    run_until(is_done, [old, *new], 30_000)


def test_a_restart_without_seeds_or_members_does_not_complete_a_copy() -> None:
    old, new = node_with_data(), ManualReplica("n2", seeds=("n1",), start=3)
    run_until(lambda: new.replica.bootstrap.is_incomplete, [old, new], 1_000)
    new.commit()
    restarted = new.crash_and_restart(start=4)
    run([restarted], 2 * SOURCE_TIMEOUT_MS)
    assert restarted.replica.bootstrap.is_incomplete


@pytest.mark.slow
def test_node_has_a_bootstrap_source_only_while_it_can_copy_from_a_complete_peer() -> None:
    old, new = without_source()
    assert not new.replica.bootstrap.has_source
    run_until(lambda: new.replica.bootstrap.has_source, [old, new], 10_000)
    run_until(lambda: not new.replica.bootstrap.is_incomplete, [old, new], 20_000)
    assert not new.replica.bootstrap.has_source
    assert not old.replica.bootstrap.has_source


def test_declaring_a_copy_complete_is_durable_and_completes_its_peers() -> None:
    _, new = without_source()
    other = ManualReplica("n3", seeds=("n2",), start=4)
    run([new, other], 3_000)
    assert other.replica.bootstrap.is_incomplete
    ticket = new.replica.declare_complete(new.now)
    new.perform_effects()
    assert ticket not in new.results
    new.commit()
    assert new.results[ticket] == NoChange()
    restarted = new.crash_and_restart(start=5, seeds=("n1",))
    assert not restarted.replica.bootstrap.is_incomplete
    run_until(lambda: not other.replica.bootstrap.is_incomplete, [restarted, other], 20_000)


@cases("has_token", [True, False], quick=1)
def test_a_watch_is_reset_only_from_a_complete_copy(has_token: bool) -> None:
    old, new = without_source()
    target, wakes = WatchTarget((kv("k"),)), list[None]()
    token = old.replica.watches.current_token(target, old.now) if has_token else None
    watch = new.replica.watch(
        target, lambda: wakes.append(None), token=token, reset_reason=RESET_TOKEN_UNKNOWN, now=new.now
    )
    run([new], 2 * CATCH_UP_MS_MAX)
    assert watch.take(new.now) is None
    new.replica.check_invariants()
    new.replica.declare_complete(new.now)
    run([new], 1_000)
    assert wakes
    step = watch.take(new.now)
    assert step is not None
    assert step.reset_reason
