"""Tests peer links over TLS: negotiation, CAs, channel binding and error messages."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport import websocket
from kvgossip.runtime.transport.websocket import (
    PeerDialer,
    PeerSocket,
    TlsConnectError,
)
from kvgossip.security.tls.certificate import Certificate, CertificateFiles
from kvgossip.security.tls.contexts import PortTls, ReloadableTls
from tests.middleboxes import Decrypter
from tests.runtime.nodes import LoopbackNode
from tests.runtime.peers import NEVER_S, LoopbackPeer
from tests.security.certificates import write_authority, write_certificate
from tests.suites import cases
from tests.waiting import until_async


def tls(
    directory: Path,
    name: str = "node",
    *,
    is_required: bool = True,
    issuer: str = "one",
    ca: str | None = None,
) -> PortTls:
    """Return a port's TLS configuration with a new certificate."""
    path = write_certificate(directory / f"{name}.pem", issuer=issuer)
    files = CertificateFiles(path, ca=None if ca is None else write_authority(directory, ca))
    return ReloadableTls("nodes", files, is_required=is_required, report=lambda name, fields: None)


@pytest.mark.linux
@pytest.mark.parametrize("run", [run, asyncio.run])
async def test_frames_travel_in_both_directions_in_order(
    tmp_path: Path, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a")) as first,
        LoopbackPeer(tls=tls(tmp_path, "b")) as second,
    ):
        frames = [b"%d" % index * 50 for index in range(3_000)]
        for frame in frames:
            first.send(second, frame)
        await until_async(lambda: len(second.received) == len(frames))
        assert second.frames == frames
        second.send(first, b"back")
        await until_async(lambda: first.frames == [b"back"])
        assert first.transport.counters()["dials"] == 1
        assert first.transport.round_trips_s()[second.address] > 0, "the kernel still tells about the link"
        assert not first.events
        assert not second.events


@pytest.mark.parametrize("run", [run, asyncio.run])
async def test_control_overtakes_bulk(
    tmp_path: Path, run: Callable[[Coroutine[None, None, None]], None]
) -> None:
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a")) as first,
        LoopbackPeer(tls=tls(tmp_path, "b")) as second,
    ):
        for index in range(6):
            first.send(second, b"bulk%d" % index + b"x" * 500_000, is_bulk=True)
        first.send(second, b"control")
        await until_async(lambda: len(second.received) == 7)
        assert second.frames[0] == b"control"


@cases(
    ("dialer", "acceptor", "is_encrypted"),
    [
        ("none", "allow", False),
        ("allow", "none", False),
        ("allow", "allow", True),
        ("allow", "require", True),
        ("require", "allow", True),
    ],
    quick=1,
)
async def test_nodes_stay_connected_during_a_migration_to_tls(
    tmp_path: Path, dialer: str, acceptor: str, is_encrypted: bool
) -> None:
    def tls_of(mode: str, name: str) -> PortTls | None:
        return None if mode == "none" else tls(tmp_path, name, is_required=mode == "require")

    async with (
        LoopbackPeer(tls=tls_of(dialer, "a")) as first,
        LoopbackPeer(tls=tls_of(acceptor, "b")) as second,
    ):
        first.send(second, b"there")
        await until_async(lambda: second.frames == [b"there"])
        names = [*first.event_names(), *second.event_names()]
        assert names == ([] if is_encrypted else ["peer-without-tls"])


async def test_plaintext_node_is_rejected_with_the_reason(tmp_path: Path) -> None:
    async with LoopbackPeer() as plain, LoopbackPeer(tls=tls(tmp_path)) as strict:
        plain.send(strict)
        await until_async(lambda: bool(plain.events and strict.events))
        assert "give this node --tls-cert" in str(plain.events[0].fields["reason"])
        assert "give that node --tls-cert" in str(strict.events[0].fields["reason"])
        assert not strict.received
    async with LoopbackPeer() as plain, LoopbackPeer(tls=tls(tmp_path)) as strict:
        strict.send(plain)
        await until_async(lambda: bool(strict.events))
        assert "give it --tls-cert" in str(strict.events[0].fields["reason"])


