"""A rumor lasts until the node's successors have it, whatever its random contacts say."""

from kvgossip.model.ids import Address
from tests.replica.gossip.driver import PEERS, GossipDriver, with_tuning
from tests.replica.manual_replica import kv

WAS_KNOWN = b"\0"


def start_rumor(source: Address = PEERS[-1], *, fanout: int = 2, rumor_k: int = 1) -> GossipDriver:
    driver = GossipDriver(tuning=with_tuning(rumor_ring=True, fanout=fanout, rumor_k=rumor_k))
    driver.monger.set_targets(PEERS, PEERS)
    driver.make_hot("x", source=source)
    return driver


def run_round(driver: GossipDriver, now_ms: int, silent: tuple[Address, ...] = ()) -> list[Address]:
    pushes = driver.timer(now_ms)
    driver.ack_all([(to, push) for to, push in pushes if to not in silent], WAS_KNOWN, now_ms)
    return [to for to, _ in pushes]


def test_sender_does_not_count_as_a_successor() -> None:
    driver = start_rumor(source=PEERS[0])
    assert run_round(driver, 0)[0] == PEERS[1]
    assert run_round(driver, 100) == [PEERS[2]]


def test_silent_successor_is_bridged_and_tried_again() -> None:
    driver, silent = start_rumor(), (PEERS[0], PEERS[1])
    run_round(driver, 0, silent)
    assert set(run_round(driver, 100, silent)) == {PEERS[1], PEERS[2]}
    assert run_round(driver, 200, silent) == [PEERS[3]]
    assert run_round(driver, 300) == []
    retried = {to for now_ms in range(1_000, 1_400, 100) for to in run_round(driver, now_ms)}
    assert PEERS[0] in retried
    assert driver.monger.hot_count == 0


def test_rumor_ends_although_a_successor_responds_without_ever_acknowledging() -> None:
    driver = start_rumor()
    for now_ms in range(0, 4_500, 100):
        run_round(driver, now_ms, silent=(PEERS[0],))
        driver.monger.handle_peer_activity(PEERS[0], now_ms)
        assert driver.monger.hot_count == 1 or now_ms >= 3_000
    assert driver.monger.hot_count == 0


def test_an_unresponsive_successor_is_bridged_in_the_first_round() -> None:
    driver = start_rumor()
    for now_ms in range(0, 4_500, 100):
        run_round(driver, now_ms, silent=(PEERS[0],))
    driver.make_hot("y", source=PEERS[-1], now_ms=5_000)
    assert run_round(driver, 5_000)[0] == PEERS[1]


def test_a_successor_that_has_shown_the_rumor_is_not_bridged_although_its_ack_is_late() -> None:
    driver = start_rumor()
    run_round(driver, 0, silent=(PEERS[0],))
    driver.monger.record_known_by(kv("x"), 1, PEERS[0])
    assert run_round(driver, 100) == [PEERS[1]]


def test_the_second_successor_gets_a_rumor_a_round_later_in_case_the_first_has_failed() -> None:
    driver = start_rumor(fanout=2, rumor_k=1)
    successor, random_peer = run_round(driver, 0)
    assert (successor, random_peer == PEERS[1]) == (PEERS[0], False)
    assert (run_round(driver, 100), driver.monger.hot_count) == ([PEERS[1]], 0)


def test_the_first_round_uses_the_whole_fanout_although_fewer_contacts_could_end_the_rumor() -> None:
    assert len(run_round(start_rumor(fanout=4, rumor_k=2), 0)) == 4
