"""Which rumors are sent again after a loss, and which are left to their origin and to anti-entropy."""

import pytest

from kvgossip.model.ids import Address
from tests.replica.gossip.driver import WAS_NEW, A, B, C, D, E, GossipDriver, keys_of, with_rumor, with_tuning
from tests.replica.manual_replica import kv


def resent(driver: GossipDriver, now_ms: int) -> list:
    return [key for _, push in driver.timer(now_ms) for key in keys_of(push)]


def unresponsive(driver: GossipDriver, peer: Address) -> None:
    """Lose two rumors on their way to ``peer``, while the other peers acknowledge them."""
    for name, start_ms in (("lost", 0), ("lost again", 2_000)):
        driver.make_hot(name, now_ms=start_ms)
        for now_ms in range(start_ms, start_ms + 2_000, 100):
            driver.ack_all([sent for sent in driver.timer(now_ms) if sent[0] != peer], WAS_NEW, now_ms)
    assert driver.monger.delivery.is_unresponsive(peer)


def test_a_failed_push_does_not_delay_the_next_round() -> None:
    driver = with_rumor(A, B, C, fanout=1)
    ((to, _),) = driver.timer(0)
    driver.monger.delivery.handle_send_failed(to, 90)
    assert [len(driver.timer(now_ms)) for now_ms in (100, 190)] == [1, 0]


@pytest.mark.parametrize("seed", range(5))
def test_the_first_round_of_a_write_wastes_none_of_its_fanout(seed: int) -> None:
    driver = GossipDriver(A, B, C, D, E, tuning=with_tuning(fanout=2, own_fanout=4), seed=seed)
    unresponsive(driver, A)
    driver.make_hot("x", now_ms=5_000)
    assert sorted(to for to, _ in driver.timer(5_000)) == [B, C, D, E]


def test_a_returning_peer_is_not_flooded_with_every_hot_rumor() -> None:
    driver = GossipDriver(A, B)
    unresponsive(driver, A)
    driver.make_hot("x", now_ms=5_000)
    driver.timer(5_000)
    assert driver.monger.handle_peer_activity(A, 5_001), "anti-entropy repairs it"
    assert driver.pushes() == []


def test_a_peer_that_leaves_during_a_large_transfer_does_not_stop_the_rumor() -> None:
    driver = GossipDriver(A)
    driver.large = {kv("x")}
    driver.make_hot("x")
    driver.timer(0)
    driver.monger.set_targets([B])
    assert [to for to, _ in driver.timer(100)] == [B]


# -- loss probes


def busy_driver(*names: str, large: str = "") -> tuple[GossipDriver, list, list]:
    """Return a node on a busy link, its overdue pushes, and the loss probes that have followed them."""
    driver = GossipDriver(A, tuning=with_tuning(batch_rows_max=1))
    driver.large = {kv(name) for name in large}
    driver.outbox.backlog.record_frame(A, 500_000, 0)
    driver.make_hot(*names)
    return driver, driver.timer(0), driver.timer(1_000)


def test_a_loss_probe_says_nothing_about_a_later_push() -> None:
    driver, sent, probes = busy_driver("x")
    driver.make_hot("y", now_ms=1_001)
    assert resent(driver, 1_001) == [kv("y")]
    driver.ack_all(sent + probes, WAS_NEW, 1_100)
    assert resent(driver, 1_300) == []


def test_a_loss_probe_says_nothing_about_an_offer_that_is_being_fetched() -> None:
    driver, _, probes = busy_driver("x", large="x")
    driver.monger.delivery.handle_chunk_requested(A, kv("x"), 1_050)
    driver.ack_all(probes, WAS_NEW, 1_100)
    assert resent(driver, 1_300) == []


@pytest.mark.parametrize("sender", [A, B])
def test_an_ack_for_an_earlier_process_is_not_taken_for_a_loss_probe(sender: Address) -> None:
    driver, _, _ = busy_driver("x")
    driver.ack(sender, 1_000, b"", 1_100)
    assert resent(driver, 1_300) == []


@pytest.mark.parametrize(("large", "fetched", "lost"), [("xy", "y", "x"), ("x", "x", "y")])
def test_fetching_an_offer_does_not_hide_the_loss_of_another_push(
    large: str, fetched: str, lost: str
) -> None:
    driver = GossipDriver(A)
    driver.large = {kv(name) for name in large}
    for name, now_ms in (("x", 0), ("y", 10)):
        driver.make_hot(name, now_ms=now_ms)
        driver.timer(now_ms)
    driver.monger.delivery.handle_chunk_requested(A, kv(fetched), 900)
    assert resent(driver, 1_010) + resent(driver, 1_110) == [kv(lost)]


# -- many missed rumors


def fail_a_push(driver: GossipDriver, peer: Address) -> bool:
    """Return True if the failure leaves the peer to anti-entropy."""
    driver.monger.delivery.handle_send_failed(peer, 20)
    return driver.monger.handle_peer_activity(peer, 21)


def small_zone(own_fanout: int) -> GossipDriver:
    """Return a node with one push in flight to B. More than two missed rumors are many."""
    driver = GossipDriver(A, B, tuning=with_tuning(own_fanout=own_fanout, hot_after_exchange_max=2))
    driver.make_hot("first")
    driver.timer(0)
    return driver


def test_many_backups_of_other_nodes_writes_are_not_sent_to_a_returning_peer() -> None:
    driver = small_zone(own_fanout=2)
    for version in (1, 2):
        for name in "xy":
            driver.monger.make_hot(kv(name), version, A, 10)
    assert fail_a_push(driver, B)
    assert resent(driver, 200) == []


@pytest.mark.parametrize(
    ("own_fanout", "sources"),
    [(1, [A]), (2, [None]), (2, [B]), (2, [None, A])],
    ids=["origin does not reach all", "local writes", "peer has them", "merged with local writes"],
)
def test_other_rumors_do_not_count_as_missed_before_they_are_sent(own_fanout: int, sources: list) -> None:
    driver = small_zone(own_fanout)
    for version, source in enumerate(sources):
        if version:
            driver.ack_all(driver.timer(10), WAS_NEW, 10)
        driver.make_hot("x", "y", "z", version=version, source=source, now_ms=10)
    assert not fail_a_push(driver, B)
    assert kv("first") in resent(driver, 200)
