"""A writer confirms a relayed write only after its relay has passed it on, and replaces a failed relay."""

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.relay_reports import RelayReports
from kvgossip.wire.messages import RelayReport
from tests.protocol.replication_log.test_replication_log import FIRST, A, B, C, LogDriver, summarize

RELAY, NEXT_RELAY = (peer._replace(relayed_group=1) for peer in (B, C))
WRITER = Address("writer:1")


class Relay:
    def __init__(self, *group) -> None:
        self.driver, self.outbox = LogDriver(*group), Outbox()
        self.reports = RelayReports(Tuning(), self.outbox, self.driver.log)

    def receive(self, position: int, now_ms: int) -> None:
        self.reports.add(WRITER, RelayReport(position, position + 1), now_ms)

    def reported(self, held_since_ms: int | None = None) -> list[int]:
        self.reports.send_ready(held_since_ms=held_since_ms)
        return [report.start for _, report in self.outbox.take()]


# -- the relay


def test_a_push_is_reported_once_another_member_of_the_group_has_it() -> None:
    relay = Relay(A, B)
    relay.receive(1, 0)
    sent = relay.driver.send("x")
    assert relay.reported() == []
    relay.driver.ack(sent[:1], 3)
    assert relay.reported() == [1]


def test_a_member_that_joined_after_a_push_does_not_count_as_having_it() -> None:
    relay = Relay(A)
    relay.receive(1, 0)
    relay.driver.send("x")
    relay.driver.set_peers(A, B)
    assert relay.reported() == []


def test_a_relay_that_is_alone_in_its_group_reports_at_once() -> None:
    relay = Relay()
    relay.receive(1, 0)
    assert relay.reported() == [1]


def test_entries_that_wait_for_room_hold_up_only_their_own_report() -> None:
    relay = Relay(A)
    relay.receive(1, 0)
    relay.driver.ack(relay.driver.send("x"), 3)
    relay.receive(2, 5)
    assert relay.reported(held_since_ms=5) == [1]
    relay.driver.ack(relay.driver.send("y", 10), 13)
    assert relay.reported() == [2]


# -- the writer


def test_a_report_for_an_earlier_process_confirms_nothing() -> None:
    driver = LogDriver(A, RELAY)
    driver.log.handle_relay_report(RELAY.address, RelayReport(FIRST, FIRST + 50), 0)
    driver.ack(driver.send("x"), 3)
    assert driver.timer(100) == []
    driver.log.handle_relay_report(RELAY.address, RelayReport(FIRST, FIRST + 1), 100)
    assert {push.confirmation.acked_to for _, push in driver.timer(200)} == {FIRST + 1}


def test_a_relay_that_keeps_its_role_keeps_its_position() -> None:
    driver = LogDriver(A, RELAY)
    driver.add("x")
    driver.set_peers(A, RELAY)
    assert summarize(driver.timer(2)) == ["a:x", "b:x"]


def test_a_peer_that_becomes_a_relay_gets_no_replay_which_it_would_not_pass_on() -> None:
    driver = LogDriver(A, B)
    driver.send("x")
    assert driver.set_peers(A, RELAY, now_ms=5) == []
    assert [push.is_for_relay for _, push in driver.send("y", 30)] == [False, True]


@pytest.mark.parametrize("replacement", [NEXT_RELAY, RELAY._replace(replica=ReplicaId(99))])
@pytest.mark.parametrize("is_partition", [False, True])
def test_a_new_relay_gets_the_backlog_of_the_old_one_unless_other_peers_are_stalled_too(
    replacement, is_partition: bool
) -> None:
    driver = LogDriver(A, RELAY)
    sent = driver.send("x")
    driver.ack([] if is_partition else sent[:1], 3)
    driver.log.set_peers(
        [A, replacement], down=(), members=7, now_ms=900, is_confirming=True, is_failover=True
    )
    assert summarize(driver.timer(900)) == ([] if is_partition else [f"{replacement.address[0]}:x"])
