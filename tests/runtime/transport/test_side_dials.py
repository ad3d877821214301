"""When a node dials beside a stuck link, and when the new connection replaces it."""

import asyncio
import socket
import struct
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.transport import dial_scheduler, side_dials, tcp, transport
from kvgossip.runtime.transport import link as link_module
from kvgossip.runtime.transport.handlers import TransportConfig
from kvgossip.runtime.transport.side_dials import FAILURES_MIN, SideDialer
from kvgossip.wire.handling import Lane
from tests.kernel import needs_tcp_counters
from tests.runtime.peers import NEVER_S, LoopbackPeer, wait_ticks
from tests.waiting import until_async

STUCK = tcp.Retransmission(bytes_acked=100, timeout_count=1, silent_s=0.3)
BACKED_OFF = STUCK._replace(timeout_count=FAILURES_MIN, silent_s=NEVER_S)


class FakeLink:
    def __init__(self, address, report):
        self.peer = SimpleNamespace(address=address)
        self.keepalive = SimpleNamespace(is_awaiting_response=True)
        self.report, self.round_trip_s = report, 0.001
        self.is_lost, self.injected_drop_s = False, None

    def read_retransmission(self):
        return self.report


class Driver:
    """A dialer with a manual clock. Its probes fail unless the test says otherwise."""

    def __init__(self, report=STUCK, addresses="a"):
        self.links = [FakeLink(address, report) for address in addresses]
        self.link = self.links[0]
        self.now_s, self.dialed = 0.0, ""
        self.has_budget, self.has_snapshot = True, False
        secret = ClusterSecret.derive("test", None)
        config = TransportConfig(secret, Random(0), DnsResolver(), must_keep_link=lambda _: self.has_snapshot)
        self.dialer = SideDialer(config, start_dial=self._dial)

    def tick(self, count):
        for _ in range(count):
            self.now_s += 0.1
            self.dialer.poll(self.links, self.now_s)

    def goes_on_after(self, ticks, round_trip_s=0.001):
        self.tick(ticks)
        return self.dialer.handle_probe_success(self.link, self.now_s, round_trip_s=round_trip_s)

    def _dial(self, link):
        if self.has_budget:
            self.dialed += link.peer.address
        return self.has_budget


@pytest.mark.parametrize(
    ("timeouts", "failed_probes", "is_replaced"),
    [(1, 0, False), (1, 1, False), (1, 2, True), (3, 0, True), (0, 9, False)],
)
def test_only_a_series_of_failures_replaces_a_link(timeouts, failed_probes, is_replaced):
    assert Driver(STUCK._replace(timeout_count=timeouts)).goes_on_after(failed_probes + 1) == is_replaced


@pytest.mark.parametrize(
    ("report", "round_trip_s"), [(None, 0), (STUCK._replace(silent_s=0.05), 0), (STUCK, 0.2)]
)
def test_a_healthy_congested_or_slow_link_is_left_alone(report, round_trip_s):
    driver = Driver(report)
    driver.link.round_trip_s = round_trip_s
    driver.tick(10)
    assert (driver.dialed, driver.dialer.is_active) == ("", False)


def test_data_after_a_pause_gets_time_for_its_acknowledgment():
    driver = Driver(STUCK._replace(timeout_count=0))
    driver.tick(2)
    assert not driver.dialed
    driver.tick(1)
    assert driver.dialed == "a"


@pytest.mark.parametrize("report", [None, BACKED_OFF._replace(bytes_acked=101)])
def test_any_progress_saves_the_link(report):
    driver = Driver()
    assert driver.goes_on_after(5)
    driver.link.report = report
    assert not driver.dialer.may_replace(driver.link, driver.now_s)


@pytest.mark.parametrize(
    ("timeouts", "ticks", "acknowledgments", "is_replaced"),
    [(1, 10, 1, True), (1, 10, 2, False), (1, 2, 1, False), (0, 10, 1, False)],
)
def test_a_single_late_acknowledgment_does_not_end_an_outage(timeouts, ticks, acknowledgments, is_replaced):
    driver = Driver(STUCK._replace(timeout_count=timeouts))
    driver.tick(ticks)
    for number in range(acknowledgments):
        driver.link.report = tcp.Retransmission(bytes_acked=200 + number, timeout_count=0, silent_s=0.01)
        assert not driver.goes_on_after(1)
    assert driver.goes_on_after(1) == is_replaced


