"""Tests the detection of slow paths, and that links enable compression and BBR on them."""

import asyncio
import errno
import socket

import pytest

from kvgossip.cli.cluster.status_format import link_state
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.tcp import PathSample
from kvgossip.runtime.transport.wan import tuning
from kvgossip.runtime.transport.wan.tuning import SLOW_HOLD_S, CongestionControl, LinkPolicy, SlowPathDetector
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async

LAN = PathSample(round_trip_s=0.0005, min_round_trip_s=0.0001, bytes_acked=0, has_unsent=False, sending_s=0.0)


@pytest.mark.parametrize(
    ("sample", "is_slow"),
    [
        (LAN, False),
        (LAN._replace(round_trip_s=0.044), False),
        (LAN._replace(round_trip_s=0.015, min_round_trip_s=0.015), True),
    ],
    ids=["LAN", "delayed acknowledgments", "long from the start"],
)
def test_a_long_round_trip_makes_a_path_slow(sample: PathSample, is_slow: bool) -> None:
    assert SlowPathDetector().observe(sample, 0.0) == is_slow


@pytest.mark.parametrize(
    ("bytes_per_s", "has_unsent", "sending_share", "is_slow"),
    [(1e6, True, 1.0, True), (1e8, True, 1.0, False), (1e6, False, 1.0, False), (1e6, True, 0.1, False)],
    ids=["narrow", "wide", "little to send", "busy receiver"],
)
def test_a_backlog_that_the_network_drains_slowly_makes_a_path_slow(
    bytes_per_s: float, has_unsent: bool, sending_share: float, is_slow: bool
) -> None:
    detector, results = SlowPathDetector(), []
    for now_s in (0.0, 0.1, 0.2, 0.3):
        acked, sending_s = round(bytes_per_s * now_s), sending_share * now_s
        sample = LAN._replace(bytes_acked=acked, has_unsent=has_unsent, sending_s=sending_s)
        results.append(detector.observe(sample, now_s))
    assert results == [False, False, False, is_slow]


def test_a_path_stays_slow_for_a_while_after_the_last_evidence() -> None:
    detector = SlowPathDetector()
    detector.observe(LAN._replace(round_trip_s=0.2, min_round_trip_s=0.2), 0.0)
    assert detector.observe(LAN, SLOW_HOLD_S - 1)
    assert not detector.observe(LAN, SLOW_HOLD_S)


@pytest.mark.parametrize(
    ("mode", "error", "algorithm"),
    [("auto", "", "bbr"), ("auto", "not allowed", "cubic"), ("system", "", "cubic")],
)
def test_open_link_adapts_when_its_path_changes(
    monkeypatch: pytest.MonkeyPatch, mode: str, error: str, algorithm: str
) -> None:
    path, in_use = LAN, "cubic"

    def switch(sock: tcp.Socket, name: str) -> str:
        nonlocal in_use
        in_use = in_use if error else name
        return error

    monkeypatch.setattr(tcp, "read_path", lambda sock: path)
    monkeypatch.setattr(tcp, "read_congestion_control", lambda sock: in_use)
    monkeypatch.setattr(tcp, "set_congestion_control", switch)
    monkeypatch.setattr(tuning, "SAMPLE_INTERVAL_S", 0.0)
    monkeypatch.setattr(tuning, "SLOW_HOLD_S", 1e-6)

    async def main() -> None:
        async with (
            LoopbackPeer(policy=LinkPolicy(congestion_control=CongestionControl(mode))) as first,
            LoopbackPeer() as second,
        ):

            async def state_after_a_frame() -> tuple[bool, str | None, str]:
                second.received.clear()
                first.send(second, bytes(1_000))
                await until_async(lambda: second.frames == [bytes(1_000)])
                link = first.transport.links()[second.address]
                assert link.min_round_trip_s == path.min_round_trip_s
                return link.is_compressed, link.congestion_control, link.bbr_error

            nonlocal path
            assert await state_after_a_frame() == (False, "cubic", "")
            path = LAN._replace(round_trip_s=0.150, min_round_trip_s=0.150)
            assert await state_after_a_frame() == (True, algorithm, error)
            path, loop = LAN, asyncio.get_running_loop()
            hold_ends_s = loop.time() + tuning.SLOW_HOLD_S  # uvloop's clock advances in milliseconds
            await until_async(lambda: loop.time() > hold_ends_s)
            assert await state_after_a_frame() == (False, "cubic", "")
            assert first.connected[second.address] == 1

    run(main())


