"""Unit tests of rumor mongering: exactly which pushes follow from given inputs and times."""

from random import Random

import pytest

from kvgossip.config import CHUNK_BYTES, RumorTargets
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.pushes import PUSHES_MAX, TIMEOUTS_MAX
from kvgossip.replica.gossip.rumor_sender import BULKY_PUSHES_MAX
from kvgossip.wire.messages import RumorPush
from tests.replica.gossip.driver import (
    WAS_KNOWN,
    WAS_NEW,
    A,
    B,
    C,
    D,
    E,
    GossipDriver,
    keys_of,
    with_rumor,
    with_tuning,
)
from tests.replica.manual_replica import kv
from tests.suites import cases

# -- timing


def test_new_updates_are_sent_together_after_the_coalescing_window() -> None:
    driver = GossipDriver(A, tuning=with_tuning(rumor_coalesce_ms=2))
    driver.make_hot("x", now_ms=10)
    driver.make_hot("y", now_ms=11)
    due_ms = 10 + driver.tuning.rumor_coalesce_ms
    assert driver.monger.next_deadline_ms() == due_ms
    assert driver.timer(due_ms - 1) == []
    [(to, push)] = driver.timer(due_ms + 1)
    assert (to, keys_of(push)) == (A, [kv("x"), kv("y")])


def test_round_includes_updates_that_arrived_after_the_first() -> None:
    """Otherwise each write of a steady stream would get its own message, however long the window."""
    driver = GossipDriver(A, tuning=with_tuning(rumor_coalesce_ms=200))
    driver.make_hot("x", now_ms=0)
    driver.make_hot("y", now_ms=150)
    [(_, push)] = driver.timer(200)
    assert keys_of(push) == [kv("x"), kv("y")]
    driver.ack(A, push.sequence, WAS_NEW * 2, 300)
    assert driver.timer(350) == []


def test_a_timer_that_comes_early_late_or_twice_is_harmless() -> None:
    driver = with_rumor(A, rumor_coalesce_ms=2)
    assert driver.timer(0) == []
    assert len(driver.timer(500)) == 1
    assert driver.timer(500) == []


def test_no_deadline_without_hot_rumors() -> None:
    assert GossipDriver(A).monger.next_deadline_ms() is None


@pytest.mark.parametrize(
    ("changes", "count"), [({"fanout": 2}, 2), ({"fanout": 1, "rumor_targets": RumorTargets.MAIL}, 5)]
)
def test_a_round_goes_to_fanout_peers_but_direct_mail_to_everybody(changes: dict, count: int) -> None:
    targets = [to for to, _ in with_rumor(A, B, C, D, E, **changes).timer(5)]
    assert len(targets) == len(set(targets)) == count


def test_first_round_of_a_local_write_uses_own_fanout() -> None:
    driver = GossipDriver(A, B, C, D, E, tuning=with_tuning(fanout=1, own_fanout=3))
    driver.make_hot("own")
    first = [to for to, _ in driver.timer(5)]
    assert len(first) == len(set(first)) == 3
    second_round = [to for to, _ in driver.timer(5 + driver.tuning.rumor_interval_ms)]
    assert len(second_round) == 1
    assert not set(second_round) & set(first)
    driver.make_hot("heard", source=A, now_ms=1_000)
    assert len(driver.timer(1_005)) == 1


def test_receiver_waits_a_round_if_the_origin_reaches_all_peers() -> None:
    for own_fanout, is_later in ((5, True), (4, False)):
        driver = GossipDriver(A, B, C, D, E, tuning=with_tuning(own_fanout=own_fanout))
        driver.make_hot("heard", source=A)
        assert bool(driver.timer(5)) is not is_later
        assert len(driver.timer(driver.tuning.rumor_interval_ms)) == 4 * is_later


def test_acknowledged_rumor_goes_to_other_peers_after_the_interval() -> None:
    driver = with_rumor(A, B, fanout=1)
    [(first, push)] = driver.timer(5)
    driver.ack(first, push.sequence, WAS_NEW, 20)
    retry_at_ms = 5 + driver.tuning.rumor_interval_ms
    assert driver.monger.next_deadline_ms() == retry_at_ms
    assert driver.timer(retry_at_ms - 1) == []
    [(second, _)] = driver.timer(retry_at_ms)
    assert {first, second} == {A, B}


