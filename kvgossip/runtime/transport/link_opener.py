"""Opens links, dialled and accepted, so that two nodes that open at once end with exactly one.

**The rule.** A dialler that learns whom it has reached, and holds a link to that very process already, turns
back. Otherwise it sends its proof, and further tries that reach the same node wait for the outcome. The node
with the lesser address decides, at the last step of the handshake that the other one dialled: if it has sent
its own proof, it waits a while for that try to end, and if a link has opened since the handshake began, it
answers *duplicate*. A link that opens although an older one is held means that the peer knows the older one
is dead: it takes its place.

Why that leaves one: a link is open at the acceptor before it is open at the dialler (it opens with the
sending of WELCOME). So a try that has not sent its proof yet will find the link and turn back, and of two
proofs that pass each other the lesser node ends one. If its own try takes too long for that, the second link
to open replaces the first.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from os import urandom

from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.interfaces import is_public_address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handshake import (
    NONCE_BYTES,
    AddressConflictError,
    DuplicateLinkError,
    Handshake,
    HandshakeError,
    PeerHello,
    decode_hello,
    encode_hello,
)
from kvgossip.runtime.transport.handshake_io import run_handshake
from kvgossip.runtime.transport.link import Link
from kvgossip.runtime.transport.rejection_messages import PUBLIC_PEER_WITHOUT_SECRET, address_conflict_reason
from kvgossip.runtime.transport.tls_negotiation import TlsMode, plaintext_rejection_reason
from kvgossip.runtime.transport.websocket import OPENING_TIMEOUT_S, PeerDialer, PeerSocket
from kvgossip.security.tls.certificate import channel_binding
from kvgossip.security.tls.contexts import PortTls

OUTBOUND_WAIT_S = 1.5
"""How long a peer that reached us waits for our own try to reach it: less than its frames wait for a link."""
_PARTITION_POLL_S = 0.1


class LinkOpener:
    """Opens links in both directions.

    ``link_to`` finds the open link to an address; ``take`` makes one of a proven connection. It is also given
    the address that this node has told the peer.
    """

    def __init__(
        self,
        hello: PeerHello,
        secret: ClusterSecret,
        faults: Faults | None,
        resolver: DnsResolver,
        tls: PortTls | None,
        *,
        rejects_public_peers: bool,
        compression: Compression,
        link_to: Callable[[Address], Link | None],
        register_link: Callable[[PeerSocket, PeerHello, Address], Link],
    ) -> None:
        self._hello = hello
        self._secret = secret
        self._faults = faults
        self._link_to = link_to
        self._register_link = register_link
        self._loop = asyncio.get_running_loop()
        self._tls = tls
        self._tls_mode = TlsMode.from_config(tls)
        self._rejects_public_peers = rejects_public_peers
        self._dialer = PeerDialer(
            resolver,
            tls,
            rejects_public_peers=rejects_public_peers,
            compression=compression,
            make_hello=self._make_hello,
        )
        self._proofs_sent: dict[Address, asyncio.Event] = {}
        """The peers to which a try of ours has sent its proof. The event is set when that try has ended."""
        self._connecting: dict[Address, list[asyncio.Timeout]] = {}
        """For each of our tries that has no WebSocket yet, what cuts it short."""
        self._waiting_inbound: set[Address] = set()
        """Peers that have proven the secret and wait for our own try to end."""

    def change_address(self, address: Address) -> None:
        """Say from now on that this node is at ``address``."""
        self._hello = replace(self._hello, address=address)

    def is_opening(self, address: Address) -> bool:
        """True if a link with ``address`` may open at any moment, so that another try is needless."""
        return address in self._proofs_sent or address in self._waiting_inbound

    async def dial(self, address: Address) -> Link:
        """Reach the node at ``name`` within ``OPENING_TIMEOUT_S``.

        Raises ``HandshakeError`` or one of its kinds, ``EndpointError``, ``ClientError``, ``OSError``,
        ``TimeoutError``.
        """
        dial_done = asyncio.Event()
        try:
            async with asyncio.timeout(OPENING_TIMEOUT_S):
                return await self._dial(address, dial_done)
        finally:
            self._proofs_sent = {
                other: event for other, event in self._proofs_sent.items() if event is not dial_done
            }
            dial_done.set()

    def count_connecting(self, address: Address) -> int:
        """How many tries to reach ``name`` still wait for their WebSocket."""
        return len(self._connecting.get(address, ()))

    def stop_connecting(self, address: Address) -> None:
        """A link to ``name`` is open: end the tries that still wait, with ``DuplicateLinkError``."""
        for timeout in self._connecting.get(address, ()):
            if not timeout.expired():
                timeout.reschedule(self._loop.time())

    async def accept(self, sock: PeerSocket) -> Link:
        """Answer the handshake of a connection that came in. Raises as ``dial`` does."""
        started_s = self._loop.time()

        async def check(handshake: Handshake) -> None:
            assert handshake.peer is not None
            if self._tls is not None and self._tls.is_required and not sock.certificate_hash:
                reason = plaintext_rejection_reason(self._tls_mode, TlsMode.from_nonce(handshake.peer.nonce))
                raise HandshakeError(reason, peer=handshake.peer.address)
            self._check_network(sock, handshake.peer)
            await self._block_while_partitioned(handshake.peer.address)
            if handshake.is_done:
                await self._break_tie(handshake.peer, started_s)
                self._check_address(handshake.peer)

        handshake = self._new_handshake(sock, is_dialer=False)
        async with asyncio.timeout(OPENING_TIMEOUT_S):
            return self._register_link(sock, await run_handshake(sock, handshake, check), handshake.address)

    async def close(self) -> None:
        await self._dialer.close()

    async def _dial(self, address: Address, dial_done: asyncio.Event) -> Link:
        async def check(handshake: Handshake) -> None:
            assert handshake.peer is not None
            self._check_network(sock, handshake.peer)
            await self._block_while_partitioned(handshake.peer.address)
            if not handshake.is_done:
                await self._reserve_peer(handshake.peer, dial_done)

        await self._block_while_partitioned(address)
        sock = await self._connect(address)
        handshake = self._new_handshake(sock, is_dialer=True)
        return self._register_link(sock, await run_handshake(sock, handshake, check), handshake.address)

    async def _connect(self, address: Address) -> PeerSocket:
        timeout = asyncio.timeout(None)
        timeouts = self._connecting.setdefault(address, [])
        timeouts.append(timeout)
        try:
            async with timeout:
                return await self._dialer.connect(address)
        except TimeoutError:
            if timeout.expired():
                raise DuplicateLinkError("a link is open already", peer=address) from None
            raise
        finally:
            timeouts.remove(timeout)
            if not timeouts:
                del self._connecting[address]

    async def _reserve_peer(self, remote: PeerHello, dial_done: asyncio.Event) -> None:
        """We have learned which peer we are dialling. Turn back if a link to that process is open."""
        while (other := self._proofs_sent.get(remote.address)) is not None:
            await other.wait()
        link = self._link_to(remote.address)
        if link is not None and link.peer.instance == remote.instance:
            raise DuplicateLinkError("a link is open already", peer=remote.address)
        self._proofs_sent[remote.address] = dial_done

    async def _break_tie(self, remote: PeerHello, started_s: float) -> None:
        """If this node decides: wait for the answer to its own proof, and refuse if a link opened."""
        if self._hello.address > remote.address:
            return
        self._waiting_inbound.add(remote.address)
        try:
            dial_done = self._proofs_sent.get(remote.address)
            if dial_done is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(OUTBOUND_WAIT_S):
                        await dial_done.wait()
        finally:
            self._waiting_inbound.discard(remote.address)
        link = self._link_to(remote.address)
        if link is not None and link.peer.instance == remote.instance and link.opened_s >= started_s:
            raise DuplicateLinkError("a link is open already", peer=remote.address)

    def _check_network(self, sock: PeerSocket, remote: PeerHello) -> None:
        """Refuse a peer on the internet, if this node is to have none."""
        peername = sock.get_extra_info("peername")
        if self._rejects_public_peers and (not peername or is_public_address(peername[0])):
            raise HandshakeError(PUBLIC_PEER_WITHOUT_SECRET, peer=remote.address)

    def _check_address(self, remote: PeerHello) -> None:
        """Refuse a node whose address another one has taken over: each would end the links of the other."""
        link = self._link_to(remote.address)
        if link is not None and link.replaced_instance == remote.instance:
            raise AddressConflictError(address_conflict_reason(remote.address), peer=remote.address)

    def _fresh_hello(self) -> PeerHello:
        tls_mode = self._tls_mode.value
        return replace(self._hello, nonce=tls_mode + urandom(NONCE_BYTES - len(tls_mode)))

    def _make_hello(self, is_encrypted: bool) -> bytes:
        return encode_hello(self._fresh_hello(), is_encrypted=is_encrypted)

    def _new_handshake(self, sock: PeerSocket, *, is_dialer: bool) -> Handshake:
        has_sent_hello = is_dialer and sock.early_hello
        secret = self._secret
        return Handshake(
            decode_hello(sock.early_hello) if has_sent_hello else self._fresh_hello(),
            secret.handshake_key,
            is_dialer=is_dialer,
            accepted_keys=[other.handshake_key for other in secret.others],
            certificate_hash=sock.certificate_hash,
            channel_binding=channel_binding(sock.get_extra_info("ssl_object")),
        )

    async def _block_while_partitioned(self, peer: Address) -> None:
        """Injected faults: a handshake gets no answer while its peer is cut off."""
        if self._faults is None or not self._faults.is_partitioned_from(peer):
            return
        self._faults.handshakes_dropped += 1
        while self._faults.is_partitioned_from(peer):
            await asyncio.sleep(_PARTITION_POLL_S)
