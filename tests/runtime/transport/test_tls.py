"""Links with TLS: who gets one, which certificate the proof covers, and what the others are told."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport import websocket as websocket_module
from kvgossip.runtime.transport.websocket import OPENINGS_MAX, NoTlsError, PeerDialler, PeerSocket
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from kvgossip.security.tls.contexts import PortTls, RenewableTls
from tests.middleboxes import Decrypter
from tests.runtime.nodes import Loopback
from tests.runtime.peers import Peer, until
from tests.security.certificates import write_authority, write_certificate


def tls(
    folder: Path, name: str = "node", *, is_required: bool = True, by: str = "one", ca: str | None = None
) -> PortTls:
    """The TLS of a port with a new certificate."""
    path = write_certificate(folder / f"{name}.pem", by=by)
    files = CertificateFiles(path, ca=None if ca is None else write_authority(folder, ca))
    return RenewableTls("nodes", files, is_required=is_required, report=lambda name, fields: None)


@pytest.mark.linux
@pytest.mark.parametrize("run", [run, asyncio.run])
def test_frames_travel_in_both_directions_in_order(
    tmp_path: Path, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    async def main() -> None:
        async with Peer(tls=tls(tmp_path, "a")) as one, Peer(tls=tls(tmp_path, "b")) as two:
            frames = [b"%d" % number * 50 for number in range(3_000)]
            for frame in frames:
                one.send(two, frame)
            await until(lambda: len(two.received) == len(frames))
            assert two.frames == frames
            two.send(one, b"back")
            await until(lambda: one.frames == [b"back"])
            assert one.transport.counters()["dials"] == 1
            assert one.transport.round_trips_s()[two.address] > 0, "the kernel still tells about the link"
            assert not one.events
            assert not two.events

    run(main())


@pytest.mark.parametrize("run", [run, asyncio.run])
def test_control_overtakes_bulk(tmp_path: Path, run: Callable[[Coroutine[None, None, None]], None]) -> None:
    async def main() -> None:
        async with Peer(tls=tls(tmp_path, "a")) as one, Peer(tls=tls(tmp_path, "b")) as two:
            for number in range(6):
                one.send(two, b"bulk%d" % number + b"x" * 500_000, is_bulk=True)
            one.send(two, b"control")
            await until(lambda: len(two.received) == 7)
            assert two.frames[0] == b"control"

    run(main())


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("dialler", "acceptor", "is_encrypted"),
    [
        ("none", "allow", False),
        ("allow", "none", False),
        ("allow", "allow", True),
        ("allow", "require", True),
        ("require", "allow", True),
    ],
)
def test_a_cluster_that_changes_over_stays_together(
    tmp_path: Path, dialler: str, acceptor: str, is_encrypted: bool
) -> None:
    def tls_of(mode: str, name: str) -> PortTls | None:
        return None if mode == "none" else tls(tmp_path, name, is_required=mode == "require")

    async def main() -> None:
        async with Peer(tls=tls_of(dialler, "a")) as one, Peer(tls=tls_of(acceptor, "b")) as two:
            one.send(two, b"there")
            await until(lambda: two.frames == [b"there"])
            names = [*one.event_names(), *two.event_names()]
            assert names == ([] if is_encrypted else ["peer-without-tls"])

    run(main())


def test_a_node_without_tls_is_told_why_it_gets_no_link(tmp_path: Path) -> None:
    async def main() -> None:
        async with Peer() as plain, Peer(tls=tls(tmp_path)) as strict:
            plain.send(strict)
            await until(lambda: bool(plain.events and strict.events))
            assert plain.events[0].fields["reason"] == (
                "refused by the peer: it requires TLS: give this node --tls-cert"
            )
            assert "this node requires: give that node --tls-cert" in str(strict.events[0].fields["reason"])
            assert not strict.received
        async with Peer() as plain, Peer(tls=tls(tmp_path)) as strict:
            strict.send(plain)
            await until(lambda: bool(strict.events))
            assert "it does not use TLS; give it --tls-cert" in str(strict.events[0].fields["reason"])

    run(main())


@pytest.mark.long
def test_with_an_authority_only_nodes_that_it_has_signed_get_a_link(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            Peer(tls=tls(tmp_path, "a", ca="one")) as one,
            Peer(tls=tls(tmp_path, "b", ca="one")) as two,
            Peer(tls=tls(tmp_path, "c", by="two", ca="two")) as stranger,
            Peer(tls=tls(tmp_path, "d", by="two")) as careless,
        ):
            one.send(two, b"there")
            await until(lambda: two.frames == [b"there"])
            stranger.send(one)
            await until(lambda: bool(stranger.events))
            assert "does not accept its certificate" in str(stranger.events[0].fields["reason"])
            careless.send(one)
            await until(lambda: bool(careless.events))
            assert "signed by the peer's --tls-ca" in str(careless.events[0].fields["reason"])
            assert not one.received

    run(main())


@pytest.mark.sampled(3)
@pytest.mark.usefixtures("quick_vote")
@pytest.mark.parametrize("run", [run, asyncio.run])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
@pytest.mark.parametrize("ca", [None, "one"])
def test_a_relay_with_the_certificate_and_key_of_a_node_gets_no_link(
    tmp_path: Path,
    ca: str | None,
    version: ssl.TLSVersion,
    run: Callable[[Coroutine[None, None, None]], None],
) -> None:
    """A load balancer has them. The two nodes do get a link without it, in either version of TLS."""

    async def main() -> None:
        of_one, of_two = tls(tmp_path, "a", ca=ca), tls(tmp_path, "b", ca=ca)
        copied = Certificate.load(CertificateFiles(tmp_path / "b.pem"))
        for context in (of_one.client_context, copied.client):
            context.maximum_version = version
        secret = b"a secret for this test"
        async with (
            Peer(secret=secret, tls=of_one) as one,
            Peer(secret=secret, tls=of_two) as two,
            Decrypter(two.address, copied) as relay,
        ):
            one.send(relay.address, b"a value")
            await until(lambda: bool(two.frames or (one.events and two.events)))
            assert b"kvgossip" in relay.seen, "the relay has read the handshake"
            assert not one.connected
            assert not two.connected
            for peer in (one, two):
                assert " decrypts " in str(peer.events[0].fields["reason"])
            one.send(two, b"direct")
            await until(lambda: two.frames == [b"direct"])

    run(main())


def test_an_authority_may_be_given_to_one_node_after_the_other(tmp_path: Path) -> None:
    """Links in both directions are encrypted meanwhile: a node shows its certificate to who asks for it."""

    async def main() -> None:
        async with (
            Peer(tls=tls(tmp_path, "a", is_required=False, ca="one")) as asking,
            Peer(tls=tls(tmp_path, "b", is_required=False)) as other,
        ):
            other.send(asking, b"there")
            await until(lambda: asking.frames == [b"there"])
            assert [*asking.event_names(), *other.event_names()] == []

    run(main())


def test_a_certificate_that_has_ended_is_refused_with_the_advice_to_renew_it(tmp_path: Path) -> None:
    ended = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ended.load_cert_chain(write_certificate(tmp_path / "ended.pem", ends=datetime(2021, 1, 1, tzinfo=UTC)))

    async def main() -> None:
        server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0, ssl=ended)
        dialler = PeerDialler(Names(), tls(tmp_path, ca="one"))
        with pytest.raises(NoTlsError, match=r"certificate has expired\); renew it there"):
            await dialler.connect(Endpoint.of(server.sockets[0]).address)
        await dialler.close()
        server.close()

    run(main())


def test_both_sides_see_the_certificate_of_this_very_connection(tmp_path: Path) -> None:
    """Also if the accepting side has renewed it meanwhile."""
    port = tls(tmp_path)

    async def main() -> None:
        accepted: list[PeerSocket] = []
        async with Peer(tls=port) as one:
            accept = one.transport._listener._accept

            async def note(sock: PeerSocket, remote: str, mark_open: Callable[[], None]) -> None:
                accepted.append(sock)
                await accept(sock, remote, mark_open)

            one.transport._listener._accept = note
            dialler = PeerDialler(Names(), tls(tmp_path, "other"))
            before = await dialler.connect(one.dialled)
            write_certificate(tmp_path / "node.pem")
            port.renew()
            after = await dialler.connect(one.dialled)
            await until(lambda: len(accepted) == 2)
            hashes = [sock.certificate_hash for sock in (before, after)]
            assert [len(one) for one in hashes] == [32, 32]
            assert hashes[0] != hashes[1]
            assert [sock.certificate_hash for sock in accepted] == hashes
            before.abort()
            after.abort()
            await dialler.close()

    run(main())


@pytest.mark.usefixtures("quick_vote")
def test_whoever_decrypts_between_two_nodes_gets_no_link(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            Peer(tls=tls(tmp_path, "a")) as one,
            Peer(tls=tls(tmp_path, "b")) as two,
            Decrypter(two.address) as between,
        ):
            one.send(between.address)
            await until(lambda: bool(one.events))
            assert "decrypts" in str(one.events[0].fields["reason"])
            assert not one.connected
            assert not two.connected

    run(main())


def test_the_question_for_names_is_asked_and_answered_under_tls_alone(tmp_path: Path) -> None:
    async def main() -> None:
        async with Peer(tls=tls(tmp_path, "a")) as one, Peer(tls=tls(tmp_path, "b")) as two, Peer() as plain:
            there = Endpoint.parse(two.dialled)
            assert await one.transport.name_question.ask(there, "localhost")
            assert await plain.transport.name_question.ask(there, "localhost") is None

    run(main())


def test_handshakes_that_never_end_are_bounded_in_time_and_number(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(websocket_module, "OPENING_TIMEOUT_S", 1.0)

    async def main() -> None:
        async with Peer(tls=tls(tmp_path, "a")) as one, Peer(tls=tls(tmp_path, "b")) as two:
            strangers = [socket.create_connection(("127.0.0.1", one.port)) for _ in range(OPENINGS_MAX + 9)]
            for stranger in strangers[::2]:
                stranger.send(b"\x16\x03\x01")
            await until(lambda: one.transport.counters()["openings_failed"] == 9)
            two.send(one, b"through")
            await until(lambda: one.frames == [b"through"])
            await until(lambda: one.transport.counters()["openings_failed"] == len(strangers), timeout_s=4)
            for stranger in strangers:
                stranger.close()

    run(main())


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"tls": "allow"}, "tls requires a certificate: add --tls-cert"),
        ({"tls_ca": Path("ca.pem")}, "tls-ca requires a certificate"),
        ({"tls_key": Path("a.key"), "peer_tls_cert": Path("b.pem")}, "tls-key requires a certificate"),
        ({"tls": "maybe", "tls_cert": Path("a.pem")}, "'maybe' is neither allow nor require"),
    ],
)
def test_settings_that_would_protect_nothing_are_refused(given: dict[str, object], said: str) -> None:
    with pytest.raises(SettingsError, match=said):
        Settings(**given)  # type: ignore[arg-type]


def test_a_node_does_not_start_with_a_certificate_that_cannot_be_used(tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(SettingsError, match=r"peer-tls-cert .*none\.pem cannot be read: No such file"):
            Loopback("n1", peer_tls_cert=tmp_path / "none.pem")

    run(main())


def test_a_node_knows_when_the_certificate_of_each_port_ends(tmp_path: Path) -> None:
    async def main() -> None:
        both = Loopback("n1", tls_cert=write_certificate(tmp_path / "a.pem"))
        assert [port for port, *_ in both.certificate_terms()] == ["clients", "nodes"]
        only_nodes = Loopback("n1", peer_tls_cert=tmp_path / "a.pem")
        assert only_nodes.certificate_terms() == both.certificate_terms()[1:]
        assert Loopback("n1").certificate_terms() == []

    run(main())


@pytest.mark.parametrize(("host", "is_told"), [("127.0.0.1", False), ("0.0.0.0", True)])
def test_a_port_that_is_open_to_other_machines_is_a_loud_warning(host: str, is_told: bool) -> None:
    async def main() -> None:
        node = Loopback("n1", listen=f"{host}:0")
        await node.start()
        await node.stop()
        assert ("port-is-open" in node.logged()) == is_told

    run(main())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("run", [run, asyncio.run])
@pytest.mark.parametrize("is_dialler_first", [False, True])
def test_a_link_that_the_peer_has_closed_can_be_closed_and_queried(
    tmp_path: Path, run: Callable[[Coroutine[None, None, None]], None], is_dialler_first: bool
) -> None:
    """This happens when nodes stop together. asyncio's TLS transport is unusable after a second close."""

    async def main() -> None:
        async with Peer(tls=tls(tmp_path, "a")) as one, Peer(tls=tls(tmp_path, "b")) as two:
            one.send(two, b"there")
            await until(lambda: bool(two.received))
            peers = [one.transport._peers[two.address], two.transport._peers[one.address]]
            links = [peer.link for peer in peers if peer.link is not None]
            first, second = links if is_dialler_first else reversed(links)
            await first.close()
            await until(lambda: all(peer.link is None for peer in peers))
            await second.close()
            await first.close()
            await until(lambda: first.ends is None and second.ends is None)
            assert (first.round_trip_s, second.round_trip_s) == (None, None)

    run(main())