def test_unresponsive_peer_does_not_delay_the_others() -> None:
    driver = with_rumor(A, B, fanout=1)
    [(first, _)] = driver.timer(5)
    [(second, _)] = driver.timer(5 + driver.tuning.rumor_interval_ms)
    assert {first, second} == {A, B}


# -- target selection


def test_a_rumor_is_not_offered_to_a_peer_that_showed_that_it_holds_it() -> None:
    driver = GossipDriver(A, B)
    driver.make_hot("x", "y")
    driver.monger.record_known_by(kv("x"), 1, A)
    driver.monger.record_known_by(kv("y"), 2, A)  # another version says nothing of this one
    sent = {to: keys_of(push) for to, push in driver.timer(5)}
    assert sent == {A: [kv("y")], B: [kv("x"), kv("y")]}


def test_rumor_is_not_sent_to_a_peer_that_acknowledged_it() -> None:
    driver = with_rumor(A)
    [(_, push)] = driver.timer(5)
    driver.ack(A, push.sequence, WAS_NEW, 6)
    assert driver.timer(1_000) == []


def test_a_rumor_is_over_once_every_live_peer_knows_it() -> None:
    driver = with_rumor(A, B)
    driver.ack_all(driver.timer(5), WAS_NEW, 6)
    assert driver.timer(6 + driver.tuning.rumor_interval_ms) == []
    assert driver.monger.hot_count == 0
    assert driver.monger.next_deadline_ms() is None


def test_rumor_ends_immediately_without_peers() -> None:
    driver = with_rumor()
    assert driver.timer(5) == []
    assert driver.monger.hot_count == 0
    assert not driver.monger.was_dropped


def test_duplicate_update_marks_its_sender_as_informed() -> None:
    driver = GossipDriver(A, B, C)
    driver.make_hot("x", source=A)
    driver.make_hot("x", source=B, now_ms=1)
    assert [to for to, _ in driver.timer(5)] == [C]


# -- direct mail ---------------------------------------------------------------------------------------------


def test_receiver_does_not_forward_direct_mail() -> None:
    driver = GossipDriver(A, B, C, tuning=with_tuning(rumor_targets=RumorTargets.MAIL))
    driver.make_hot("x", source=A)
    assert driver.timer(1_000) == []
    assert driver.monger.hot_count == 0


def test_direct_mail_sends_the_merge_of_concurrent_writes() -> None:
    """The merge replaced the version that this node was sending, and no other node sends its write.

    The peer that sent the other version lacks it, too.
    """
    driver = with_rumor(A, B, rumor_targets=RumorTargets.MAIL, rumor_coalesce_ms=200)
    driver.make_hot("x", version=2, source=A, now_ms=100)
    assert sorted((to, keys_of(push)) for to, push in driver.timer(300)) == [(A, [kv("x")]), (B, [kv("x")])]


def test_direct_mail_continues_until_every_peer_has_acknowledged() -> None:
    driver = with_rumor(A, B, C, rumor_k=1, rumor_targets=RumorTargets.MAIL)
    for to, push in driver.timer(5):
        if to != C:
            driver.ack(to, push.sequence, WAS_KNOWN, 6)
    assert driver.timer(106) == []
    assert driver.timer(1_005) == []
    assert [to for to, _ in driver.timer(1_105)] == [C]


def test_direct_mail_is_retained_until_an_unresponsive_peer_returns() -> None:
    driver = with_rumor(A, B, rumor_targets=RumorTargets.MAIL)
    for now_ms in (5, 1_105):
        for to, push in driver.timer(now_ms):
            if to == A:
                driver.ack(A, push.sequence, WAS_NEW, now_ms)
        driver.timer(now_ms + 1_000)
    assert driver.timer(5_000) == []
    assert driver.monger.next_deadline_ms() is None, "it waits, and asks for nothing"
    assert driver.monger.handle_peer_activity(B, 6_000)
    assert [(to, keys_of(push)) for to, push in driver.pushes()] == [(B, [kv("x")])]


def test_direct_mail_for_a_peer_that_is_down_is_dropped() -> None:
    driver = with_rumor(A, rumor_targets=RumorTargets.MAIL)
    for now_ms in (5, 1_105):
        driver.timer(now_ms)
        driver.timer(now_ms + 1_000)
    assert driver.timer(5_000) == []
    assert driver.monger.hot_count == 1
    driver.monger.set_targets([])
    driver.monger.check_invariants()
    assert driver.monger.hot_count == 0


