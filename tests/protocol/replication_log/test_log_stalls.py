"""How the log treats a peer that stops acknowledging, and for how long it keeps anti-entropy waiting."""

from kvgossip.protocol.gossip.pushes import BURST_MS_MAX
from kvgossip.protocol.replication_log.log_replay import is_replay_marker
from tests.protocol.replication_log.test_replication_log import A, B, LogDriver, Sent, summarize


def run(driver: LogDriver, start_ms: int, end_ms: int, step_ms: int = 10) -> Sent:
    return [sent for now_ms in range(start_ms, end_ms, step_ms) for sent in driver.timer(now_ms)]


def stalled_driver() -> LogDriver:
    """Return a log whose large push to B was lost, and has timed out at 1,002 ms."""
    driver = LogDriver(A, B, hot_after_exchange_max=2)
    driver.ack(driver.send("xyz")[:1], 3)
    return driver


def bursting_driver(names: str = "uvwxyz", **changes: int) -> tuple[LogDriver, Sent]:
    driver = LogDriver(A, **{"batch_rows_max": 2, "hot_after_exchange_max": 1, **changes})
    return driver, driver.send(names)


# -- loss


def test_a_large_backlog_is_replayed_instead_of_retransmitted_so_that_the_peer_does_not_gossip_it() -> None:
    driver = stalled_driver()
    assert set(summarize(run(driver, 1_002, 1_500))) == {"b:"}
    driver.log.handle_peer_activity(B.address, 1_500)
    (replayed,) = [push for _, push in driver.take() if push.entries]
    assert is_replay_marker(replayed.confirmation)


def test_the_number_of_loss_probes_depends_neither_on_other_timers_nor_on_the_length_of_the_outage() -> None:
    rare, frequent = (run(stalled_driver(), 1_002, 2_003, step_ms) for step_ms in (200, 10))
    assert len(rare) == len(frequent)
    driver = stalled_driver()
    assert len(run(driver, 1_002, 20_000, 200)) > len(rare)
    assert run(driver, 20_000, 60_000, 200) == []


def test_a_late_ack_of_the_first_transmission_does_not_cause_a_third() -> None:
    driver = LogDriver(A)
    first = driver.send("x")
    driver.log.handle_send_failed(A.address, 10)
    driver.add("y", 20)
    second = driver.timer(110)
    driver.outbox.backlog.record_frame(A.address, 200_000, 110)
    assert summarize(second + driver.timer(1_110)) == ["a:xy", "a:"]
    assert driver.ack(first + second, 1_200) + driver.timer(1_300) == []
    assert driver.log.unreplicated_count == 0


# -- waiting for replays


def test_anti_entropy_is_not_postponed_while_a_partition_lasts() -> None:
    driver = stalled_driver()
    driver.timer(1_002)
    driver.log.handle_peer_activity(A.address, 1_100)
    assert driver.take() == [], "a frame from the near side is no sign of a heal"
    assert not driver.log.is_replaying(1_100)


def test_anti_entropy_resumes_as_soon_as_a_stalled_peer_has_caught_up() -> None:
    driver = LogDriver(A)
    sent = driver.send("x")
    driver.log.handle_peer_activity(A.address, 900)
    assert driver.log.is_replaying(900)
    driver.ack(sent, 901)
    assert not driver.log.is_replaying(901)


def test_a_flapping_peer_cannot_keep_anti_entropy_waiting_for_the_replays_of_others() -> None:
    driver, waits = LogDriver(A), []
    for now_ms in range(0, 20_000, 100):
        driver.log.expect_other_replays(now_ms)
        waits.append(driver.log.is_replaying(now_ms))
    assert 0 < sum(waits) < len(waits) / 4


def test_a_node_without_a_log_does_not_wait_for_the_replays_of_others() -> None:
    driver = LogDriver()
    driver.log.expect_other_replays(0)
    assert not driver.log.is_replaying(0)


# -- waiting for a burst


def test_a_single_push_does_not_postpone_anti_entropy() -> None:
    driver, _ = bursting_driver("xy")
    assert not driver.log.is_delivering(A.address, 2, 3)


def test_continuous_writes_do_not_postpone_anti_entropy_for_ever() -> None:
    driver, in_flight = bursting_driver()
    for now_ms in range(600, BURST_MS_MAX + 1_200, 600):
        driver.add("wxyz", now_ms)
        in_flight = driver.ack(in_flight, now_ms) + driver.timer(now_ms + 2)
        assert driver.log.is_delivering(A.address, 1, now_ms + 2) == (now_ms < BURST_MS_MAX)
        driver.add("st" * len(in_flight), now_ms + 3)


def test_a_loss_ends_the_wait_for_a_burst() -> None:
    driver, _ = bursting_driver()
    assert driver.log.is_delivering(A.address, 1, 3)
    driver.log.handle_send_failed(A.address, 3)
    driver.log.handle_peer_activity(A.address, 4)  # the burst is now left to a replay
    assert not driver.log.is_delivering(A.address, 0, 4)


def test_anti_entropy_does_not_wait_for_a_retransmitted_burst() -> None:
    driver, sent = bursting_driver("uvwxyz", batch_rows_max=4, hot_after_exchange_max=5)
    driver.ack(sent[:1], 600)
    assert summarize(driver.timer(602)) == ["a:yz"]
    driver.log.handle_send_failed(A.address, 603)
    driver.add("abcd", 604)
    assert summarize(driver.timer(703))[0] == "a:yzab"
    assert not driver.log.is_delivering(A.address, 1, 704)


def test_a_burst_postpones_anti_entropy_on_a_narrow_link_with_low_latency() -> None:
    driver, (first, second) = bursting_driver("stuvwxyz")
    driver.ack([first], 10)
    assert not driver.log.is_delivering(A.address, 1, 10)
    driver.ack([second], 700)
    assert driver.log.is_delivering(A.address, 1, 700)
