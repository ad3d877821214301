"""Tests real transports on loopback: ordered, at-most-once delivery, aliases and redialing."""

import asyncio
import gc
import socket

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import EndpointError
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import address_recheck, connector, dial_scheduler, link_opener, peer_state
from kvgossip.runtime.transport.rejection_messages import peer_label
from kvgossip.runtime.transport.send_queue import BULK_BYTES_MAX
from kvgossip.runtime.transport.websocket import PeerDialer, PeerSocket
from tests.runtime.peers import NEVER_S, LoopbackPeer
from tests.waiting import until_async


async def test_a_frame_arrives_with_the_advertised_address_of_its_sender() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second, b"there")
        await until_async(lambda: second.received == [(first.address, b"there")])
        second.send(first, b"back")
        await until_async(lambda: first.received == [(second.address, b"back")])
        assert first.connected == {second.address: 1}
        assert second.connected == {first.address: 1}
        assert first.transport.counters()["dials"] == 1
        assert second.transport.counters()["dials"] == 0


def test_first_frame_dials_immediately_at_any_clock_resolution() -> None:
    """uvloop's clock has millisecond resolution, while asyncio's advances between any two reads."""

    async def main() -> None:
        async with LoopbackPeer() as first, LoopbackPeer() as second:
            first.send(second)
            assert first.transport.counters()["dials"] == 1

    asyncio.run(main())


async def test_frames_of_a_lane_arrive_in_order_without_duplicates() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        frames = [b"%d" % index * 50 for index in range(3_000)]
        # Both peers share a loop, so nothing is read during a burst. gVisor's TCP can stall once about 1,300
        # segments are unread, and a link that is aborted for that may lose frames.
        for end in (1_000, 2_000, 3_000):
            for frame in frames[end - 1_000 : end]:
                first.send(second, frame)
            await until_async(lambda end=end: len(second.received) >= end)
        assert second.frames == frames


async def test_peer_dialed_by_an_alias_is_reachable_under_both_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(address_recheck, "ALIAS_DELAY_S_MIN", NEVER_S)
    async with LoopbackPeer() as first, LoopbackPeer(name="localhost") as second:
        first.send(second.bound_address, b"by its seed name")
        await until_async(lambda: len(second.received) == 1)
        first.send(second.address, b"by its own name")
        first.send(second.bound_address, b"again")
        await until_async(lambda: second.frames == [b"by its seed name", b"by its own name", b"again"])
        assert first.connected == {second.bound_address: 1, second.address: 1}
        second.send(first, b"back")
        await until_async(lambda: first.received == [(second.address, b"back")])
        assert first.transport.counters()["dials"] == 1


async def test_frames_for_an_address_that_led_to_this_node_cause_no_dial(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(address_recheck, "SELF_DELAY_S_MIN", NEVER_S)
    async with LoopbackPeer(name="localhost") as first:
        first.send(first.bound_address)
        await until_async(lambda: first.transport.is_self(first.bound_address))
        assert first.event_names() == ["peer-is-self"]
        dials = first.transport.counters()["dials"]
        first.send(first.bound_address)
        await until_async(lambda: first.failed[first.bound_address] >= 1)
        assert first.transport.counters()["dials"] == dials
        assert not first.received


@pytest.mark.slow
@pytest.mark.usefixtures("undelayed_mismatch_log")
async def test_cluster_and_secret_mismatches_are_logged_once_on_both_sides() -> None:
    async with (
        LoopbackPeer(cluster="blue") as blue,
        LoopbackPeer(cluster="green") as green,
        LoopbackPeer(cluster="green", secret=b"0123456789abcdef") as other,
    ):
        blue.send(green)
        other.send(green)
        await until_async(lambda: bool(blue.events and other.events) and len(green.events) == 2)
        assert blue.failed == {green.address: 1}
        assert "'green'" in str(blue.events[0].fields["reason"])
        assert "secret" in str(other.events[0].fields["reason"])
        assert {event.name for event in green.events} == {"peer-refused"}
        for _ in range(3):  # further sends log nothing
            blue.send(green)
        await until_async(lambda: blue.failed[green.address] >= 2)
        assert len(blue.events) == 1
        assert not green.received
        assert not green.connected


@pytest.mark.parametrize(
    ("advertised", "remote", "label"),
    [
        ("n2:7701", "10.0.0.2", "n2:7701"),
        ("127.0.0.1:7711", "127.0.0.1", "127.0.0.1:7711"),
        ("127.0.0.1:7711", "::ffff:127.0.0.1", "127.0.0.1:7711"),
        ("127.0.0.1:7701", "10.0.0.2", "10.0.0.2"),
        ("127.0.0.1:7701", "::ffff:10.0.0.2", "10.0.0.2"),
        ("localhost:7701", "fd78::2", "fd78::2"),
        (None, "10.0.0.2", "10.0.0.2"),
        ("127.0.0.1:7701", "unknown", "unknown"),
    ],
)
def test_rejected_remote_node_is_not_logged_under_loopback(
    advertised: str | None, remote: str, label: str
) -> None:
    assert peer_label(None if advertised is None else Address(advertised), remote) == label


async def test_rejected_dial_leaks_no_connection() -> None:
    """aiohttp warns about each leaked connection, which the node would log as an error."""
    errors: list[object] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: errors.append(context["message"]))
    async with LoopbackPeer(cluster="green") as green, LoopbackPeer(cluster="blue") as blue:
        blue.send(green.address)
        await until_async(lambda: blue.event_names() == ["peer-refused"])
        gc.collect()
        assert not errors