# -- the counter ---------------------------------------------------------------------------------------------


def test_k_useless_contacts_end_a_rumor() -> None:
    driver = with_rumor(A, B, C, D, fanout=1, rumor_k=2)
    [(to, push)] = driver.timer(5)
    driver.ack(to, push.sequence, WAS_KNOWN, 5)
    assert driver.monger.hot_count == 1
    [(to, push)] = driver.timer(105)
    driver.ack(to, push.sequence, WAS_KNOWN, 105)
    assert driver.monger.hot_count == 0
    assert driver.timer(1_000) == []


def test_the_counter_returns_to_zero_on_a_useful_contact() -> None:
    """Otherwise the residue is 50% higher, and the results do not match Table 1 of Demers et al."""
    driver = with_rumor(A, B, C, D, E, fanout=1, rumor_k=2)
    now_ms = 5
    for feedback in (WAS_KNOWN, WAS_NEW, WAS_KNOWN):
        [(to, push)] = driver.timer(now_ms)
        driver.ack(to, push.sequence, feedback, now_ms)
        now_ms += 100
    assert driver.monger.hot_count == 1
    [(to, push)] = driver.timer(now_ms)
    driver.ack(to, push.sequence, WAS_KNOWN, now_ms)
    assert driver.monger.hot_count == 0
    assert (driver.monger.delivery.sent_count, driver.monger.useful_count) == (4, 1)


def test_the_counter_belongs_to_a_version_not_to_a_key() -> None:
    driver = with_rumor(A, B, C, D, fanout=1, rumor_k=2)
    [(to, push)] = driver.timer(5)
    driver.ack(to, push.sequence, WAS_KNOWN, 5)
    driver.make_hot("x", version=2, now_ms=6)
    [(to, push)] = driver.timer(10)
    driver.ack(to, push.sequence, WAS_KNOWN, 10)
    assert driver.monger.hot_count == 1, "one useless contact each"


def test_new_version_is_sent_to_peers_that_knew_the_old_one() -> None:
    driver = with_rumor(A)
    driver.ack_all(driver.timer(5), WAS_NEW, 6)
    driver.make_hot("x", version=2, now_ms=7)
    assert [to for to, _ in driver.timer(10)] == [A]


def test_ack_for_an_overwritten_version_does_not_affect_the_new_one() -> None:
    driver = with_rumor(A, B, fanout=1, rumor_k=1)
    [(to, push)] = driver.timer(5)
    driver.make_hot("x", version=2, now_ms=6)
    driver.ack(to, push.sequence, WAS_KNOWN, 7)
    assert driver.monger.hot_count == 1
    assert len(driver.timer(20)) == 1


# -- acks and timeouts


def test_late_duplicate_foreign_and_malformed_acks_are_ignored() -> None:
    driver = with_rumor(A, B, rumor_k=1, fanout=1)
    [(to, push)] = driver.timer(5)
    other = B if to == A else A
    driver.ack(other, push.sequence, WAS_KNOWN, 5)
    driver.ack(to, push.sequence + 1, WAS_KNOWN, 5)
    driver.ack(to, push.sequence, WAS_KNOWN * 2, 5)
    driver.ack(to, push.sequence, b"", 5)
    assert driver.monger.hot_count == 1
    driver.ack(to, push.sequence, WAS_NEW, 5)
    driver.ack(to, push.sequence, WAS_KNOWN, 5)
    assert driver.monger.hot_count == 1
    assert driver.monger.useful_count == 1


def test_a_time_out_is_neither_useful_nor_useless() -> None:
    """Otherwise a partition would end hot rumors."""
    driver = with_rumor(A, B, C, rumor_k=1, fanout=3)
    assert len(driver.timer(5)) == 3
    assert driver.monger.next_deadline_ms() == 5 + driver.tuning.rumor_timeout_ms
    assert driver.timer(1_005) == []
    assert driver.monger.hot_count == 1
    assert len(driver.timer(1_005 + driver.tuning.rumor_interval_ms)) == 3
    assert driver.monger.useful_count == 0


def test_ack_after_the_timeout_is_ignored() -> None:
    driver = with_rumor(A, rumor_k=1)
    [(to, push)] = driver.timer(5)
    driver.timer(1_005)
    driver.ack(to, push.sequence, WAS_KNOWN, 1_006)
    assert driver.monger.hot_count == 1


