"""Unit tests of the replication log: exactly which pushes follow from given inputs and times."""

from random import Random

import pytest

from kvgossip.config import FEATURES
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.protocol.gossip.pushes import BURST_MS_MAX, PARTIAL_BATCH_DELAY_MS, WAIT_ROUND_TRIPS
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.log import ReplicationLog
from kvgossip.protocol.replication_log.log_sender import LogPeer
from kvgossip.wire.messages import (
    NOT_ALL_REACHABLE,
    DeliveryConfirmation,
    InlineEntry,
    RumorAnswer,
    RumorPush,
)
from kvgossip.wire.push_kinds import LOG_SEQUENCE_BASE, REPLAY_SEQUENCE_BASE
from tests.protocol.stores import kv, with_tuning

A, B, C = (LogPeer(Address(f"{name}:1"), ReplicaId(ord(name)), FEATURES) for name in "abc")
MEMBERS = 7
FIRST = LOG_SEQUENCE_BASE
Sent = list[tuple[Address, RumorPush]]


class LogDriver:
    """A log whose invariants are checked whenever its pushes are taken."""

    def __init__(self, *peers: LogPeer, start: int = 0, **changes: int) -> None:
        self.outbox = Outbox()
        self.log = ReplicationLog(with_tuning(**changes), self.outbox, StartNumber(start))
        self.set_peers(*peers)

    def set_peers(self, *peers: LogPeer, down: tuple[LogPeer, ...] = (), now_ms: int = 0) -> Sent:
        self.log.set_peers(
            peers,
            down=[peer.replica for peer in down],
            members=MEMBERS,
            now_ms=now_ms,
            is_confirming=len(peers) > 1,
        )
        return self.take()

    def add(self, names: str, now_ms: int = 0) -> None:
        self.log.add([InlineEntry(kv(name), bytes(10)) for name in names], {}, now_ms)

    def send(self, names: str, now_ms: int = 0) -> Sent:
        self.add(names, now_ms)
        return self.timer(now_ms + 2)

    def timer(self, now_ms: int) -> Sent:
        self.log.handle_timer(now_ms)
        return self.take()

    def ack(self, sent: Sent, now_ms: int) -> Sent:
        for to, push in sent:
            self.log.handle_ack(to, RumorAnswer(push.sequence, b"\1" * len(push.entries)), now_ms)
        return self.take()

    def take(self) -> Sent:
        self.log.check_invariants()
        taken = self.outbox.take()
        pushes = [(to, push) for to, push in taken if isinstance(push, RumorPush)]
        assert len(pushes) == len(taken)
        return pushes


def summarize(sent: Sent) -> list[str]:
    """Format each push as "a:xy": its peer and its keys."""
    return [f"{to[0]}:" + "".join(entry.key[1:].decode() for entry in push.entries) for to, push in sent]


def test_writes_are_coalesced_and_sent_to_every_peer_in_order() -> None:
    driver = LogDriver(A, B, rumor_coalesce_ms=2)
    driver.add("y", 0)
    driver.add("x", 1)
    assert (driver.log.next_deadline_ms(), driver.timer(1)) == (2, [])
    sent = driver.timer(2)
    assert summarize(sent) == ["a:yx", "b:yx"]
    assert {(push.sequence, push.confirmation) for _, push in sent} == {
        (FIRST + 2, DeliveryConfirmation(MEMBERS, FIRST, FIRST))
    }
    assert driver.timer(2) == []


def test_empty_push_confirms_delivery_after_the_last_ack() -> None:
    driver = LogDriver(A, B)
    to_a, to_b = driver.send("x")
    driver.ack([to_a], 3)
    assert (driver.log.hot_count, driver.log.unreplicated_count, driver.timer(50)) == (1, 0, [])
    driver.ack([to_b], 52)
    confirmation = RumorPush(
        0, (), (), (), DeliveryConfirmation(MEMBERS, FIRST, FIRST + 1, WAIT_ROUND_TRIPS * 50)
    )
    assert driver.log.next_deadline_ms() == 72
    assert driver.timer(72) == [(A.address, confirmation), (B.address, confirmation)]
    assert (driver.log.hot_count, driver.log.next_deadline_ms()) == (0, None)