async def test_closed_port_fails_without_a_timeout_and_is_redialed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(link_opener, "OPENING_TIMEOUT_S", NEVER_S)
    async with LoopbackPeer() as first:
        async with LoopbackPeer() as gone:
            pass
        first.send(gone.address)
        await until_async(lambda: first.failed[gone.address] == 1)
        first.send(gone.address)
        await until_async(lambda: first.failed[gone.address] == 2)
        assert first.event_names() == ["peer-unreachable"]
        state, now_s = first.transport._peers[gone.address], asyncio.get_running_loop().time()
        assert state.next_dial_s < now_s + 2, "the next dial is scheduled without a long backoff"
        async with LoopbackPeer(port=gone.port) as restarted:
            state.next_dial_s = now_s
            await until_async(lambda: first.connected[gone.address] == 1)
            first.send(restarted, b"now")
            await until_async(lambda: restarted.frames == [b"now"])
            assert first.event_names() == ["peer-unreachable", "peer-reached"]


@pytest.mark.usefixtures("quick_redial")
def test_port_that_was_never_open_gets_the_loopback_hint(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first node of a cluster may have started without seeds, and so listens only on loopback."""
    monkeypatch.setattr(connector, "is_loopback_address", lambda address: False)
    hint = "If it is running, it may be listening on loopback only; start it with --seeds"

    async def main() -> None:
        async with LoopbackPeer() as first:
            async with LoopbackPeer() as never_reached:
                pass
            first.send(never_reached)
            await until_async(lambda: bool(first.events))
            assert hint in str(first.events[0].fields["reason"])
            async with LoopbackPeer() as once_reached:
                first.send(once_reached)
                await until_async(lambda: first.connected[once_reached.address] == 1)
            first.send(once_reached)
            await until_async(lambda: "peer-unreachable" in [event.name for event in first.events[1:]])
            assert hint not in str(first.events[-1].fields["reason"])

    run(main())


async def test_queue_overflow_is_reported_and_the_other_frames_arrive() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        frame = b"x" * (512 << 10)
        count = BULK_BYTES_MAX // len(frame) + 4
        for index in range(count):
            first.send(second, b"%d" % index + frame, is_bulk=True)
        await until_async(lambda: first.failed[second.address] == 1)
        dropped = first.transport.counters()["frames_dropped"]
        assert dropped >= 4
        await until_async(lambda: len(second.received) == count - dropped)


async def test_control_overtakes_bulk() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        for index in range(6):
            first.send(second, b"bulk%d" % index + b"x" * 500_000, is_bulk=True)
        first.send(second, b"control")
        await until_async(lambda: len(second.received) == 7)
        assert second.frames[0] == b"control"


async def test_recovery_of_an_unreachable_alias_is_logged_under_that_alias(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.1)
    second = LoopbackPeer(name="localhost")  # listening, but not accepting yet
    async with LoopbackPeer() as first:
        first.send(second.bound_address)
        await until_async(lambda: first.event_names() == ["peer-unreachable"])
        async with second:
            await until_async(lambda: first.event_names() == ["peer-unreachable", "peer-reached"])
            assert first.events[-1].fields["peer"] == second.bound_address
            assert first.transport.connected_peers() == [second.address]


async def test_stop_flushes_queued_frames() -> None:
    async with LoopbackPeer() as second:
        async with LoopbackPeer() as first:
            first.send(second)
            await until_async(lambda: len(second.frames) == 1)
            for index in range(100):
                first.send(second, b"%d" % index)
        await until_async(lambda: len(second.frames) == 101)


async def test_a_name_that_does_not_resolve_is_an_unreachable_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: str, *args: object, **options: object) -> object:
        if host == "no-such-host.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return real_getaddrinfo(host, *args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)  # avoids a real DNS query
    async with LoopbackPeer() as first:
        for bad in ("no-such-host.invalid:7701", "not an address", "127.0.0.1:0"):
            first.send(Address(bad))
        await until_async(lambda: len(first.failed) == 3)
        assert set(first.event_names()) == {"peer-unreachable"}


async def test_subnet_is_never_dialed() -> None:
    """In a URL it would be another host, port 80, and a path."""
    dialer = PeerDialer(DnsResolver())
    with pytest.raises(EndpointError, match="is a subnet"):
        await dialer.connect(Address("127.0.0.0/8:7701"))
    await dialer.close()


@pytest.mark.parametrize("hangs", [False, True], ids=["its port is closed", "its packets are dropped"])
async def test_one_reconnected_peer_triggers_a_redial_of_all_others(
    monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    monkeypatch.setattr(connector, "RETRY_S", NEVER_S)
    monkeypatch.setattr(dial_scheduler, "OVERLAP_INTERVAL_S", NEVER_S)
    monkeypatch.setattr(dial_scheduler, "STARVED_S", NEVER_S)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.3)
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_LAG_FACTOR", 0)
    monkeypatch.setattr(dial_scheduler, "CONNECT_ROUND_TRIPS", 0)
    async with LoopbackPeer() as first, LoopbackPeer() as second, LoopbackPeer() as third:
        dialer = first.transport._connector._opener._dialer
        connect, is_partitioned = dialer.connect, True

        async def through_partition(address: Address, *others) -> PeerSocket:
            if is_partitioned and hangs and address == third.address:
                await asyncio.Event().wait()
            if is_partitioned:
                raise ConnectionRefusedError
            return await connect(address, *others)

        monkeypatch.setattr(dialer, "connect", through_partition)
        first.send(second)
        first.send(third)
        await until_async(lambda: bool(first.failed[second.address] and first.failed[third.address]))
        is_partitioned = False
        second.send(first)
        await until_async(lambda: set(first.transport.connected_peers()) == {second.address, third.address})