def test_peer_is_skipped_after_two_timeouts_until_it_sends_a_frame() -> None:
    driver = GossipDriver(A, B, tuning=with_tuning(fanout=1))
    driver.monger.set_targets([A])
    driver.make_hot("x")
    assert len(driver.timer(5)) == 1
    assert not driver.monger.handle_peer_activity(B, 5), "nothing was ever sent there"
    now_ms = 1_005
    driver.timer(now_ms)
    assert len(driver.timer(now_ms + 100)) == 1, "one time-out is forgiven"
    driver.timer(2_200)
    driver.monger.set_targets([A, B])
    assert [to for to, _ in driver.timer(2_300)] == [B]
    assert driver.monger.handle_peer_activity(A, 2_350), "it had been left out"
    assert not driver.monger.handle_peer_activity(A, 2_350)
    driver.make_hot("y", now_ms=2_400)
    assert {to for to, _ in driver.timer(2_405)} <= {A, B}
    assert TIMEOUTS_MAX == 2


def test_any_frame_resets_the_timeout_count() -> None:
    driver = with_rumor(A)
    for now_ms in (5, 1_105, 2_205, 3_305):
        assert [to for to, _ in driver.timer(now_ms)] == [A]
        driver.timer(now_ms + 1_000)
        assert not driver.monger.handle_peer_activity(A, now_ms + 1_000)


def test_when_only_silent_peers_are_left_the_rumor_is_over() -> None:
    driver = with_rumor(A)
    now_ms = 5
    for _ in range(TIMEOUTS_MAX):
        assert len(driver.timer(now_ms)) == 1
        driver.timer(now_ms + 1_000)
        now_ms += 1_100
    assert driver.timer(now_ms) == []
    assert driver.monger.hot_count == 0


def test_failed_send_reschedules_the_push_immediately() -> None:
    driver = with_rumor(A, B, fanout=1, rumor_k=1)
    [(to, push)] = driver.timer(5)
    driver.monger.delivery.handle_send_failed(to, 6)
    assert driver.monger.hot_count == 1
    driver.ack(to, push.sequence, WAS_KNOWN, 7)
    assert driver.monger.hot_count == 1, "too late"
    assert len(driver.timer(106)) == 1


def test_nothing_waits_for_a_peer_that_is_no_longer_live() -> None:
    driver = with_rumor(A, B, fanout=1)
    [(to, _)] = driver.timer(5)
    remaining = B if to == A else A
    driver.monger.set_targets([remaining])
    driver.monger.check_invariants()
    assert [to for to, _ in driver.timer(200)] == [remaining]


# -- bounds --------------------------------------------------------------------------------------------------


def test_full_hot_table_drops_the_oldest_rumor_and_reports_it() -> None:
    driver = GossipDriver(A, tuning=with_tuning(rumors_hot_max=2))
    driver.make_hot("x", "y")
    assert not driver.monger.was_dropped
    driver.make_hot("x", version=2)
    driver.make_hot("z")
    assert driver.monger.was_dropped
    assert driver.monger.hot_count == 2
    [(_, push)] = driver.timer(5)
    assert keys_of(push) == [kv("x"), kv("z")], "y was the oldest"


def test_batches_close_at_the_limit_of_bytes() -> None:
    driver = GossipDriver(A, tuning=with_tuning(batch_bytes_max=1_000))
    driver.body_bytes = 300
    driver.make_hot(*(f"k{i}" for i in range(8)))
    pushes = driver.timer(5)
    assert [len(push.entries) for _, push in pushes] == [4, 4]
    for _, push in pushes:
        size = sum(len(entry.key) + len(entry.data) for entry in push.entries)
        assert 1_000 <= size < 1_000 + 303


def test_batches_respect_the_row_limit_with_two_in_flight_per_peer() -> None:
    driver = GossipDriver(A, tuning=with_tuning(batch_rows_max=3))
    driver.make_hot(*(f"k{i}" for i in range(10)))
    first, second = driver.timer(5)
    assert [len(push.entries) for _, push in (first, second)] == [3, 3]
    assert PUSHES_MAX == 2
    driver.ack_all([first], WAS_NEW, 6)
    [third] = driver.pushes()
    assert keys_of(third[1]) == [kv(f"k{i}") for i in (6, 7, 8)]
    driver.ack_all([second], WAS_NEW, 7)
    [last] = driver.pushes()
    assert keys_of(last[1]) == [kv("k9")]


