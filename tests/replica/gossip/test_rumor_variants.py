"""The variants of Demers et al. behave as the paper describes them, whatever the mechanism."""

import pytest

from kvgossip.config import RumorDirection, RumorTargets
from kvgossip.wire.messages import RumorPull, RumorPush
from tests.replica.gossip.driver import PEERS, WAS_KNOWN, WAS_NEW, A, B, C, GossipDriver, with_tuning
from tests.replica.manual_replica import kv


def contacts(feedback: bytes, **changes) -> list:
    """Spread a rumor among 40 peers, which respond with ``feedback`` in turn. Return the pushes' targets."""
    driver = GossipDriver(tuning=with_tuning(**changes))
    driver.monger.set_targets(PEERS, PEERS if driver.monger.uses_ring else ())
    driver.make_hot("x")
    targets = []
    for now_ms in range(0, 1_000, 100):
        driver.monger.handle_timer(now_ms)
        for to, push in driver.outbox.take():
            if isinstance(push, RumorPush):
                driver.ack(to, push.sequence, bytes([feedback[len(targets) % len(feedback)]]), now_ms)
                targets.append((now_ms, to))
    return targets


@pytest.mark.parametrize(
    "variant",
    [
        {"fanout": 1},
        {"rumor_targets": RumorTargets.UNIFORM},
        {"rumor_direction": RumorDirection.PUSH_PULL},
        {"rumor_feedback": False},
        {"rumor_coin": True},
    ],
)
def test_the_ring_does_not_distort_a_variant(variant: dict) -> None:
    settings, feedback = {"fanout": 2, "rumor_k": 5, **variant}, WAS_NEW + WAS_KNOWN
    assert contacts(feedback, rumor_ring=True, **settings) == contacts(feedback, **settings)


def test_the_ring_saves_messages_in_the_default_variant() -> None:
    settings, feedback = {"fanout": 2, "rumor_k": 5}, WAS_NEW + WAS_KNOWN
    assert len(contacts(feedback, rumor_ring=True, **settings)) < len(contacts(feedback, **settings))


def test_a_blind_node_stops_although_every_contact_is_useful() -> None:
    assert contacts(WAS_NEW, fanout=1, rumor_feedback=False) == contacts(WAS_KNOWN, fanout=1)


def test_uniform_targeting_may_send_a_rumor_back_to_its_source() -> None:
    driver = GossipDriver(A, tuning=with_tuning(rumor_targets=RumorTargets.UNIFORM))
    driver.make_hot("x", source=A)
    assert [to for to, _ in driver.timer(5)] == [A]


def test_a_pulling_node_asks_once_per_round_however_often_its_timer_fires() -> None:
    driver = GossipDriver(A, tuning=with_tuning(rumor_direction=RumorDirection.PULL, rumor_interval_ms=100))
    for now_ms in range(1_000):
        driver.monger.handle_timer(now_ms)
    assert driver.outbox.take() == [(A, RumorPull())] * 10


# -- direct mail


def mailing_driver(*peers, **changes) -> GossipDriver:
    driver = GossipDriver(*peers, tuning=with_tuning(rumor_targets=RumorTargets.MAIL, **changes))
    driver.make_hot("x")
    return driver


def retained_mail() -> GossipDriver:
    """Return a node whose mail has reached A, and waits for the unresponsive B."""
    driver = mailing_driver(A, B)
    for now_ms in (5, 1_005, 1_105, 2_105, 5_000):
        driver.ack_all([(to, push) for to, push in driver.timer(now_ms) if to == A], WAS_NEW, now_ms)
    return driver


def test_mail_survives_a_membership_change_until_it_is_delivered() -> None:
    driver = mailing_driver(A)
    driver.monger.set_targets([A])
    assert len(driver.timer(5)) == 1
    driver.monger.set_targets([A])
    assert len(driver.timer(1_005) + driver.timer(1_105)) == 1, "the lost mail is sent again"


def test_retained_mail_survives_a_membership_change() -> None:
    driver = retained_mail()
    driver.monger.set_targets([A, B, C])
    driver.monger.handle_peer_activity(B, 6_000)
    assert [to for to, _ in driver.pushes()] == [B]


def test_mail_is_not_retained_for_a_peer_that_has_it_or_that_joined_later() -> None:
    informed, replaced = retained_mail(), retained_mail()
    informed.monger.record_known_by(kv("x"), 1, B)
    replaced.monger.set_targets([A, C])
    assert (informed.monger.hot_count, replaced.monger.hot_count) == (0, 0)


def test_frames_from_a_peer_do_not_split_a_batch_of_mail() -> None:
    driver = mailing_driver(A, rumor_coalesce_ms=10)
    driver.monger.handle_peer_activity(A, 1)
    driver.make_hot("y", now_ms=2)
    assert [len(push.entries) for _, push in driver.timer(10)] == [2]