@pytest.mark.slow
async def test_ca_admits_only_nodes_with_certificates_that_it_signed(tmp_path: Path) -> None:
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a", ca="one")) as first,
        LoopbackPeer(tls=tls(tmp_path, "b", ca="one")) as second,
        LoopbackPeer(tls=tls(tmp_path, "c", issuer="two", ca="two")) as outsider,
        LoopbackPeer(tls=tls(tmp_path, "d", issuer="two")) as without_ca,
    ):
        first.send(second, b"there")
        await until_async(lambda: second.frames == [b"there"])
        outsider.send(first)
        await until_async(lambda: bool(outsider.events))
        assert "its certificate" in str(outsider.events[0].fields["reason"])
        without_ca.send(first)
        await until_async(lambda: bool(without_ca.events))
        assert "peer's --tls-ca" in str(without_ca.events[0].fields["reason"])
        assert not first.received


@pytest.mark.usefixtures("undelayed_mismatch_log")
@cases("run", [run, asyncio.run], quick=1)
@cases("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"], ci=1)
@cases("ca", [None, "one"], quick=1)
async def test_a_relay_with_the_certificate_and_key_of_a_node_gets_no_link(
    tmp_path: Path,
    ca: str | None,
    version: ssl.TLSVersion,
    run: Callable[[Coroutine[None, None, None]], None],
) -> None:
    """A load balancer may have both. A direct connection succeeds in either TLS version."""
    first_tls, second_tls = tls(tmp_path, "a", ca=ca), tls(tmp_path, "b", ca=ca)
    copied = Certificate.load(CertificateFiles(tmp_path / "b.pem"))
    for context in (first_tls.client_context, copied.client):
        context.maximum_version = version
    secret = b"a secret for this test"
    async with (
        LoopbackPeer(secret=secret, tls=first_tls) as first,
        LoopbackPeer(secret=secret, tls=second_tls) as second,
        Decrypter(second.address, copied) as relay,
    ):
        first.send(relay.address, b"a value")
        await until_async(lambda: bool(second.frames or (first.events and second.events)))
        assert b"kvgossip" in relay.seen, "the relay has read the handshake"
        assert not first.connected
        assert not second.connected
        for peer in (first, second):
            assert " decrypts " in str(peer.events[0].fields["reason"])
        first.send(second, b"direct")
        await until_async(lambda: second.frames == [b"direct"])


async def test_ca_can_be_rolled_out_one_node_at_a_time(tmp_path: Path) -> None:
    """Links stay encrypted, because a node presents its client certificate whenever it is requested."""
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a", is_required=False, ca="one")) as with_ca,
        LoopbackPeer(tls=tls(tmp_path, "b", is_required=False)) as other,
    ):
        other.send(with_ca, b"there")
        await until_async(lambda: with_ca.frames == [b"there"])
        assert [*with_ca.event_names(), *other.event_names()] == []


async def test_expired_certificate_is_rejected_with_advice_to_renew_it(tmp_path: Path) -> None:
    expired = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    expired.load_cert_chain(
        write_certificate(tmp_path / "ended.pem", not_after=datetime(2021, 1, 1, tzinfo=UTC))
    )
    server = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0, ssl=expired)
    dialer = PeerDialer(DnsResolver(), tls(tmp_path, ca="one"))
    with pytest.raises(TlsConnectError, match=r"certificate has expired\); renew it there"):
        await dialer.connect(Endpoint.from_socket(server.sockets[0]).address)
    await dialer.close()
    server.close()


async def test_both_sides_hash_the_certificate_of_their_own_connection(tmp_path: Path) -> None:
    """This holds even if the acceptor reloads its certificate in the meantime."""
    port = tls(tmp_path)
    accepted: list[PeerSocket] = []
    async with LoopbackPeer(tls=port) as first:
        accept = first.transport._listener._accept

        async def record(sock: PeerSocket, remote: str, mark_open: Callable[[], None]) -> None:
            accepted.append(sock)
            await accept(sock, remote, mark_open)

        first.transport._listener._accept = record
        dialer = PeerDialer(DnsResolver(), tls(tmp_path, "other"))
        before = await dialer.connect(first.bound_address)
        write_certificate(tmp_path / "node.pem")
        port.reload()
        after = await dialer.connect(first.bound_address)
        await until_async(lambda: len(accepted) == 2)
        hashes = [sock.certificate_hash for sock in (before, after)]
        assert [len(first) for first in hashes] == [32, 32]
        assert hashes[0] != hashes[1]
        assert [sock.certificate_hash for sock in accepted] == hashes
        before.abort()
        after.abort()
        await dialer.close()