def test_confirmation_is_piggybacked_on_the_next_push() -> None:
    driver = LogDriver(A, B)
    driver.ack(driver.send("x"), 2)
    assert [push.confirmation for _, push in driver.send("y", 5)] == [
        DeliveryConfirmation(MEMBERS, FIRST, FIRST + 1)
    ] * 2
    assert driver.timer(100) == []


def test_single_peer_gets_no_separate_confirmation() -> None:
    driver = LogDriver(A)
    driver.ack(driver.send("x"), 3)
    assert summarize(driver.timer(100)) == []


def test_one_unacked_push_extends_coalescing_and_two_block_sending() -> None:
    driver = LogDriver(A)
    first = driver.send("x")
    assert driver.send("y", 2) == []
    assert summarize(driver.timer(2 + PARTIAL_BATCH_DELAY_MS)) == ["a:y"]
    assert driver.send("z", 100) == []
    assert summarize(driver.ack(first, 200)) == ["a:z"]


@pytest.mark.parametrize("limit", [{"batch_rows_max": 2}, {"batch_bytes_max": 20}], ids=["rows", "bytes"])
def test_a_push_ends_at_the_limits_of_a_batch(limit: dict[str, int]) -> None:
    driver = LogDriver(A, **limit)
    assert summarize(driver.send("wxyz") + driver.timer(2 + PARTIAL_BATCH_DELAY_MS)) == ["a:wx", "a:yz"]


def test_superseded_dots_are_sent_with_their_entry() -> None:
    driver = LogDriver(A, batch_rows_max=2)
    driver.log.add([InlineEntry(kv(name), b"1") for name in "wxyz"], {3: (Dot(ReplicaId(1), 1),)}, 0)
    assert [[index for index, _ in push.superseded] for _, push in driver.timer(2)] == [[], [1]]


def test_out_of_order_ack_does_not_cover_the_previous_push() -> None:
    driver = LogDriver(A, batch_rows_max=1)
    first, second = driver.send("xy")
    driver.ack([second, second], 3)
    assert (driver.log.unreplicated_count, driver.log.useful_count) == (2, 1)
    driver.ack([first], 4)
    assert driver.log.unreplicated_count == 0


def test_ack_with_the_wrong_length_peer_or_process_is_ignored() -> None:
    driver = LogDriver(A)
    ((_, push),) = driver.send("x")
    driver.log.handle_ack(A.address, RumorAnswer(push.sequence, b"\1\1"), 3)
    driver.ack([(B.address, push), *LogDriver(A, start=1 << 40).send("x")], 3)
    assert driver.log.unreplicated_count == 1


def test_peer_is_skipped_after_two_timeouts_until_it_sends_a_frame() -> None:
    driver = LogDriver(A, B)
    driver.ack(driver.send("x")[:1], 3)
    assert summarize(driver.timer(1_002)) == ["b:x"]
    [(to, probe)] = driver.timer(2_002)
    assert (to, probe.entries, driver.log.next_deadline_ms()) == (B.address, (), None)
    sent = driver.send("y", 3_000)
    assert (summarize(sent), sent[0][1].confirmation) == (
        ["a:y"],
        DeliveryConfirmation(NOT_ALL_REACHABLE, 0, 0),
    )
    assert not driver.log.handle_peer_activity(A.address, 3_010)
    assert driver.log.handle_peer_activity(B.address, 3_010)
    assert summarize(driver.take()) == ["b:", "b:", "b:xy"]  # a probe, a wait hint and the replay


def test_failed_send_is_retried_a_round_later() -> None:
    driver = LogDriver(A)
    driver.send("x")
    driver.log.handle_send_failed(A.address, 10)
    assert driver.send("y", 20) == []
    assert summarize(driver.timer(110)) == ["a:xy"]


def test_confirmation_excludes_writes_made_before_a_peer_joined() -> None:
    driver = LogDriver(A)
    sent = driver.send("x")
    assert driver.set_peers(A, B) == []
    driver.ack(sent, 2)
    driver.ack(driver.send("y", 3), 5)
    assert {push.confirmation for _, push in driver.timer(100)} == {
        DeliveryConfirmation(MEMBERS, FIRST + 1, FIRST + 2)
    }


