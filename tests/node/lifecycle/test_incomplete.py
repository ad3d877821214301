"""A node that knows of data that it has not copied stays incomplete, whatever else happens to it."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.node.interface.results import Unneeded
from kvgossip.node.lifecycle.bootstrap import CONNECT_MS_MAX, GIVEN_UP_MS, LOOK_MS
from kvgossip.node.watches.cursor import CATCH_UP_MS_MAX, UNKNOWN, Target
from tests.node.lifecycle.test_bootstrap import KEYS, SLOW, copies_half, filled, is_ready, run_until
from tests.node.manual_replica import Hand, kv, roots, run


def without_source() -> tuple[Hand, Hand]:
    old, new = filled(), Hand("n2", seeds=("n1",), start=3, tuning=SLOW)
    copies_half(old, new)
    run([new], 2 * GIVEN_UP_MS)
    assert is_ready(new)
    assert new.replica.is_incomplete
    return old, new


@pytest.mark.parametrize("is_refused", [True, False])
def test_empty_nodes_wait_for_a_pending_seed_until_it_fails_or_times_out(is_refused: bool) -> None:
    new = [Hand("n2", seeds=("n1", "n3"), start=2), Hand("n3", seeds=("n1", "n2"), start=3)]
    for hand in new:
        hand.replica.handle_pending_seeds([Address("n1:7701")], hand.now)
    run(new, CONNECT_MS_MAX - LOOK_MS)
    assert not any(map(is_ready, new))
    if is_refused:
        for hand in new:
            hand.replica.handle_pending_seeds([], hand.now)
    else:
        run(new, LOOK_MS)
    assert all(is_ready(hand) and not hand.replica.is_incomplete for hand in new)


@pytest.mark.long
@pytest.mark.parametrize("is_settled", [False, True], ids=["by seeds", "by join"])
def test_every_node_of_a_site_that_took_a_write_copies_and_the_old_site_does_not(is_settled: bool) -> None:
    """A settled site outranks the old one, which has a single node."""
    old, far = filled(), () if is_settled else ("n1",)
    new = [Hand("n2", seeds=("n3", *far), start=3), Hand("n3", seeds=("n2", *far), start=4)]
    run(new, 3_000)
    new[0].write(kv("heartbeat"), b"1")
    run(new, 2_000)
    if is_settled:
        new[0].replica.join(old.address, new[0].now)
    cluster_id = old.replica.cluster_id

    def is_done() -> bool:
        assert is_ready(old)
        assert not old.replica.is_incomplete
        joined = [hand for hand in new if hand.replica.cluster_id == cluster_id]
        complete = [hand for hand in joined if not hand.replica.is_incomplete]
        assert all(hand.store.tree.root.row_count >= KEYS for hand in complete)
        assert all(is_ready(hand) == (is_settled or hand in complete) for hand in joined)
        return complete == new and len(roots([old, *new])) == 1

    run_until(is_done, [old, *new], 30_000)


def test_a_restart_without_seeds_or_members_does_not_complete_a_copy() -> None:
    old, new = filled(), Hand("n2", seeds=("n1",), start=3)
    run_until(lambda: new.replica.is_incomplete, [old, new], 1_000)
    new.commit()
    again = new.crashed(start=4)
    run([again], 2 * GIVEN_UP_MS)
    assert again.replica.is_incomplete


def test_declaring_a_copy_complete_is_durable_and_completes_its_peers() -> None:
    _, new = without_source()
    other = Hand("n3", seeds=("n2",), start=4)
    run([new, other], 3_000)
    assert other.replica.is_incomplete
    ticket = new.replica.declare_complete(new.now)
    new.pump()
    assert ticket not in new.results
    new.commit()
    assert new.results[ticket] == Unneeded()
    again = new.crashed(start=5, seeds=("n1",))
    assert not again.replica.is_incomplete
    run_until(lambda: not other.replica.is_incomplete, [again, other], 20_000)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("has_token", [True, False])
def test_a_watch_is_reset_only_from_a_complete_copy(has_token: bool) -> None:
    old, new = without_source()
    target, wakes = Target((kv("k"),)), list[None]()
    seen = old.replica.seen_now(target, old.now) if has_token else None
    watch = new.replica.watch(target, lambda: wakes.append(None), seen=seen, anew=UNKNOWN, now=new.now)
    run([new], 2 * CATCH_UP_MS_MAX)
    assert watch.take(new.now) is None
    new.replica.check_invariants()
    new.replica.declare_complete(new.now)
    run([new], 1_000)
    assert wakes
    step = watch.take(new.now)
    assert step is not None
    assert step.anew
