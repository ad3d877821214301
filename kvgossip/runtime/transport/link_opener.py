"""Opens outbound and inbound links, and resolves simultaneous connects to exactly one link.

A duplicate is stopped during the handshake, because closing one of two open links would lose the frames on
it. There are two rules:

1. A dialer sends no PROOF to a process to which it already has a link (``_reserve_peer``). An acceptor
   registers a link when it sends WELCOME, so from then on, its own dials to that peer abort.
2. If both nodes have already sent a PROOF, the dial of the lower address wins (``_break_tie``):

    A (lower address)                          B (higher address)
    sends PROOF on its dial                    sends PROOF on its dial
    gets B's PROOF, and waits for its dial     gets A's PROOF, sends WELCOME, registers the link
    gets WELCOME, registers the link
    answers B's PROOF with DUPLICATE           gets DUPLICATE, and gives up its dial

The first rule does not protect a link that is stuck (``side_dials.py``).
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from os import urandom

from aiohttp import ClientError, WebSocketError, WSMsgType

from kvgossip.errors import KvGossipError
from kvgossip.model.ids import Address
from kvgossip.model.nat_name import NatName
from kvgossip.runtime.addresses.address_discovery import (
    is_public_address,
    is_within_host,
    normalize_ip,
)
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.transport.handlers import DialedEnds, TransportConfig
from kvgossip.runtime.transport.handshake import (
    NONCE_BYTES,
    AddressConflictError,
    DuplicateLinkError,
    HandshakeError,
    LinkHandshake,
    PeerHello,
    TlsMode,
    decode_hello,
    encode_hello,
    encode_rejection,
    plaintext_rejection_reason,
)
from kvgossip.runtime.transport.handshake_pacer import HandshakePacer
from kvgossip.runtime.transport.link import Link
from kvgossip.runtime.transport.rejection_messages import PUBLIC_PEER_WITHOUT_SECRET, address_conflict_reason
from kvgossip.runtime.transport.wan.tuning import LONG_ROUND_TRIP_S
from kvgossip.runtime.transport.websocket import OPENING_TIMEOUT_S, PeerDialer, PeerSocket
from kvgossip.security.tls.certificate import channel_binding

OUTBOUND_WAIT_S = 1.5
"""How long an inbound handshake waits for an outbound one.

It is shorter than ``QUEUE_TIMEOUT_S`` (``peer_state.py``), after which frames that await a link are dropped.
"""
ROUTE_TIMEOUT_S = 1.0
"""How long ``find_route`` waits. A dial may wait for it, so it is shorter than ``QUEUE_TIMEOUT_S`` too."""
_PARTITION_POLL_S = 0.1


class DialPostponedError(KvGossipError):
    """The peer is reachable, but has to wait for its turn. Nothing was sent to it."""


class AddressChangedError(ConnectionError):
    """The dial has revealed NAT, and was given up before the peer accepted this node's former address."""


class OtherSiteError(ConnectionError):
    """The private address in a NAT name leads to this node, or to another node than the name's owner."""