def test_small_offers_share_a_push_with_entries_and_follow_them_in_the_ack() -> None:
    driver = GossipDriver(A)
    driver.offer_bytes = 5_000
    driver.large = {kv("a"), kv("b")}
    driver.make_hot("a", "b", "c")
    ((to, push),) = driver.timer(2)
    assert [entry.key for entry in push.entries] == [kv("c")]
    assert [offer.key for offer in push.offers] == [kv("a"), kv("b")]
    driver.ack(to, push.sequence, WAS_KNOWN + WAS_NEW + WAS_NEW, 3)
    assert driver.monger.useful_count == 2


@pytest.mark.parametrize(("offer_bytes", "push_count"), [(CHUNK_BYTES - 1, 1), (CHUNK_BYTES, 2)])
def test_an_offer_is_bulky_from_exactly_one_chunk(offer_bytes: int, push_count: int) -> None:
    driver = GossipDriver(A)
    driver.offer_bytes, driver.large = offer_bytes, {kv("a")}
    driver.make_hot("a", "b")
    assert len(driver.timer(5)) == push_count


def test_the_last_item_never_takes_a_batch_beyond_twice_its_limit() -> None:
    driver = GossipDriver(A, tuning=with_tuning(batch_bytes_max=1_000))
    driver.offer_bytes, driver.large = 2_000, {kv("b")}
    driver.make_hot("a", "b")
    assert [keys_of(push) for _, push in driver.timer(5)] == [[kv("a")], [kv("b")]]


def test_large_offers_travel_alone_and_other_rumors_overtake_them() -> None:
    """They are acknowledged only after a transfer, which must not delay other rumors."""
    driver, large = GossipDriver(A), [f"large{number}" for number in range(BULKY_PUSHES_MAX + 1)]
    driver.large = set(map(kv, large))
    driver.make_hot("a", *large, "b")
    small, *offers = (push for _, push in driver.timer(5))
    assert (keys_of(small), small.offers) == ([kv("a"), kv("b")], ())
    assert list(map(keys_of, offers)) == [[kv(name)] for name in large[:-1]]
    driver.ack(A, offers[0].sequence, WAS_NEW, 6)
    assert [keys_of(push) for _, push in driver.pushes()] == [[kv(large[-1])]]


def test_offers_do_not_time_out_while_the_peer_fetches_the_first_of_them() -> None:
    driver = GossipDriver(A)
    driver.large = {kv("x"), kv("y")}
    driver.make_hot("x", "y")
    assert len(driver.timer(5)) == 2
    for now_ms in range(500, 60_000, 2_000):
        driver.monger.delivery.handle_chunk_requested(A, kv("x"), now_ms)
        driver.outbox.backlog.record_frame(A, 64 << 10, now_ms)
        assert driver.timer(now_ms + 1_000) == []
    repeated = driver.timer(80_000) + driver.timer(81_000)
    assert driver.monger.handle_peer_activity(A, 81_000), "both offers time out once the peer stops fetching"
    assert repeated == []


@pytest.mark.parametrize("is_lost", [False, True])
def test_on_a_busy_link_a_push_is_repeated_only_if_a_probe_overtakes_it(is_lost: bool) -> None:
    driver = GossipDriver(A)
    driver.outbox.backlog.record_frame(A, 200_000, 0)
    driver.make_hot("x")
    sent, probes = driver.timer(5), driver.timer(1_005)
    assert [keys_of(push) for _, push in probes] == [[]]
    driver.ack_all(probes if is_lost else sent + probes, WAS_NEW, 1_500)
    assert [keys_of(push) for _, push in driver.timer(1_600)] == [[kv("x")]] * is_lost


def test_queued_rumor_is_skipped_if_the_peer_already_has_it() -> None:
    driver = GossipDriver(A, tuning=with_tuning(batch_rows_max=1))
    driver.make_hot("a", "b", "c", "d")
    first, _ = driver.timer(5)
    driver.monger.record_known_by(kv("c"), 1, A)
    driver.ack_all([first], WAS_NEW, 6)
    assert [keys_of(push) for _, push in driver.pushes()] == [[kv("d")]]


