"""When the log sends, and when it waits so that writes and confirmations can share a message."""

import pytest

from kvgossip.model.ids import ReplicaId
from kvgossip.wire.messages import InlineEntry
from tests.protocol.replication_log.test_replication_log import (
    FIRST,
    A,
    B,
    LogDriver,
    Sent,
    busy_driver,
    summarize,
)
from tests.protocol.stores import kv


def add_large(driver: LogDriver, count: int, size: int, now_ms: int) -> Sent:
    driver.log.add([InlineEntry(kv(f"k{number}"), bytes(size)) for number in range(count)], {}, now_ms)
    return driver.timer(now_ms + 2)


def distant_driver(**changes: int) -> LogDriver:
    """Return an idle log that has measured a round trip of 200 ms to its only peer."""
    driver = LogDriver(A, **changes)
    driver.ack(driver.send("x"), 202)
    return driver


# -- pushes


def test_large_entries_do_not_wait_for_the_end_of_a_pause() -> None:
    driver = busy_driver((45, 45, 45))
    assert add_large(driver, 2, 100_000, 54) == []
    assert {to for to, _ in add_large(driver, 1, 100_000, 60)} >= {A.address, B.address}


@pytest.mark.parametrize(("coalesce_ms", "next_write_ms"), [(0, 1), (8, 6)])
def test_writes_that_waited_for_an_ack_share_a_push_with_the_next_write(
    coalesce_ms: int, next_write_ms: int
) -> None:
    driver = LogDriver(A, rumor_coalesce_ms=coalesce_ms)
    driver.add("x", 0)
    first = driver.timer(10)
    driver.add("y", 10)
    sent = driver.timer(18) + driver.ack(first, 19)
    for now_ms in range(19, 60):
        if now_ms == 19 + next_write_ms:
            driver.add("z", now_ms)
        sent += driver.timer(now_ms)
    assert summarize(sent) == ["a:yz"]


def test_an_ack_releases_a_full_batch_at_once_although_a_round_is_scheduled() -> None:
    driver = LogDriver(A, batch_rows_max=2, rumor_coalesce_ms=50)
    driver.add("stuvwx", 0)
    first, _ = driver.timer(50)
    driver.add("y", 51)
    assert summarize(driver.ack([first], 52)) == ["a:wx"]


def test_a_distant_peer_is_not_flooded_with_small_pushes() -> None:
    counts = [len(add_large(distant_driver(batch_rows_max=1), count, 10, 300)) for count in (10, 100, 200)]
    assert counts[0] == 10, "the link is kept busy"
    assert counts[1] == counts[2] < 100


def test_a_distant_peer_gets_fewer_pushes_at_a_time_if_they_are_large() -> None:
    assert 2 < len(add_large(distant_driver(batch_rows_max=1), 10, 50_000, 300)) < 10


def test_an_unresponsive_peer_does_not_use_up_the_room_of_the_others() -> None:
    driver = LogDriver(A, B)
    idle_room = driver.log.room(0).free_bytes
    driver.ack(add_large(driver, 10, 4_000, 0)[:1], 3)
    assert driver.log.room(1_000).free_bytes < 0
    driver.timer(1_002)
    driver.timer(2_002)
    assert driver.log.room(2_002).free_bytes == idle_room


def test_a_new_replica_at_a_known_address_does_not_inherit_the_acks_of_the_old_one() -> None:
    driver = LogDriver(A, B)
    driver.ack(driver.send("x"), 3)
    driver.set_peers(A, B._replace(replica=ReplicaId(99)), now_ms=4)
    assert {push.confirmation.acked_from for _, push in driver.send("y", 5)} == {FIRST + 1}


def test_entries_that_are_being_replayed_count_as_unreplicated() -> None:
    """A stopping node waits for this count, and must not wait for the slow peer if the other is ahead."""
    driver = LogDriver(A, B)
    driver.ack(driver.send("vwx")[1:], 3)
    driver.set_peers(A, down=(B,))
    driver.send("y", 30)
    driver.set_peers(A, B, now_ms=40)
    assert driver.log.unreplicated_count == 1


# -- confirmations


def test_a_confirmation_waits_for_a_push_from_the_moment_of_the_last_ack() -> None:
    driver = LogDriver(A, B)
    to_a, to_b = driver.send("x")
    sent = driver.ack([to_a], 3) + driver.ack([to_b], 22) + driver.timer(30) + driver.send("y", 35)
    assert summarize(sent + driver.timer(100)) == ["a:y", "b:y"]


def test_further_acks_do_not_postpone_a_confirmation() -> None:
    driver = LogDriver(A, B, batch_rows_max=1)
    sent = driver.send("xy")
    driver.ack(sent[0::2], 30)
    driver.ack(sent[1::2], 45)
    assert [push.confirmation.acked_to for _, push in driver.timer(50)] == [FIRST + 2] * 2


def test_a_pending_confirmation_is_dropped_with_the_last_peer() -> None:
    driver = LogDriver(A, B)
    driver.ack(driver.send("x"), 3)
    driver.set_peers(now_ms=4)
    assert driver.timer(100) == []
