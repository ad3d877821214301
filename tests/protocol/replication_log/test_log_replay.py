"""Log replay: the entries that it sends, its retries, and how long it postpones anti-entropy."""

from itertools import count

import pytest

from kvgossip.config import BACKLOG_SINCE, FEATURES
from kvgossip.model.ids import Address
from kvgossip.protocol.flow_control.repair_batch import BATCHES_IN_FLIGHT_MAX
from kvgossip.protocol.gossip.pushes import BACKLOG_BYTES_MAX
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.log_replay import (
    CONNECT_GRACE_MS,
    REPLAY_GRACE_MS,
    TRIES_MAX,
    LogReplay,
)
from kvgossip.wire.messages import REPLAY_MARKER, InlineEntry, RumorAnswer, RumorPush
from kvgossip.wire.push_kinds import NO_ACK_SEQUENCE, REPLAY_SEQUENCE_BASE
from tests.protocol.stores import kv, with_tuning


def entries(names: str, data: bytes = b"1") -> tuple[InlineEntry, ...]:
    return tuple(InlineEntry(kv(name), data) for name in names)


class ReplayDriver:
    """Drives ``LogReplay``. A backlog is large above three keys, and exceeds the limit above twenty."""

    def __init__(self, *, features: int = FEATURES, **changes: int) -> None:
        tuning = with_tuning(hot_after_exchange_max=3, rumors_hot_max=20, **changes)
        self.outbox = Outbox()
        self.announcements: list[RumorPush] = []
        self.replay = LogReplay(
            Address("a:1"),
            tuning,
            self.outbox,
            count(REPLAY_SEQUENCE_BASE),
            features=features,
        )

    def begin(self, missing: tuple[InlineEntry, ...], now_ms: int = 0) -> list[RumorPush]:
        self.replay.begin(missing, now_ms)
        return self.take()

    def ack(self, push: RumorPush, now_ms: int) -> bool:
        return self.replay.handle_ack(RumorAnswer(push.sequence, bytes(len(push.entries))), now_ms)

    def peer_activity(self, now_ms: int) -> list[RumorPush]:
        self.replay.handle_peer_activity(now_ms)
        return self.take()

    def take(self) -> list[RumorPush]:
        """Return the pushes that await an acknowledgment, and add the others to ``announcements``."""
        self.replay.check_invariants()
        pushes = [push for _, push in self.outbox.take() if isinstance(push, RumorPush)]
        self.announcements += [push for push in pushes if push.sequence == NO_ACK_SEQUENCE]
        return [push for push in pushes if push.sequence != NO_ACK_SEQUENCE]


def test_backlog_has_the_latest_version_of_each_key() -> None:
    driver = ReplayDriver()
    sent = driver.begin(entries("xyx") + entries("x", b"2"))
    assert sent == [RumorPush(REPLAY_SEQUENCE_BASE, entries("x", b"2") + entries("y"), (), (), REPLAY_MARKER)]
    assert (driver.ack(sent[0], 5), driver.ack(sent[0], 6)) == (True, False)
    assert (len(driver.replay), driver.replay.deadline_ms) == (0, None)


@pytest.mark.parametrize("names", ["x", "wxyz"])
def test_backlog_of_any_size_is_not_gossiped_and_postpones_anti_entropy(names: str) -> None:
    driver = ReplayDriver()
    (push,) = driver.begin(entries(names), 10)
    assert (push.confirmation, driver.replay.busy_until_ms) == (REPLAY_MARKER, 10 + CONNECT_GRACE_MS)
    driver.ack(push, 15)
    assert driver.replay.busy_until_ms == 15 + REPLAY_GRACE_MS


@pytest.mark.parametrize("limit", [{"batch_rows_max": 2}, {"batch_bytes_max": 6}], ids=["rows", "bytes"])
def test_acks_trigger_further_batches_until_all_are_sent(limit: dict[str, int]) -> None:
    driver, missing = ReplayDriver(**limit), entries("abcdefghijklmnop")
    waiting, arrived = driver.begin(missing), []
    while waiting:
        assert len(waiting) <= BATCHES_IN_FLIGHT_MAX
        arrived.append(waiting[0].entries)
        driver.ack(waiting.pop(0), 1)
        waiting += driver.take()
    assert arrived == [missing[start : start + 2] for start in range(0, 16, 2)]


def test_oversized_backlog_is_left_to_anti_entropy() -> None:
    driver = ReplayDriver()
    assert driver.begin(entries("abcdefghijklmnopqrstu")) == []
    assert (len(driver.replay), driver.replay.busy_until_ms) == (0, 0)


def test_lost_push_is_resent_when_a_frame_arrives_from_the_peer() -> None:
    driver = ReplayDriver()
    driver.begin(entries("xy"))
    driver.replay.handle_timer(999)
    assert driver.peer_activity(999) == []
    driver.replay.handle_timer(1_000)
    assert (driver.take(), driver.replay.deadline_ms) == ([], None)
    assert [push.entries for push in driver.peer_activity(1_500)] == [entries("xy")]


def test_replay_is_abandoned_after_the_last_retry() -> None:
    driver = ReplayDriver()
    sent = driver.begin(entries("x"))
    for now_ms in range(10):
        driver.replay.handle_lost()
        sent += driver.peer_activity(now_ms)
    assert (len(sent), len(driver.replay)) == (TRIES_MAX, 0)


def test_second_replay_includes_the_undelivered_entries_of_the_first() -> None:
    driver = ReplayDriver()
    driver.begin(entries("xy"))
    (push,) = driver.begin(entries("yz", b"2"), 500)
    assert push.entries == entries("x") + entries("yz", b"2")