@pytest.mark.parametrize("is_large", [False, True])
def test_a_key_keeps_its_place_in_the_queue_when_it_is_rewritten(is_large: bool) -> None:
    driver = GossipDriver(A, tuning=with_tuning(batch_rows_max=1))
    names = [str(number) for number in range(BULKY_PUSHES_MAX + 3)]
    driver.large = set(map(kv, names)) if is_large else set()
    driver.make_hot(*names)
    sent = driver.timer(5)
    next_name = names[len(sent)]
    driver.make_hot(next_name, version=2, now_ms=6)
    assert driver.timer(10) == []
    driver.make_hot(next_name, version=3, now_ms=11)
    driver.ack_all(sent[:1], WAS_NEW, 11)
    assert [keys_of(push) for _, push in driver.pushes()] == [[kv(next_name)]]


def test_a_key_is_forwarded_although_it_is_rewritten_within_every_round_interval() -> None:
    driver = GossipDriver(A, B, tuning=with_tuning(own_fanout=32))
    sent = []
    for now_ms in range(0, 2 * driver.tuning.rumor_interval_ms, 10):
        driver.make_hot("x", version=now_ms, source=A, now_ms=now_ms)
        sent += driver.timer(now_ms + 5)
    assert [to for to, _ in sent] == [B]


@cases("targets", [RumorTargets.INFORMED, RumorTargets.MAIL], quick=1)
def test_random_overwrites_leave_no_rumor_stuck(targets: RumorTargets) -> None:
    """Random inputs; the invariants hold after each. A failure prints the seed in the test's name."""
    for seed in range(30):
        rng = Random(seed)
        tuning = with_tuning(batch_rows_max=2, rumors_hot_max=8, rumor_targets=targets)
        driver = GossipDriver(A, B, C, tuning=tuning, seed=seed)
        in_flight: list[tuple[Address, RumorPush]] = []
        now_ms = 0
        for _ in range(300):
            now_ms += rng.randrange(30)
            match rng.randrange(7):
                case 0 | 1:
                    source = rng.choice((None, A, B))
                    driver.make_hot(
                        f"k{rng.randrange(12)}", version=rng.randrange(3), source=source, now_ms=now_ms
                    )
                case 2 if in_flight:
                    to, push = in_flight.pop(rng.randrange(len(in_flight)))
                    driver.ack(
                        to, push.sequence, rng.choice((WAS_NEW, WAS_KNOWN)) * len(push.entries), now_ms
                    )
                case 3:
                    driver.monger.delivery.handle_send_failed(rng.choice((A, B, C)), now_ms)
                case 4:
                    driver.monger.set_targets(rng.sample((A, B, C, D), rng.randrange(1, 4)))
                case 5:
                    driver.monger.handle_peer_activity(rng.choice((A, B, C, D)), now_ms)
                case _:
                    driver.monger.handle_timer(now_ms)
            in_flight += driver.pushes()
        driver.monger.set_targets([A])
        for _ in range(2):  # outstanding pushes time out first, and direct mail is retained meanwhile
            driver.monger.handle_peer_activity(A, now_ms)
            driver.ack_all(driver.pushes(), WAS_NEW, now_ms)
            while (deadline_ms := driver.monger.next_deadline_ms()) is not None:
                assert deadline_ms < now_ms + 100_000, f"seed {seed}: no end"
                driver.ack_all(driver.timer(max(deadline_ms, now_ms)), WAS_NEW, now_ms)
        assert driver.monger.hot_count == 0, f"seed {seed}"


@pytest.mark.parametrize(
    ("names", "targets", "is_resent"),
    [
        ("xy", RumorTargets.INFORMED, True),
        ("xyz", RumorTargets.INFORMED, False),
        ("xyz", RumorTargets.MAIL, True),
    ],
)
def test_many_lost_rumors_are_left_to_anti_entropy(
    names: str, targets: RumorTargets, is_resent: bool
) -> None:
    driver = GossipDriver(A, tuning=with_tuning(hot_after_exchange_max=2, rumor_targets=targets))
    driver.make_hot(*names)
    assert len(driver.timer(10)) == 1
    driver.timer(10 + driver.tuning.rumor_timeout_ms)
    needs_anti_entropy = driver.monger.handle_peer_activity(A, 1_050)
    resent = [key for _, push in driver.timer(1_500) for key in keys_of(push)]
    assert (resent, needs_anti_entropy) == ([*map(kv, names)] if is_resent else [], not is_resent)
