"""A rumor lasts until the node's successors have it, whatever its random contacts say."""

from kvgossip.model.ids import Address
from kvgossip.protocol.gossip.groups import Successors
from tests.protocol.gossip.test_rumor_mongering import GossipDriver, with_tuning

PEERS = [Address(f"n{number}:1") for number in range(40)]
GROUP, NEXT_GROUP, LAST_GROUP = PEERS[:5], PEERS[5:7], PEERS[7:]
WAS_KNOWN = b"\0"


def start_rumor(source: Address = PEERS[-1]) -> GossipDriver:
    driver = GossipDriver(tuning=with_tuning(own_fanout=2, fanout=1, rumor_k=1))
    driver.monger.set_targets(PEERS, Successors(GROUP, [NEXT_GROUP, LAST_GROUP]))
    driver.make_hot("x", source=source)
    return driver


def run_round(driver: GossipDriver, now_ms: int, silent: tuple[Address, ...] = ()) -> list[Address]:
    pushes = driver.timer(now_ms)
    driver.ack_all([(to, push) for to, push in pushes if to not in silent], WAS_KNOWN, now_ms)
    return [to for to, _ in pushes]


def test_first_round_goes_to_two_members_of_the_group_and_one_of_the_next() -> None:
    driver = start_rumor()
    *successors, _random_peer = run_round(driver, 0)
    assert successors == [GROUP[0], GROUP[1], NEXT_GROUP[0]]
    assert driver.monger.hot_count == 0


def test_sender_does_not_count_as_a_successor() -> None:
    assert run_round(start_rumor(source=NEXT_GROUP[0]), 0)[:3] == [GROUP[0], GROUP[1], NEXT_GROUP[1]]


def test_silent_successor_is_bridged_and_tried_again() -> None:
    driver, silent = start_rumor(), (GROUP[0], *NEXT_GROUP)
    run_round(driver, 0, silent)
    assert set(run_round(driver, 100, silent)) == {GROUP[2], NEXT_GROUP[1]}
    assert run_round(driver, 200, silent) == [LAST_GROUP[0]]
    assert run_round(driver, 300) == []
    retried = {to for now_ms in range(1_000, 1_400, 100) for to in run_round(driver, now_ms)}
    assert GROUP[0] in retried
    assert driver.monger.hot_count == 0


def test_rumor_ends_although_a_successor_responds_without_ever_acknowledging() -> None:
    driver = start_rumor()
    for now_ms in range(0, 4_500, 100):
        run_round(driver, now_ms, silent=(GROUP[0],))
        driver.monger.handle_peer_activity(GROUP[0], now_ms)
        assert driver.monger.hot_count == 1 or now_ms >= 3_000
    assert driver.monger.hot_count == 0