@pytest.mark.parametrize("returning", [B, B._replace(address=C.address)], ids=["same address", "moved"])
def test_a_member_that_was_down_gets_what_it_missed(returning: LogPeer) -> None:
    driver = LogDriver(A, B)
    driver.ack(driver.send("w"), 3)
    driver.set_peers(A, down=(B,))
    driver.ack(driver.send("xy", 10), 13)
    name = returning.address[0]
    assert summarize(driver.set_peers(A, returning)) == [f"{name}:", f"{name}:xy"]  # the first is a wait hint


def test_nothing_is_retained_for_a_member_that_has_left() -> None:
    driver = LogDriver(B)
    driver.set_peers(down=(B,))
    driver.send("x")
    driver.set_peers()
    assert not driver.log.has_peers
    assert driver.set_peers(B) == []


def test_a_full_log_leaves_the_slowest_peer_to_an_exchange() -> None:
    driver = LogDriver(A, B, rumors_hot_max=3)
    driver.ack(driver.send("wx")[:1], 3)
    sent = driver.send("yz", 4)
    assert summarize(sent) == ["a:yz"]
    assert (driver.log.take_peers_to_sync(), driver.log.take_peers_to_sync()) == ([B.address], [])
    driver.ack(sent, 7)
    assert driver.timer(100) == [], "b has not answered for anything"


def test_closing_the_log_leaves_lagging_peers_to_anti_entropy() -> None:
    driver = LogDriver(A, B)
    driver.ack(driver.send("x")[:1], 3)
    driver.log.close(4)
    assert driver.log.take_peers_to_sync() == [B.address]
    assert (driver.timer(5_000), driver.log.next_deadline_ms()) == ([], None)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(8))
def test_confirmations_cover_only_positions_acked_by_all_live_peers(seed: int) -> None:
    rng, live = Random(seed), [A, B, C]
    driver = LogDriver(
        *live, batch_rows_max=3, rumors_hot_max=16, hot_after_exchange_max=4, rumor_timeout_ms=150
    )
    acked: dict[Address, set[int]] = {peer.address: set() for peer in live}
    in_transit: Sent = []
    now_ms = confirmed_count = lost_count = 0
    for _ in range(600):
        now_ms += rng.randrange(10)
        choice, peer = rng.random(), rng.choice([A, B, C])
        sent: Sent = []
        if choice < 0.2:
            driver.add("".join(rng.choices("uvwxyz", k=rng.randint(1, 3))), now_ms)
        elif choice < 0.21:
            live = [other for other in (A, B, C) if rng.random() < 0.8]
            down = tuple(other for other in (A, B, C) if other not in live)
            sent = driver.set_peers(*live, down=down, now_ms=now_ms)
        elif choice < 0.22:
            driver.log.handle_send_failed(peer.address, now_ms)
        elif choice < 0.3:
            driver.log.handle_peer_activity(peer.address, now_ms)
        elif in_transit:
            to, push = in_transit.pop(rng.randrange(len(in_transit)))
            if choice < 0.35:
                lost_count += 1
                continue
            if choice < 0.45:
                in_transit.append((to, push))
            if push.sequence < REPLAY_SEQUENCE_BASE:
                acked[to].update(range(push.sequence - len(push.entries), push.sequence))
            sent = driver.ack([(to, push)], now_ms)
        for to, push in sent + driver.timer(now_ms):
            if push.entries:
                in_transit.append((to, push))
            if push.confirmation is not None and push.confirmation.members != NOT_ALL_REACHABLE:
                confirmed = set(range(push.confirmation.acked_from, push.confirmation.acked_to))
                assert all(confirmed <= acked[other.address] for other in live)
                confirmed_count += len(confirmed)
        deadline_ms = driver.log.next_deadline_ms()
        assert deadline_ms is None or deadline_ms > now_ms
    assert confirmed_count > 0
    assert lost_count > 0