class LinkOpener:
    """Opens links in both directions.

    ``link_to`` returns the open link to an address. ``register_link`` creates a link from an authenticated
    socket, the peer's hello and the address that this node advertised. ``may_replace`` tells whether a dial
    should go on although a link is open. ``handle_route`` is that of ``TransportHandlers``.
    """

    def __init__(
        self,
        hello: PeerHello,
        config: TransportConfig,
        pacer: HandshakePacer,
        *,
        link_to: Callable[[Address], Link | None],
        register_link: Callable[[PeerSocket, PeerHello, Address], Link],
        may_replace: Callable[[Link], bool],
        handle_route: Callable[[DialedEnds], Awaitable[None]],
    ) -> None:
        self._hello = hello
        self._pacer = pacer
        self._secret = config.secret
        self._faults = config.faults
        self._link_to = link_to
        self._register_link = register_link
        self._may_replace = may_replace
        self._handle_route = handle_route
        self._loop = asyncio.get_running_loop()
        self._tls = config.tls
        self._tls_mode = TlsMode.from_config(config.tls)
        self._rejects_public_peers = config.rejects_public_peers
        self._refuse_peer = config.refuse_peer
        self._dialer = PeerDialer(
            config.resolver,
            config.tls,
            rejects_public_peers=config.rejects_public_peers,
            compression=config.policy.compression,
            make_hello=lambda: encode_hello(self._fresh_hello()),
        )
        self._proofs_sent: dict[Address, asyncio.Event] = {}
        """Peers to which an outbound attempt has sent its proof. The event is set when it finishes."""
        self._connecting: dict[Address, list[asyncio.Timeout]] = {}
        """A timeout for each outbound attempt that has no WebSocket yet, used to cancel it."""
        self._waiting_inbound: set[Address] = set()
        """Authenticated inbound peers that are waiting for an outbound attempt to finish."""

    def change_address(self, address: Address) -> None:
        self._hello = replace(self._hello, address=address)

    def is_opening(self, address: Address) -> bool:
        """Return True if a handshake with ``address`` is due or about to finish, so a dial is redundant."""
        is_finishing = address in self._proofs_sent or address in self._waiting_inbound
        return is_finishing or not self._pacer.may_dial(address)

    async def wait_for_welcome(self, address: Address) -> None:
        """Wait briefly for the outcome of a dial that has sent its proof to ``address``, if there is one."""
        dial_done = self._proofs_sent.get(address)
        if dial_done is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(OUTBOUND_WAIT_S):
                    await dial_done.wait()

    async def probe(self, address: Address) -> float | None:
        return await self._dialer.probe(address)

    async def find_route(self, address: Address) -> DialedEnds | None:
        """Dial ``address`` without opening a link. Return None unless the node that advertises it answers."""
        with suppress(HandshakeError, EndpointError, ClientError, OSError, ValueError):
            async with asyncio.timeout(ROUTE_TIMEOUT_S):
                sock = await self._dialer.connect(address)
                try:
                    handshake = self._new_handshake(sock, is_dialer=True)
                    handshake.start()  # the upgrade request has carried the HELLO
                    handshake.receive(await receive_frame(sock))
                    if handshake.peer is not None and handshake.peer.address == address:
                        return _read_route(sock, handshake.peer)
                finally:
                    sock.abort()
        return None

    async def dial(self, address: Address, *, is_paced: bool = True) -> Link:
        """Open a link to ``address`` within the opening timeout.

        Raises ``HandshakeError`` or a subclass, ``DialPostponedError``, ``EndpointError``, ``ClientError``,
        ``OSError`` or ``TimeoutError``.
        """
        is_nat_name = NatName.parse(address) is not None
        if is_nat_name and Endpoint.parse(address) == Endpoint.parse(self._hello.address):
            raise OtherSiteError(address)
        dial_done = asyncio.Event()
        is_admitted, is_excused, link = False, False, None

        def take_turn(round_trip_s: float) -> None:
            nonlocal is_admitted
            if is_paced and not is_admitted:  # a fallback to plaintext connects again
                self._take_turn(address, round_trip_s)
                is_admitted = True

        try:
            async with asyncio.timeout(OPENING_TIMEOUT_S):
                await self._block_while_partitioned(address)
                sock = await self._connect(address, take_turn)
                check = partial(
                    self._check_outbound, sock, dial_done=dial_done, expected=address if is_nat_name else None
                )
                link = await self._open(sock, check, is_dialer=True)
                return link
        except DuplicateLinkError, AddressChangedError:
            is_excused = True
            raise
        except HandshakeError as error:
            if is_nat_name and error.peer != address:
                raise OtherSiteError(address) from None
            raise
        finally:
            if is_admitted:
                has_failed = not (link or is_excused or self._link_to(address))
                self._pacer.finish(
                    address, self._loop.time(), is_complete=link is not None, has_failed=has_failed
                )
            self._proofs_sent = {
                other: event for other, event in self._proofs_sent.items() if event is not dial_done
            }
            dial_done.set()

    def count_connecting(self, address: Address) -> int:
        """Return the number of attempts to ``address`` that have no WebSocket yet."""
        return len(self._connecting.get(address, ()))

    def stop_connecting(self, address: Address) -> None:
        """Fail the attempts to ``address`` that are still connecting with ``DuplicateLinkError``."""
        for timeout in self._connecting.get(address, ()):
            if not timeout.expired():
                timeout.reschedule(self._loop.time())

    async def accept(self, sock: PeerSocket) -> Link:
        """Run the handshake on an inbound connection. Raises the same errors as ``dial``."""
        check = partial(self._check_inbound, sock, started_s=self._loop.time())
        async with asyncio.timeout(OPENING_TIMEOUT_S):
            return await self._open(sock, check, is_dialer=False)

    async def close(self) -> None:
        await self._dialer.close()

    # -- outbound

    def _take_turn(self, address: Address, round_trip_s: float) -> None:
        if round_trip_s >= LONG_ROUND_TRIP_S:  # so that a peer without an earlier link is paced too
            self._pacer.record_round_trip(address, round_trip_s)
            self._pacer.record_slow(address, True)
        is_admitted = self._pacer.admit(address, self._loop.time(), connect_s=round_trip_s)
        for other in self._connecting:
            if other != address and self._pacer.is_waiting(other):
                self.stop_connecting(other)  # or else the kernel would complete each of these connects
        if not is_admitted:
            raise DialPostponedError(address)

    async def _connect(self, address: Address, on_connected: Callable[[float], None]) -> PeerSocket:
        """Open a WebSocket. The timeout has no deadline: ``stop_connecting`` sets one to cancel the dial."""
        timeout = asyncio.timeout(None)
        timeouts = self._connecting.setdefault(address, [])
        timeouts.append(timeout)
        try:
            async with timeout:
                return await self._dialer.connect(address, on_connected)
        except TimeoutError:
            if timeout.expired():
                raise DuplicateLinkError("a link is open already", peer=address) from None
            raise
        finally:
            timeouts.remove(timeout)
            if not timeouts:
                del self._connecting[address]

    async def _check_outbound(
        self, sock: PeerSocket, handshake: LinkHandshake, dial_done: asyncio.Event, expected: Address | None
    ) -> None:
        """Decide whether to continue, after the peer's ANSWER and again after its WELCOME."""
        assert handshake.peer is not None
        if expected not in (None, handshake.peer.address):
            raise OtherSiteError(expected)
        self._check_network(sock, handshake.peer)
        await self._block_while_partitioned(handshake.peer.address)
        if not handshake.is_done:  # the next frame is PROOF
            # A peer beyond NAT may know another node by this node's private address, so it gets no proof yet.
            if (route := _read_route(sock, handshake.peer)) is not None:
                await self._handle_route(route)
            if handshake.address != self._hello.address and NatName.parse(self._hello.address) is not None:
                raise AddressChangedError(handshake.address)
            await self._reserve_peer(handshake.peer, dial_done)

    async def _reserve_peer(self, remote: PeerHello, dial_done: asyncio.Event) -> None:
        """Become the only attempt that sends a proof to ``remote``, or abort if a link already exists."""
        while (other := self._proofs_sent.get(remote.address)) is not None:
            await other.wait()
        link = self._link_to(remote.address)
        if link is not None and link.peer.instance == remote.instance and not self._may_replace(link):
            raise DuplicateLinkError("a link is open already", peer=remote.address)
        self._proofs_sent[remote.address] = dial_done

    # -- inbound

    async def _check_inbound(self, sock: PeerSocket, handshake: LinkHandshake, started_s: float) -> None:
        """Decide whether to respond, after the peer's HELLO and again after its PROOF."""
        assert handshake.peer is not None
        if self._tls is not None and self._tls.is_required and not sock.certificate_hash:
            reason = plaintext_rejection_reason(self._tls_mode, TlsMode.from_nonce(handshake.peer.nonce))
            raise HandshakeError(reason, peer=handshake.peer.address)
        self._check_network(sock, handshake.peer)
        await self._block_while_partitioned(handshake.peer.address)
        if handshake.is_done:  # the next frame is WELCOME
            await self._break_tie(handshake.peer, started_s)
            self._check_address(handshake.peer)

    async def _break_tie(self, remote: PeerHello, started_s: float) -> None:
        """Reject an inbound handshake if another link to ``remote`` has opened since ``started_s``.

        Only the node with the lower address does this, after it has waited for its own outbound attempt. If
        that wait times out, the second link to open replaces the first.

        A link from before ``started_s`` is replaced too: the peer would not have dialed unless it considered
        that link dead.
        """
        if self._hello.address > remote.address:
            return
        self._waiting_inbound.add(remote.address)
        try:
            await self.wait_for_welcome(remote.address)
        finally:
            self._waiting_inbound.discard(remote.address)
        link = self._link_to(remote.address)
        if link is not None and link.peer.instance == remote.instance and link.opened_s >= started_s:
            raise DuplicateLinkError("a link is open already", peer=remote.address)

    def _check_address(self, remote: PeerHello) -> None:
        """Reject a process whose link was displaced by another process that advertises the same address."""
        link = self._link_to(remote.address)
        if link is not None and link.replaced_instance == remote.instance:
            raise AddressConflictError(address_conflict_reason(remote.address), peer=remote.address)

    # -- both directions

    async def _open(
        self, sock: PeerSocket, check: Callable[[LinkHandshake], Awaitable[None]], *, is_dialer: bool
    ) -> Link:
        """Run the handshake, time its last round trip, and register the link."""
        sent_s, round_trip_s = self._loop.time(), 0.0

        async def time_and_check(handshake: LinkHandshake) -> None:
            nonlocal sent_s, round_trip_s
            round_trip_s = self._loop.time() - sent_s
            await check(handshake)
            sent_s = self._loop.time()

        handshake = self._new_handshake(sock, is_dialer=is_dialer)
        remote = await run_handshake(sock, handshake, time_and_check)
        self._pacer.record_round_trip(remote.address, round_trip_s)
        return self._register_link(sock, remote, handshake.address)

    def _check_network(self, sock: PeerSocket, remote: PeerHello) -> None:
        """Reject a peer that this node does not admit from where it is, whichever of the two has dialed."""
        peername = sock.get_extra_info("peername")
        reason = self._refuse_peer(is_within_host(peername, sock.get_extra_info("sockname")))
        if reason is not None and not peername:
            raise ConnectionResetError("the peer closed the connection")
        if reason is not None:
            raise HandshakeError(reason, peer=remote.address)
        if self._rejects_public_peers and (not peername or is_public_address(peername[0])):
            raise HandshakeError(PUBLIC_PEER_WITHOUT_SECRET, peer=remote.address)

    def _fresh_hello(self) -> PeerHello:
        """Return a hello with a new nonce, whose first bytes state the TLS mode."""
        prefix = self._tls_mode.nonce_prefix
        return replace(self._hello, nonce=prefix + urandom(NONCE_BYTES - len(prefix)))

    def _new_handshake(self, sock: PeerSocket, *, is_dialer: bool) -> LinkHandshake:
        # If the HELLO already went out in the WebSocket upgrade request, the proofs must cover its nonce.
        has_sent_hello = is_dialer and sock.early_hello
        secret = self._secret
        return LinkHandshake(
            decode_hello(sock.early_hello) if has_sent_hello else self._fresh_hello(),
            secret.handshake_key,
            is_dialer=is_dialer,
            accepted_keys=[other.handshake_key for other in secret.others],
            certificate_hash=sock.certificate_hash,
            channel_binding=channel_binding(sock.get_extra_info("ssl_object")),
        )

    async def _block_while_partitioned(self, peer: Address) -> None:
        """Stall the handshake for as long as fault injection blocks the peer."""
        while self._faults is not None and self._faults.is_partitioned_from(peer):
            await asyncio.sleep(_PARTITION_POLL_S)