@pytest.mark.usefixtures("undelayed_mismatch_log")
async def test_decrypting_relay_gets_no_link(tmp_path: Path) -> None:
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a")) as first,
        LoopbackPeer(tls=tls(tmp_path, "b")) as second,
        Decrypter(second.address) as relay,
    ):
        first.send(relay.address)
        await until_async(lambda: bool(first.events))
        assert "decrypts" in str(first.events[0].fields["reason"])
        assert not first.connected
        assert not second.connected


async def test_remote_lookup_requires_tls_if_the_port_does(tmp_path: Path) -> None:
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a")) as first,
        LoopbackPeer(tls=tls(tmp_path, "b")) as second,
        LoopbackPeer() as plain,
    ):
        endpoint = Endpoint.parse(second.bound_address)
        assert await first.transport.remote_lookup.query(endpoint, "localhost")
        assert await plain.transport.remote_lookup.query(endpoint, "localhost") is None


async def test_stalled_handshakes_time_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "OPENING_TIMEOUT_S", 0.05)
    async with LoopbackPeer(tls=tls(tmp_path, "a")) as first:
        address = ("127.0.0.1", first.port)
        with socket.create_connection(address), socket.create_connection(address) as started:
            started.send(b"\x16\x03\x01")
            await until_async(lambda: first.transport.counters()["openings_failed"] == 2)


async def test_stalled_handshakes_are_bounded_in_number(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(websocket, "OPENING_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(websocket, "PENDING_CONNECTIONS_MAX", 32)  # both ends must fit in 256 open files
    async with (
        LoopbackPeer(tls=tls(tmp_path, "a")) as first,
        LoopbackPeer(tls=tls(tmp_path, "b")) as second,
    ):
        outsiders = [
            socket.create_connection(("127.0.0.1", first.port))
            for _ in range(websocket.PENDING_CONNECTIONS_MAX + 9)
        ]
        for outsider in outsiders[::2]:
            outsider.send(b"\x16\x03\x01")
        await until_async(lambda: first.transport.counters()["openings_failed"] == 9)
        second.send(first, b"through")
        await until_async(lambda: first.frames == [b"through"])
        for outsider in outsiders:
            outsider.close()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"tls": "require"}, "tls requires a certificate: add --tls-cert"),
        ({"tls_ca": Path("ca.pem")}, "tls-ca requires a certificate"),
        ({"tls_key": Path("a.key"), "peer_tls_cert": Path("b.pem")}, "tls-key requires a certificate"),
        ({"tls": "maybe", "tls_cert": Path("a.pem")}, "allow nor require"),
    ],
)
def test_incomplete_tls_settings_are_rejected(settings: dict[str, object], message: str) -> None:
    with pytest.raises(SettingsError, match=message):
        Settings(**settings)  # type: ignore[arg-type]


async def test_a_node_does_not_start_with_a_certificate_that_cannot_be_used(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match=r"peer-tls-cert .*none\.pem.*No such file"):
        LoopbackNode("n1", peer_tls_cert=tmp_path / "none.pem")


async def test_node_reports_the_certificate_validity_of_each_port(tmp_path: Path) -> None:
    both = LoopbackNode("n1", tls_cert=write_certificate(tmp_path / "a.pem"))
    assert [port for port, *_ in both.certificate_terms()] == ["clients", "nodes"]
    only_nodes = LoopbackNode("n1", peer_tls_cert=tmp_path / "a.pem")
    assert only_nodes.certificate_terms() == both.certificate_terms()[1:]
    assert LoopbackNode("n1").certificate_terms() == []


@cases("run", [run, asyncio.run], quick=1)
@cases("is_dialer_first", [False, True], quick=1)
async def test_a_link_that_the_peer_has_closed_can_be_closed_and_queried(
    tmp_path: Path, run: Callable[[Coroutine[None, None, None]], None], is_dialer_first: bool
) -> None:
    """This happens when nodes stop together. asyncio's TLS transport is unusable after a second close."""
    async with LoopbackPeer(tls=tls(tmp_path, "a")) as one, LoopbackPeer(tls=tls(tmp_path, "b")) as two:
        one.send(two, b"there")
        await until_async(lambda: bool(two.received))
        peers = [one.transport._peers[two.address], two.transport._peers[one.address]]
        links = [peer.link for peer in peers if peer.link is not None]
        first, second = links if is_dialer_first else reversed(links)
        await first.close()
        await until_async(lambda: all(peer.link is None for peer in peers))
        await second.close()
        await first.close()
        await until_async(lambda: first.ip_addresses is None and second.ip_addresses is None)
        assert (first.round_trip_s, second.round_trip_s) == (None, None)