@pytest.mark.linux
def test_the_kernel_switches_the_algorithm_or_says_why_not() -> None:
    with socket.socket() as sock:
        assert tcp.set_congestion_control(sock, "reno") == ""
        assert tcp.read_congestion_control(sock) == "reno"
        assert "modprobe tcp_absent" in tcp.set_congestion_control(sock, "absent")


@pytest.mark.linux
def test_a_forbidden_algorithm_names_the_sysctl() -> None:
    class Forbidding(socket.socket):
        def setsockopt(self, *args: object) -> None:
            raise PermissionError(errno.EPERM, "Operation not permitted")

    with Forbidding() as sock:
        assert "net.ipv4.tcp_allowed_congestion_control" in tcp.set_congestion_control(sock, "bbr")


def test_the_member_table_shows_how_a_link_has_adapted() -> None:
    link = {"is_linked": True, "link_trouble": ""}
    plain = {"link_compression": "none", "link_congestion_control": "", "link_bbr_refused": ""}
    assert link_state({**link, **plain}) == "open"
    adapted = {"link_compression": "deflate", "link_congestion_control": "cubic", "link_bbr_refused": "no"}
    assert link_state({**link, **adapted}) == "open, compressed, cubic, BBR refused"


@pytest.mark.parametrize(
    ("intervals", "is_slow"),
    [
        ("Fs.sF", False),
        ("Fs.....sF", False),
        ("." * 60 + "sF", False),
        ("Fs" + "." * 30, False),
        ("Fs...s......ssF", False),
        ("s..s..s..s..sF", False),
        ("Fs..s" * 20, False),
        ("s....ssss", True),
        ("s.." * 10, True),
    ],
    ids=[
        "shortest cut",
        "cut in the middle",
        "long cut at the start",
        "cut at the end",
        "one late acknowledgment",
        "cuts in quick succession",
        "many cuts",
        "slow after a cut",
        "policer",
    ],
)
def test_an_outage_is_not_low_bandwidth(intervals: str, is_slow: bool) -> None:
    """Each character is 0.1 s of a backlog that drains fast (``F``), slowly (``s``) or not at all."""
    detector, acked = SlowPathDetector(), 0
    results = [detector.observe(LAN._replace(has_unsent=True), 0.0)]
    for count, interval in enumerate(intervals, 1):
        acked += {"F": 10_000_000, "s": 100_000, ".": 0}[interval]
        sample = LAN._replace(bytes_acked=acked, has_unsent=True, sending_s=count / 10)
        results.append(detector.observe(sample, count / 10))
    assert any(results) == is_slow


@pytest.mark.parametrize(
    ("round_trips_s", "is_slow"),
    [
        ([0.001, 0.6] + [0.001] * 30, False),
        ([0.001, 5.0] + [0.001] * 30, False),
        ([0.040, 1.0] + [0.040] * 30, False),
        ([0.001, 0.001, 1.4] * 10, False),
        ([1.0] + [0.001] * 30, False),
        ([0.001] + [0.150] * 6, True),
        ([0.001, 0.7, 0.37], True),
        ([0.001, 3.0, 0.001] + [0.1] * 3, True),
    ],
    ids=[
        "cut",
        "long cut",
        "cut amid delayed acknowledgments",
        "many cuts",
        "cut during the handshake",
        "new route",
        "burst in a queue",
        "slow after a cut",
    ],
)
def test_an_outage_is_not_a_long_round_trip(round_trips_s: list[float], is_slow: bool) -> None:
    """The average follows RFC 6298, and is sampled several times after each measurement."""
    detector, smoothed_s, results = SlowPathDetector(), round_trips_s[0], []
    for now_s, round_trip_s in enumerate(round_trips_s):
        smoothed_s += (round_trip_s - smoothed_s) / 8
        results += [detector.observe(LAN._replace(round_trip_s=smoothed_s), now_s) for _ in range(4)]
    assert any(results) == is_slow