def test_asymmetric_partition_postpones_anti_entropy_only_once() -> None:
    driver = ReplayDriver()
    driver.begin(entries("wxyz"))
    driver.begin(entries("abcd"), 5_000)
    assert driver.replay.busy_until_ms == CONNECT_GRACE_MS


def test_flapping_peer_that_never_acks_gets_bounded_retransmissions() -> None:
    driver = ReplayDriver()
    sent = driver.begin(entries("x"))
    for now_ms in range(1_000, 20_000, 2_000):
        driver.replay.handle_timer(now_ms)
        sent += driver.peer_activity(now_ms)
        sent += driver.begin(entries("y"), now_ms + 500)
    assert sum(entries("x")[0] in push.entries for push in sent) <= 2 * TRIES_MAX


def test_timeout_on_a_busy_link_sends_a_probe_whose_ack_triggers_retransmission() -> None:
    driver = ReplayDriver()
    (push,) = driver.begin(entries("wxyz"))
    driver.outbox.backlog.record_frame(Address("a:1"), 200_000, 0)
    driver.replay.handle_timer(1_000)
    (probe,) = driver.take()
    assert (probe.entries, driver.peer_activity(1_500), driver.replay.busy_until_ms) == (
        (),
        [],
        2_000 + REPLAY_GRACE_MS,
    )
    driver.ack(probe, 1_600)
    assert [resent.entries for resent in driver.take()] == [push.entries]
    driver.ack(probe, 1_700)
    assert driver.take() == []


def test_every_push_but_the_last_announces_more_to_a_peer_that_understands_it() -> None:
    driver = ReplayDriver(batch_rows_max=2)
    driver.replay.begin(entries("uvwxyz"), 0)
    announcement, first = (push for _, push in driver.outbox.take() if isinstance(push, RumorPush))
    driver.ack(first, 300)
    pushes = [announcement, first, *driver.take()]
    assert [len(push.entries) for push in pushes] == [0, 2, 2, 2]
    assert [push.confirmation and push.confirmation.wait_ms for push in pushes] == [1_000, 1_000, 1_300, 0]
    assert driver.announcements == []


def test_an_older_release_gets_no_wait_hints() -> None:
    driver = ReplayDriver(features=BACKLOG_SINCE - 1, batch_rows_max=2)
    (first,) = driver.begin(entries("uvwxyz"))
    driver.ack(first, 300)
    assert [push.confirmation for push in (first, *driver.take())] == [REPLAY_MARKER] * 3
    assert driver.announcements == []


def test_a_peer_that_ignored_a_replay_is_not_asked_to_postpone_anti_entropy_again() -> None:
    driver = ReplayDriver(batch_rows_max=2)
    driver.begin(entries("uvwxyz"))
    driver.announcements.clear()
    (push,) = driver.begin(entries("a"), 5_000)
    assert (push.confirmation, driver.announcements) == (REPLAY_MARKER, [])


def partly_acked_replay() -> ReplayDriver:
    driver = ReplayDriver(batch_rows_max=2)
    (first,) = driver.begin(entries("wxyz"))
    driver.ack(first, 5)
    driver.take()
    return driver


def test_anti_entropy_waits_for_a_retry_to_a_peer_that_has_acknowledged_a_push() -> None:
    driver = partly_acked_replay()
    driver.replay.handle_lost()
    assert len(driver.peer_activity(500)) == 1
    assert driver.replay.busy_until_ms > driver.replay.deadline_ms


def count_attempts(driver: ReplayDriver) -> int:
    """Start a replay to a peer that loses every push, and return how often it is sent."""
    attempts = [driver.begin(entries("a"), 1_000)]
    for now_ms in range(1_001, 1_020):
        driver.replay.handle_lost()
        attempts.append(driver.peer_activity(now_ms))
    return sum(map(bool, attempts))


def test_a_peer_that_has_acknowledged_a_push_gets_all_attempts_when_it_returns_again() -> None:
    driver = partly_acked_replay()
    driver.replay.handle_lost()
    assert count_attempts(driver) == count_attempts(ReplayDriver())


def test_a_replay_after_an_abandoned_one_is_abandoned_too() -> None:
    driver = ReplayDriver()
    assert count_attempts(driver) == count_attempts(driver)


@pytest.mark.parametrize(
    ("missed", "is_replayed"),
    [(entries("xyz"), True), (entries("wxyz"), False), (entries("xyz", bytes(100_000)), False)],
    ids=["small", "many entries", "many bytes"],
)
def test_under_a_bandwidth_limit_only_a_small_backlog_is_replayed(missed: tuple, is_replayed: bool) -> None:
    driver = ReplayDriver()
    driver.replay.begin(missed, 0, is_limited=True)
    assert bool(driver.take()) == is_replayed
    assert ReplayDriver().begin(missed), "without a limit, it is replayed"


def test_the_backlog_of_a_flapping_peer_does_not_outgrow_the_log() -> None:
    driver, data = ReplayDriver(), bytes(BACKLOG_BYTES_MAX // 10)
    assert driver.begin(entries("abcdef", data))
    assert (driver.begin(entries("uvwxyz", data), 500), len(driver.replay)) == ([], 0)


def test_fewer_pushes_are_in_flight_if_they_are_large() -> None:
    counts = []
    for size in (10, 200_000):
        driver = ReplayDriver(batch_rows_max=1)
        (first,) = driver.begin(entries("abcdefgh", bytes(size)))
        driver.ack(first, 5)
        counts.append(len(driver.take()))
    assert counts[0] > counts[1] > 0


def test_an_ack_for_an_earlier_process_causes_no_retransmission() -> None:
    driver = ReplayDriver()
    (push,) = driver.begin(entries("x"))
    driver.replay.handle_ack(RumorAnswer(push.sequence + 1_000, b""), 5)
    assert driver.take() == []