@pytest.mark.parametrize(
    ("round_trip_s", "is_lost", "goes_on"), [(0.05, False, True), (0.4, False, False), (0.4, True, True)]
)
def test_probes_that_only_waited_in_a_queue_replace_no_open_link(round_trip_s, is_lost, goes_on):
    driver = Driver(BACKED_OFF)
    driver.tick(4)
    driver.link.is_lost = is_lost
    assert driver.goes_on_after(1, round_trip_s) == goes_on


@pytest.mark.parametrize("is_probe_first", [False, True])
def test_a_late_probe_shows_that_there_was_no_outage(is_probe_first):
    driver = Driver()
    driver.tick(10)
    if is_probe_first:
        assert not driver.goes_on_after(0, round_trip_s=0.8)
    driver.link.report = tcp.Retransmission(bytes_acked=200, timeout_count=0, silent_s=0.01)
    if not is_probe_first:
        assert not driver.goes_on_after(1, round_trip_s=0.8)
    assert not driver.goes_on_after(2)


def test_a_link_with_a_snapshot_is_kept():
    driver = Driver(BACKED_OFF)
    driver.has_snapshot = True
    assert not driver.goes_on_after(20)


def test_a_dial_that_never_started_has_not_failed():
    driver = Driver()
    driver.has_budget = False
    driver.tick(10)
    driver.has_budget = True
    assert not driver.goes_on_after(1)


@pytest.mark.parametrize(
    ("later_s", "ticks", "is_replaced"), [(1, 3, False), (1, 4, True), (side_dials.FALSE_ALARM_S, 3, True)]
)
def test_a_false_alarm_calls_for_another_failure_for_a_while(later_s, ticks, is_replaced):
    driver = Driver()
    assert not driver.goes_on_after(1)
    driver.now_s += later_s
    driver.link.report = STUCK._replace(bytes_acked=200)
    assert driver.goes_on_after(ticks) == is_replaced


def test_a_slow_handshake_is_not_joined_by_others():
    driver = Driver(BACKED_OFF)
    assert driver.goes_on_after(1)
    assert not driver.goes_on_after(8)
    assert driver.dialed == "a"


def test_stuck_links_take_turns_until_one_is_replaced():
    driver = Driver(addresses="abc")
    assert driver.goes_on_after(4)
    assert driver.dialed == "abca"
    for _ in range(2):
        driver.dialer.dial_all(driver.now_s)
        assert driver.dialed == "abcabc"


@pytest.mark.parametrize("is_replaced", [False, True])
def test_dials_briefly_outlast_a_link_that_has_no_successor(is_replaced):
    driver = Driver()
    driver.tick(1)
    driver.link.is_lost, driver.link.report = True, None
    driver.links = [FakeLink("a", None)] if is_replaced else []
    driver.tick(10)
    assert len(driver.dialed) == (1 if is_replaced else 11)
    driver.tick(10)
    assert not driver.dialer.is_active


@pytest.mark.linux
@pytest.mark.parametrize(("retransmits", "probes"), [(1, 0), (0, 1)])
def test_the_report_is_read_from_tcp_info(retransmits, probes):
    info = struct.pack("2xBB52xI60xQ104x", retransmits, probes, 300, 100)
    assert tcp.read_retransmission(SimpleNamespace(getsockopt=lambda *_: info)) == STUCK
    with socket.socket() as idle:
        assert tcp.read_retransmission(idle) is None


@pytest.mark.linux
def test_counters_that_the_kernel_leaves_at_zero_are_unavailable():
    info = struct.pack("B67xI152x", 8, 1_000)  # as from gVisor: CLOSE_WAIT, and a round trip of 1 ms
    sock = SimpleNamespace(getsockopt=lambda *_: info)
    assert [read(sock) for read in (tcp.read_progress, tcp.read_path, tcp.read_quiet_s)] == [None] * 3
    assert (tcp.has_peer_closed(sock), tcp.read_round_trip_s(sock)) == (True, 0.001)


