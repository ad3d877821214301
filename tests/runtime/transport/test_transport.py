"""Frames between real transports on loopback: in order, once, and under the right address."""

import asyncio
import gc
import socket

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import EndpointError
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import peer_state as peer_module
from kvgossip.runtime.transport import transport as transport_module
from kvgossip.runtime.transport.rejection_messages import place_of
from kvgossip.runtime.transport.send_queue import BULK_BYTES_MAX
from kvgossip.runtime.transport.websocket import PeerDialler, PeerSocket
from tests.runtime.peers import Peer, run_with_two, until


def test_a_frame_arrives_with_the_advertised_address_of_its_sender() -> None:
    async def main(one: Peer, two: Peer) -> None:
        one.send(two, b"there")
        await until(lambda: two.received == [(one.address, b"there")])
        two.send(one, b"back")
        await until(lambda: one.received == [(two.address, b"back")])
        assert one.connected == {two.address: 1}
        assert two.connected == {one.address: 1}
        assert one.transport.counters()["dials"] == 1
        assert two.transport.counters()["dials"] == 0

    run_with_two(main)


def test_the_first_frame_for_a_peer_dials_it_at_once_however_fine_the_clock_is() -> None:
    """The time of uvloop stands still for a millisecond, that of asyncio's own loop never does."""

    async def main() -> None:
        async with Peer() as one, Peer() as two:
            one.send(two)
            assert one.transport.counters()["dials"] == 1

    asyncio.run(main())


def test_frames_of_a_lane_keep_their_order_and_none_is_doubled() -> None:
    async def main(one: Peer, two: Peer) -> None:
        frames = [b"%d" % number * 50 for number in range(3_000)]
        for frame in frames:
            one.send(two, frame)
        await until(lambda: len(two.received) >= len(frames))
        assert two.frames == frames

    run_with_two(main)


def test_a_peer_that_is_dialled_by_another_name_is_reached_by_both() -> None:
    async def main() -> None:
        async with Peer() as one, Peer(name="localhost") as two:
            one.send(two.dialled, b"by its seed name")
            await until(lambda: len(two.received) == 1)
            one.send(two.address, b"by its own name")
            one.send(two.dialled, b"again")
            await until(lambda: two.frames == [b"by its seed name", b"by its own name", b"again"])
            assert one.connected == {two.dialled: 1, two.address: 1}
            two.send(one, b"back")
            await until(lambda: one.received == [(two.address, b"back")])
            assert one.transport.counters()["dials"] == 1

    run(main())


def test_a_node_that_reaches_itself_never_tries_that_address_again() -> None:
    async def main() -> None:
        async with Peer(name="localhost") as one:
            one.send(one.dialled)
            await until(lambda: one.transport.is_own(one.dialled))
            assert one.event_names() == ["peer-is-self"]
            dials = one.transport.counters()["dials"]
            one.send(one.dialled)
            await until(lambda: one.failed[one.dialled] >= 1)
            assert one.transport.counters()["dials"] == dials
            assert not one.received

    run(main())


@pytest.mark.long
def test_another_cluster_and_another_secret_are_refused_once_for_the_log_on_both_sides() -> None:
    async def main() -> None:
        async with (
            Peer(cluster="blue") as blue,
            Peer(cluster="green") as green,
            Peer(cluster="green", secret=b"0123456789abcdef") as other,
        ):
            blue.send(green)
            other.send(green)
            await until(lambda: bool(blue.events and other.events) and len(green.events) == 2)
            assert blue.failed == {green.address: 1}
            assert "'green'" in str(blue.events[0].fields["reason"])
            assert "secret" in str(other.events[0].fields["reason"])
            assert {event.name for event in green.events} == {"peer-refused"}
            for _ in range(3):  # tries that are not due yet are not logged either
                blue.send(green)
            await until(lambda: blue.failed[green.address] >= 2)
            assert len(blue.events) == 1
            assert not green.received
            assert not green.connected

    run(main())


@pytest.mark.parametrize(
    ("advertised", "remote", "shown"),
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
def test_a_refused_node_of_another_machine_is_not_said_to_be_on_this_one(
    advertised: str | None, remote: str, shown: str
) -> None:
    assert place_of(None if advertised is None else Address(advertised), remote) == shown


def test_a_try_that_was_refused_leaves_no_connection_behind() -> None:
    """aiohttp complains of each that the garbage collector finds, and the log would call that an error."""

    async def main() -> None:
        complaints: list[object] = []
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: complaints.append(context["message"]))
        async with Peer(cluster="green") as green, Peer(cluster="blue") as blue:
            blue.send(green.address)
            await until(lambda: blue.event_names() == ["peer-refused"])
            gc.collect()
            assert not complaints

    run(main())


def test_a_refused_port_is_noticed_at_once_and_its_return_within_two_seconds() -> None:
    async def main() -> None:
        async with Peer() as one:
            async with Peer() as gone:
                pass
            one.send(gone.address)
            await until(lambda: one.failed[gone.address] == 1, timeout_s=1)
            one.send(gone.address)
            await until(lambda: one.failed[gone.address] == 2, timeout_s=1)
            assert one.event_names() == ["peer-unreachable"]
            async with Peer(port=gone.port) as back:
                await until(lambda: one.connected[gone.address] == 1, timeout_s=2.5)
                one.send(back, b"now")
                await until(lambda: back.frames == [b"now"])
                assert one.event_names() == ["peer-unreachable", "peer-reached"]

    run(main())