async def run_handshake(
    sock: PeerSocket, handshake: LinkHandshake, check: Callable[[LinkHandshake], Awaitable[None]]
) -> PeerHello:
    """Complete a handshake, and return the hello of the authenticated peer.

    ``check`` runs after each received frame, before the response is sent, and may raise.

    Raises ``HandshakeError``, ``OSError`` or ``ClientError`` after closing the connection. The reason for a
    local rejection is sent to the peer first.
    """
    try:
        frame = handshake.start()
        if sock.early_hello and frame is not None:
            frame = None  # already sent in the upgrade request, which saves a round trip
        elif sock.early_hello:
            frame = handshake.receive(sock.early_hello)
            await check(handshake)
        while True:
            if frame is not None:
                await sock.send_bytes(frame)
            if handshake.is_done:
                # The last send did not suspend, because a few bytes never fill the buffer. No other task runs
                # before the caller registers the link, so a concurrent handshake with the same peer finds
                # that link and is rejected as a duplicate.
                assert handshake.peer is not None
                return handshake.peer
            frame = handshake.receive(await receive_frame(sock))
            await check(handshake)
    except HandshakeError as error:
        if not error.is_from_peer:
            await sock.send_bytes(encode_rejection(error))
            await sock.close()
        sock.abort()
        raise
    except BaseException:
        sock.abort()
        raise


async def receive_frame(sock: PeerSocket) -> bytes:
    """Return the next binary frame.

    Raises ``HandshakeError`` for any other frame type, and ``ConnectionResetError`` if the connection closes.
    """
    message = await sock.receive()
    if message.type is WSMsgType.BINARY:
        data: bytes = message.data
        return data
    if message.type is WSMsgType.ERROR and isinstance(message.data, WebSocketError):
        raise HandshakeError("it sent something that is not a WebSocket frame, or is too large")
    if message.type in (WSMsgType.TEXT, WSMsgType.PING, WSMsgType.PONG):
        raise HandshakeError("a handshake must use binary frames")
    raise ConnectionResetError("the peer closed the connection")


def _read_route(sock: PeerSocket, peer: PeerHello) -> DialedEnds | None:
    local, remote = sock.get_extra_info("sockname"), sock.get_extra_info("peername")
    return (
        DialedEnds(peer, *map(normalize_ip, (local[0], remote[0], sock.seen_ip)))
        if local and remote
        else None
    )
