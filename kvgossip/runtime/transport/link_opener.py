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
from kvgossip.runtime.addresses.interfaces import is_on_internet
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handshake import (
    NONCE_BYTES,
    DuplicateLinkError,
    Handshake,
    HandshakeError,
    Introduction,
    SameAddressError,
    decode_hello,
    encode_hello,
)
from kvgossip.runtime.transport.handshake_io import converse
from kvgossip.runtime.transport.link import Link
from kvgossip.runtime.transport.rejection_messages import MET_OVER_INTERNET, same_address
from kvgossip.runtime.transport.tls_negotiation import TlsSign, why_refused
from kvgossip.runtime.transport.websocket import OPENING_TIMEOUT_S, PeerDialler, PeerSocket
from kvgossip.security.tls.certificate import channel_binding
from kvgossip.security.tls.contexts import PortTls

OWN_TRY_WAIT_S = 1.5
"""How long a peer that reached us waits for our own try to reach it: less than its frames wait for a link."""
_HANG_POLL_S = 0.1


class Openings:
    """Opens links in both directions.

    ``link_to`` finds the open link to an address; ``take`` makes one of a proven connection. It is also given
    the address that this node has told the peer.
    """

    def __init__(
        self,
        hello: Introduction,
        secret: ClusterSecret,
        faults: Faults | None,
        names: Names,
        tls: PortTls | None,
        *,
        shuns_internet: bool,
        compression: Compression,
        link_to: Callable[[Address], Link | None],
        take: Callable[[PeerSocket, Introduction, Address], Link],
    ) -> None:
        self._hello = hello
        self._secret = secret
        self._faults = faults
        self._link_to = link_to
        self._take = take
        self._loop = asyncio.get_running_loop()
        self._tls = tls
        self._sign = TlsSign.of(tls)
        self._shuns_internet = shuns_internet
        self._dialler = PeerDialler(
            names, tls, shuns_internet=shuns_internet, compression=compression, make_hello=self._make_hello
        )
        self._claims: dict[Address, asyncio.Event] = {}
        """The peers to which a try of ours has sent its proof. The event is set when that try has ended."""
        self._connecting: dict[Address, list[asyncio.Timeout]] = {}
        """For each of our tries that has no WebSocket yet, what cuts it short."""
        self._proven: set[Address] = set()
        """Peers that have proven the secret and wait for our own try to end."""

    def move(self, address: Address) -> None:
        """Say from now on that this node is at ``address``."""
        self._hello = replace(self._hello, address=address)

    def is_underway(self, address: Address) -> bool:
        """True if a link with ``address`` may open at any moment, so that another try is needless."""
        return address in self._claims or address in self._proven

    async def dial(self, name: Address) -> Link:
        """Reach the node at ``name`` within ``OPENING_TIMEOUT_S``.

        Raises ``HandshakeError`` or one of its kinds, ``EndpointError``, ``ClientError``, ``OSError``,
        ``TimeoutError``.
        """
        claim = asyncio.Event()
        try:
            async with asyncio.timeout(OPENING_TIMEOUT_S):
                return await self._dial(name, claim)
        finally:
            self._claims = {other: held for other, held in self._claims.items() if held is not claim}
            claim.set()

    def count_connecting(self, name: Address) -> int:
        """How many tries to reach ``name`` still wait for their WebSocket."""
        return len(self._connecting.get(name, ()))

    def stop_connecting(self, name: Address) -> None:
        """A link to ``name`` is open: end the tries that still wait, with ``DuplicateLinkError``."""
        for limit in self._connecting.get(name, ()):
            if not limit.expired():
                limit.reschedule(self._loop.time())

    async def accept(self, sock: PeerSocket) -> Link:
        """Answer the handshake of a connection that came in. Raises as ``dial`` does."""
        started_s = self._loop.time()

        async def check(handshake: Handshake) -> None:
            assert handshake.peer is not None
            if self._tls is not None and self._tls.is_required and not sock.certificate_hash:
                reason = why_refused(self._sign, TlsSign.read(handshake.peer.nonce))
                raise HandshakeError(reason, peer=handshake.peer.address)
            self._check_network(sock, handshake.peer)
            await self._hang_while_cut(handshake.peer.address)
            if handshake.is_done:
                await self._give_way(handshake.peer, started_s)
                self._check_address(handshake.peer)

        handshake = self._new_handshake(sock, is_dialler=False)
        async with asyncio.timeout(OPENING_TIMEOUT_S):
            return self._take(sock, await converse(sock, handshake, check), handshake.address)

    async def close(self) -> None:
        await self._dialler.close()

    async def _dial(self, name: Address, claim: asyncio.Event) -> Link:
        async def check(handshake: Handshake) -> None:
            assert handshake.peer is not None
            self._check_network(sock, handshake.peer)
            await self._hang_while_cut(handshake.peer.address)
            if not handshake.is_done:
                await self._claim(handshake.peer, claim)

        await self._hang_while_cut(name)
        sock = await self._connect(name)
        handshake = self._new_handshake(sock, is_dialler=True)
        return self._take(sock, await converse(sock, handshake, check), handshake.address)

    async def _connect(self, name: Address) -> PeerSocket:
        limit = asyncio.timeout(None)
        waiting = self._connecting.setdefault(name, [])
        waiting.append(limit)
        try:
            async with limit:
                return await self._dialler.connect(name)
        except TimeoutError:
            if limit.expired():
                raise DuplicateLinkError("a link is open already", peer=name) from None
            raise
        finally:
            waiting.remove(limit)
            if not waiting:
                del self._connecting[name]

    async def _claim(self, theirs: Introduction, claim: asyncio.Event) -> None:
        """We have learned which peer we are dialling. Turn back if a link to that process is open."""
        while (other := self._claims.get(theirs.address)) is not None:
            await other.wait()
        link = self._link_to(theirs.address)
        if link is not None and link.peer.instance == theirs.instance:
            raise DuplicateLinkError("a link is open already", peer=theirs.address)
        self._claims[theirs.address] = claim

    async def _give_way(self, theirs: Introduction, started_s: float) -> None:
        """If this node decides: wait for the answer to its own proof, and refuse if a link opened."""
        if self._hello.address > theirs.address:
            return
        self._proven.add(theirs.address)
        try:
            claim = self._claims.get(theirs.address)
            if claim is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(OWN_TRY_WAIT_S):
                        await claim.wait()
        finally:
            self._proven.discard(theirs.address)
        link = self._link_to(theirs.address)
        if link is not None and link.peer.instance == theirs.instance and link.opened_s >= started_s:
            raise DuplicateLinkError("a link is open already", peer=theirs.address)

    def _check_network(self, sock: PeerSocket, theirs: Introduction) -> None:
        """Refuse a peer on the internet, if this node is to have none."""
        end = sock.get_extra_info("peername")
        if self._shuns_internet and (not end or is_on_internet(end[0])):
            raise HandshakeError(MET_OVER_INTERNET, peer=theirs.address)

    def _check_address(self, theirs: Introduction) -> None:
        """Refuse a node whose address another one has taken over: each would end the links of the other."""
        link = self._link_to(theirs.address)
        if link is not None and link.replaced == theirs.instance:
            raise SameAddressError(same_address(theirs.address), peer=theirs.address)

    def _introduce(self) -> Introduction:
        sign = self._sign.value
        return replace(self._hello, nonce=sign + urandom(NONCE_BYTES - len(sign)))

    def _make_hello(self, is_encrypted: bool) -> bytes:
        return encode_hello(self._introduce(), is_encrypted=is_encrypted)

    def _new_handshake(self, sock: PeerSocket, *, is_dialler: bool) -> Handshake:
        has_said_hello = is_dialler and sock.early_hello
        secret = self._secret
        return Handshake(
            decode_hello(sock.early_hello) if has_said_hello else self._introduce(),
            secret.plain_key,
            is_dialler=is_dialler,
            accepted=[other.plain_key for other in secret.others],
            certificate_hash=sock.certificate_hash,
            channel_binding=channel_binding(sock.get_extra_info("ssl_object")),
        )

    async def _hang_while_cut(self, peer: Address) -> None:
        """Injected faults: a handshake gets no answer while its peer is cut off."""
        if self._faults is None or not self._faults.cuts(peer):
            return
        self._faults.handshakes_dropped += 1
        while self._faults.cuts(peer):
            await asyncio.sleep(_HANG_POLL_S)