def test_of_a_port_that_was_never_open_loopback_is_suspected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first node of a cluster may have been started without seeds, so only its own machine reaches it."""
    monkeypatch.setattr(transport_module, "is_only_here", lambda address: False)
    hint = "If it is running, it may be listening on loopback only; start it with --seeds"

    async def main() -> None:
        async with Peer() as one:
            async with Peer() as never:
                pass
            one.send(never)
            await until(lambda: bool(one.events))
            assert hint in str(one.events[0].fields["reason"])
            async with Peer() as once:
                one.send(once)
                await until(lambda: one.connected[once.address] == 1)
            one.send(once)
            await until(lambda: "peer-unreachable" in [event.name for event in one.events[1:]])
            assert hint not in str(one.events[-1].fields["reason"])

    run(main())


def test_what_overflows_a_queue_is_reported_and_the_rest_arrives() -> None:
    async def main(one: Peer, two: Peer) -> None:
        frame = b"x" * (512 << 10)
        count = BULK_BYTES_MAX // len(frame) + 4
        for number in range(count):
            one.send(two, b"%d" % number + frame, is_bulk=True)
        await until(lambda: one.failed[two.address] == 1)
        dropped = one.transport.counters()["frames_dropped"]
        assert dropped >= 4
        await until(lambda: len(two.received) == count - dropped)

    run_with_two(main)


def test_control_overtakes_bulk() -> None:
    async def main(one: Peer, two: Peer) -> None:
        for number in range(6):
            one.send(two, b"bulk%d" % number + b"x" * 500_000, is_bulk=True)
        one.send(two, b"control")
        await until(lambda: len(two.received) == 7)
        assert two.frames[0] == b"control"

    run_with_two(main)


def test_a_name_that_could_not_be_reached_is_told_to_be_reached_under_the_address_behind_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.1)

    async def main() -> None:
        two = Peer(name="localhost")  # it listens, and answers nothing yet
        async with Peer() as one:
            one.send(two.dialled)
            await until(lambda: one.event_names() == ["peer-unreachable"])
            async with two:
                await until(lambda: one.event_names() == ["peer-unreachable", "peer-reached"])
                assert one.events[-1].fields["peer"] == two.dialled
                assert one.transport.linked() == [two.address]

    run(main())


def test_stopping_sends_what_is_queued() -> None:
    async def main() -> None:
        async with Peer() as two:
            async with Peer() as one:
                one.send(two)
                await until(lambda: len(two.frames) == 1)
                for number in range(100):
                    one.send(two, b"%d" % number)
            await until(lambda: len(two.frames) == 101)

    run(main())


def test_a_name_that_does_not_resolve_is_an_unreachable_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    system = socket.getaddrinfo

    def getaddrinfo(host: str, *args: object, **options: object) -> object:
        if host == "no-such-host.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return system(host, *args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)  # no name server is asked

    async def main() -> None:
        async with Peer() as one:
            for bad in ("no-such-host.invalid:7701", "not an address", "127.0.0.1:0"):
                one.send(Address(bad))
            await until(lambda: len(one.failed) == 3)
            assert set(one.event_names()) == {"peer-unreachable"}

    run(main())


def test_a_subnet_is_never_dialled() -> None:
    """In a URL it would be another host, port 80, and a path."""

    async def main() -> None:
        dialler = PeerDialler(Names())
        with pytest.raises(EndpointError, match="is a subnet"):
            await dialler.connect(Address("127.0.0.0/8:7701"))
        await dialler.close()

    run(main())


@pytest.mark.parametrize("hangs", [False, True], ids=["its port is closed", "its packets are dropped"])
def test_when_one_peer_is_back_the_others_are_tried_at_once(
    monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    monkeypatch.setattr(transport_module, "RETRY_S", 60.0)
    monkeypatch.setattr(transport_module, "OVERLAP_S", 60.0)
    monkeypatch.setattr(transport_module, "STARVED_S", 60.0)
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.3)
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_LATE", 0)
    monkeypatch.setattr(transport_module, "CONNECT_ROUND_TRIPS", 0)

    async def main() -> None:
        async with Peer() as one, Peer() as two, Peer() as three:
            dialler = one.transport._openings._dialler
            connect, is_cut = dialler.connect, True

            async def through_cut(address: Address) -> PeerSocket:
                if is_cut and hangs and address == three.address:
                    await asyncio.Event().wait()
                if is_cut:
                    raise ConnectionRefusedError
                return await connect(address)

            monkeypatch.setattr(dialler, "connect", through_cut)
            one.send(two)
            one.send(three)
            await until(lambda: bool(one.failed[two.address] and one.failed[three.address]))
            is_cut = False
            two.send(one)
            await until(lambda: set(one.transport.linked()) == {two.address, three.address})

    run(main())