def busy_driver(round_trips_ms: tuple[int, ...], names: str = "abcdefgh") -> LogDriver:
    """Return a log that sent a round at 52 ms, after measuring the given round-trip times."""
    driver = LogDriver(A, B, C, batch_rows_max=16)
    for push, round_trip_ms in zip(driver.send(names), round_trips_ms, strict=True):
        driver.ack([push], 2 + round_trip_ms)
    driver.ack(driver.send("x", 50), 53)
    return driver


@pytest.mark.parametrize(("round_trip_ms", "next_ms"), [(20, 52 + 40), (45, 52 + 80)])
def test_busy_log_pauses_for_two_round_trips_but_less_than_peers_defer_gossip(
    round_trip_ms: int, next_ms: int
) -> None:
    driver = busy_driver((round_trip_ms,) * 3)
    assert driver.send("y", 54) + driver.send("z", 60) == []
    assert driver.timer(next_ms - 1) == [], "nor does an empty push go before that round"
    sent = driver.timer(next_ms)
    assert summarize(sent) == ["a:yz", "b:yz", "c:yz"]
    assert {push.confirmation and push.confirmation.acked_to for _, push in sent} == {FIRST + 9}


@pytest.mark.parametrize(
    ("round_trips_ms", "names"),
    [((19, 19, 19), "abcdefgh"), ((1, 1, 45), "abcdefgh"), ((45, 45, 45), "abcde")],
    ids=["quick peers", "one slow peer", "few writes"],
)
def test_log_does_not_pause_with_fast_peers_or_few_writes(
    round_trips_ms: tuple[int, ...], names: str
) -> None:
    assert summarize(busy_driver(round_trips_ms, names).send("y", 54)) == ["a:y", "b:y", "c:y"]


def test_a_full_batch_ends_the_pause() -> None:
    driver = busy_driver((45, 45, 45))
    assert driver.send("y" * 15, 54) == []
    assert [len(push.entries) for _, push in driver.send("z", 60)] == [16] * 3


def test_client_waiting_for_acks_suspends_pacing() -> None:
    driver = busy_driver((45, 45, 45))
    assert driver.send("y", 54) == []
    driver.log.end_pause(60)
    sent = driver.timer(62)
    assert summarize(sent) == ["a:y", "b:y", "c:y"]
    driver.ack(sent, 63)
    assert summarize(driver.send("z", 64)) == ["a:z", "b:z", "c:z"]


@pytest.mark.parametrize(("is_lost", "resent"), [(False, []), (True, ["a:x"])], ids=["slow", "lost"])
def test_on_a_busy_link_a_push_is_repeated_only_if_a_probe_overtakes_it(
    is_lost: bool, resent: list[str]
) -> None:
    driver = LogDriver(A)
    driver.outbox.backlog.record_frame(A.address, 200_000, 0)
    sent = driver.send("x")
    probes = driver.timer(1_002) + driver.timer(2_002)
    assert summarize(probes) == ["a:", "a:"]
    assert summarize(driver.ack(probes if is_lost else sent + probes, 2_500) + driver.timer(2_500)) == resent


def test_a_burst_postpones_anti_entropy_with_a_slow_peer_for_a_limited_time() -> None:
    driver = LogDriver(A, B, batch_rows_max=2, hot_after_exchange_max=1)
    driver.ack([sent for sent in driver.send("uvwxyz") if sent[0] == B.address][:1], 3)
    assert driver.log.is_delivering(A.address, 6, 3)
    assert not driver.log.is_delivering(B.address, 4, 3), "it is near"
    assert not driver.log.is_delivering(A.address, 7, 3), "it lacks more than the log has for it"
    assert not driver.log.is_delivering(A.address, 6, 2 + BURST_MS_MAX)


@pytest.mark.parametrize("may_replay", [True, False])
def test_anti_entropy_waits_after_a_heal_only_if_the_log_may_be_replayed(may_replay: bool) -> None:
    driver = LogDriver(A, B)
    driver.log.may_replay = may_replay
    driver.send("x")
    driver.log.handle_peer_activity(A.address, 900)
    assert driver.log.is_replaying(901) == may_replay