@needs_tcp_counters
def test_counters_are_available_before_the_first_byte():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()),
        server.accept()[0] as accepted,
    ):
        assert tcp.read_progress(accepted) == (0, 0, False)


# -- with real connections


@pytest.fixture
def _no_timeouts(monkeypatch):
    monkeypatch.setattr(dial_scheduler, "STARVED_S", NEVER_S)
    monkeypatch.setattr(link_module, "PING_AFTER_S", NEVER_S)
    monkeypatch.setattr(link_module, "SILENCE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(side_dials, "SILENCE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(transport, "aligned_delay_s", lambda _: NEVER_S)
    monkeypatch.setattr(transport, "ACTIVE_S", NEVER_S)
    monkeypatch.setattr(transport, "TICK_S", 0.01)


async def connect_and_go_idle(first: LoopbackPeer, second: LoopbackPeer):
    first.send(second)
    await until_async(lambda: second.frames)
    soon_s = asyncio.get_running_loop().time() + NEVER_S / 2
    await until_async(lambda: all(peer.transport._tick_due_s > soon_s for peer in (first, second)))


def get_stuck(peer: LoopbackPeer, other: LoopbackPeer):
    """Send a write that never arrives, and let the kernel report retransmissions."""
    link = peer.transport._peers.link_to(other.address)
    link.read_retransmission = lambda: BACKED_OFF
    link._drops_outbound = lambda: True
    peer.transport.send(other.address, bytes(100), Lane.WRITES)
    return link


async def check_replaced(first: LoopbackPeer, second: LoopbackPeer):
    await until_async(lambda: first.reconnected and second.reconnected)
    first.send(second, b"after")
    second.send(first, b"after")
    await until_async(lambda: b"after" in first.frames and b"after" in second.frames)
    for peer in (first, second):
        assert (peer.connected.total(), peer.reconnected.total(), peer.failed.total()) == (2, 1, 0)


@pytest.mark.usefixtures("_no_timeouts")
@pytest.mark.parametrize("are_both_stuck", [False, True])
async def test_a_stuck_link_is_replaced_once_and_both_ends_are_told(are_both_stuck):
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        await connect_and_go_idle(first, second)
        get_stuck(first, second)
        if are_both_stuck:
            get_stuck(second, first)
        await check_replaced(first, second)


@pytest.mark.usefixtures("_no_timeouts")
async def test_a_link_that_recovers_during_the_handshake_is_kept():
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        await connect_and_go_idle(first, second)
        link, dialer = get_stuck(first, second), first.transport._connector._opener._dialer
        connect = dialer.connect

        async def connect_and_recover(address, *others):
            sock = await connect(address, *others)
            link.read_retransmission = lambda: None
            return sock

        dialer.connect = connect_and_recover
        peer = first.transport._peers[second.address]
        await until_async(lambda: link.read_retransmission() is None and not peer.is_dialing)
        assert (peer.link, second.connected.total()) == (link, 1)


@pytest.mark.usefixtures("_no_timeouts")
@pytest.mark.parametrize("lacks", ["budget", "cpu"])
async def test_side_dials_obey_the_limits_of_the_node(monkeypatch, lacks):
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        await connect_and_go_idle(first, second)
        if lacks == "budget":
            first.transport._dial_scheduler._budget.take = lambda now_s: False
        else:
            monkeypatch.setattr(dial_scheduler, "STARVED_S", -1)
        probe = first.transport._connector._opener.probe = AsyncMock(return_value=None)
        get_stuck(first, second)
        await wait_ticks(first, 3)
        probe.assert_not_called()


@pytest.mark.usefixtures("_no_timeouts")
@pytest.mark.parametrize("is_sender_blocking", [False, True])
async def test_a_fault_rule_at_either_end_makes_the_link_stuck(is_sender_blocking):
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        await connect_and_go_idle(first, second)
        blocking, other = (first, second) if is_sender_blocking else (second, first)
        blocking.faults.replace(to=[other.address], from_=[other.address])
        first.send(second, b"lost")
        await until_async(lambda: first.faults.frames_dropped_to + second.faults.frames_dropped_from)
        blocking.faults.replace(to=[], from_=[])
        await check_replaced(first, second)
