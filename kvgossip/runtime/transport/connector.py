"""Keeps a node connected to its peers, by handling each connection that opens, fails or closes.

A *link* is an authenticated connection, and a *dial* is an outbound attempt to open one. Each connection is
one task, which takes these steps:

1. ``_dial`` (when ``DialScheduler`` says so) or ``accept`` has ``LinkOpener`` run the handshake.
2. On success, the opener calls ``_register_link``, which gives the link the peer's send queue. A failed dial
   instead marks the peer as failed, which drops its frames, and schedules the next dial.
3. ``_run`` serves the link until it closes.

Peers are identified by the address that they advertise. Any other address that was dialed to reach a peer
becomes an *alias* for it: if the seed ``10.0.0.5:7701`` turns out to advertise ``n1:7701``, frames for both
addresses use one link.

An *address conflict* means that two nodes advertise the same address, as when containers on two hosts are
both ``172.17.0.2:7701``. The handshake fails, and a node that chose its address automatically may change it.
"""

import asyncio
from collections.abc import Callable, Coroutine
from random import Random

from aiohttp import ClientError

from kvgossip.errors import connect_failure_reason
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.endpoint import EndpointError, is_loopback_address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.addresses.seed_status import DialResults, SeedState
from kvgossip.runtime.transport.connection_log import ConnectionLog, describe_rejection
from kvgossip.runtime.transport.dial_scheduler import (
    REJECTED_RETRY_S,
    RETRY_S,
    DialScheduler,
)
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.frame_scheduler import FrameScheduler
from kvgossip.runtime.transport.handlers import DroppedFrames, TransportHandlers
from kvgossip.runtime.transport.handshake import (
    AddressConflictError,
    DuplicateLinkError,
    HandshakeError,
    PeerHello,
    SelfConnectionError,
)
from kvgossip.runtime.transport.link import Link, LinkCounters
from kvgossip.runtime.transport.link_opener import LinkOpener
from kvgossip.runtime.transport.peer_state import PEERS_MAX, PeerState, PeerTable
from kvgossip.runtime.transport.rejection_messages import (
    MAY_BE_ON_LOOPBACK,
    address_conflict_reason,
    peer_label,
)
from kvgossip.runtime.transport.wan.tuning import LinkPolicy, LinkTuner
from kvgossip.runtime.transport.websocket import AcceptedSocket, PeerSocket
from kvgossip.security.tls.contexts import PortTls

RECONNECT_DELAY_S = 0.5
"""How long links stay open after this node has announced another address."""


class Connector:
    """Opens and closes the links of one ``Transport``."""

    def __init__(
        self,
        hello: PeerHello,
        secret: ClusterSecret,
        handlers: TransportHandlers,
        *,
        peers: PeerTable,
        dropped: DroppedFrames,
        log: ConnectionLog,
        rng: Random,
        resolver: DnsResolver,
        faults: Faults | None,
        tls: PortTls | None,
        rejects_public_peers: bool,
        policy: LinkPolicy,
        on_link_closed: Callable[[], None],
    ) -> None:
        self.address = hello.address
        """The address that this node currently advertises."""
        self.dial_results = DialResults()
        self.link_counters = LinkCounters()
        self._handlers = handlers
        self._peers = peers
        self._dropped = dropped
        self._log = log
        self._rng = rng
        self._faults = faults
        self._policy = policy
        self._on_link_closed = on_link_closed
        self._loop = asyncio.get_running_loop()
        self._opener = LinkOpener(
            hello,
            secret,
            faults,
            resolver,
            tls,
            rejects_public_peers=rejects_public_peers,
            compression=self._policy.compression,
            link_to=self._peers.link_to,
            register_link=self._register_link,
        )
        self.dial_scheduler = DialScheduler(
            self._opener, self.dial_results, start_dial=lambda peer: self._spawn(self._dial(peer))
        )
        self._frame_scheduler = FrameScheduler()
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_stopping = False

    def begin_shutdown(self) -> None:
        """Start no further dials, but leave the links open so that they can send what is queued."""
        self._is_stopping = True
        self.dial_scheduler.stop()

    async def close(self) -> None:
        """Close all links, and cancel the dials in flight."""
        links = self._peers.open_links()
        await asyncio.gather(*(link.close() for link in links))
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._opener.close()

    def close_in_background(self, link: Link) -> None:
        self._spawn(link.close())

    def is_in_handshake(self, peer: PeerState) -> bool:
        """Return True if a dial to ``peer`` has connected, but has not finished its handshake."""
        return peer.dials_in_flight > self._opener.count_connecting(peer.address)

    def change_address(self, address: Address) -> None:
        """Advertise a new address. Links are reopened once peers have had time to learn it."""
        self.address = address
        self._peers.local_addresses.add(address)
        self._opener.change_address(address)
        self._loop.call_later(RECONNECT_DELAY_S, self._close_outdated_links)

    def _close_outdated_links(self) -> None:
        """Close the links opened under a previous address, which may belong to another node."""
        for peer in self._peers.values():
            if peer.link is not None and peer.link.local_address != self.address and not self._is_stopping:
                self.close_in_background(peer.link)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # -- outbound connections

    async def _dial(self, peer: PeerState) -> None:
        """Make one attempt to open a link, and run the link until it closes."""
        started_s = self._loop.time()
        link = None
        try:
            link = await self._opener.dial(peer.address)
            if link.peer.address != peer.address:
                self._add_alias(peer.address, self._peers[link.peer.address])
        except DuplicateLinkError as error:
            self._handle_duplicate(peer, error.peer, started_s)
        except SelfConnectionError:
            self._handle_self_connection(peer)
        except HandshakeError as error:
            self._handle_dial_rejected(peer, error, started_s)
        except (ClientError, OSError, TimeoutError, EndpointError, ValueError) as error:
            self._handle_connect_error(peer, error, started_s)
        finally:
            peer.dials_in_flight -= 1
        if link is not None:
            await self._run(link)

    def _handle_dial_rejected(self, peer: PeerState, error: HandshakeError, started_s: float) -> None:
        self._log.secret_mismatch.record_rejection(peer.address, error)
        if isinstance(error, AddressConflictError):  # this may resolve itself, so retry soon
            peer.is_worth_waiting_for = True
            delay_s = RETRY_S
            self._handlers.handle_address_conflict()
        else:
            peer.is_worth_waiting_for = False
            delay_s = REJECTED_RETRY_S
        self._handle_dial_failed(peer, started_s, delay_s, SeedState.REFUSED, describe_rejection(error))
        self._handlers.handle_rejected(peer.address)

    def _handle_connect_error(self, peer: PeerState, error: Exception, started_s: float) -> None:
        # A starting node keeps waiting for a seed that may be slow, but not for one that refuses connections.
        peer.is_worth_waiting_for = isinstance(error, TimeoutError)
        # Suggest that the peer listens only on loopback, unless it is local or was reached before.
        is_exposed = is_loopback_address(peer.address) or self.dial_results.get(peer.address).was_reached
        reason = connect_failure_reason(error, hint_if_running="" if is_exposed else MAY_BE_ON_LOOPBACK)
        self._handle_dial_failed(peer, started_s, RETRY_S, SeedState.UNREACHABLE, reason)

    def _handle_duplicate(self, peer: PeerState, advertised: Address | None, started_s: float) -> None:
        """Handle a dial that reached an already connected peer, by using the existing link."""
        reached = self._peers.get(advertised) if advertised is not None else None
        if reached is None or reached.link is None:  # that link has closed in the meantime
            peer.schedule_dial(self._rng, since_s=started_s, delay_s=RETRY_S)
        elif reached is not peer and not self._peers.was_removed(peer):
            self._add_alias(peer.address, reached)

    def _handle_self_connection(self, peer: PeerState) -> None:
        """Record that the address leads to this node, so that it is not dialed again."""
        self._peers.local_addresses.add(peer.address)
        self._drop_queue(peer)
        self._peers.pop(peer.address, None)
        self._log.write("peer-is-self", peer.address, "the address points to this node")

    def _handle_dial_failed(
        self, peer: PeerState, started_s: float, delay_s: float, state: SeedState, reason: str
    ) -> None:
        if peer.link is not None or self._peers.was_removed(peer):
            return  # during this dial, another connection reached the peer or made its address an alias
        peer.schedule_dial(self._rng, since_s=started_s, delay_s=delay_s)
        self.mark_failed(peer, state, reason)

    def mark_failed(self, peer: PeerState, state: SeedState, reason: str) -> None:
        """Drop queued and future frames for ``peer`` until a link opens, and log the reason if it is new."""
        peer.drops_frames = True
        self.dial_results.record(peer.address, state, reason)
        self._drop_queue(peer)
        is_rejection = state is SeedState.REFUSED
        if peer.record_failure(reason, is_rejection=is_rejection):
            self._log.write("peer-refused" if is_rejection else "peer-unreachable", peer.address, reason)

    def _drop_queue(self, peer: PeerState) -> None:
        peer.waiting_since_s = None
        if count := peer.queue.clear():
            self._dropped.record(count, *self._peers.addresses_of(peer))

    # -- inbound connections

    async def accept(self, sock: AcceptedSocket, remote_ip: str, mark_open: Callable[[], None]) -> None:
        """Authenticate an inbound connection, and run its link until it closes.

        ``mark_open`` tells the listener that the handshake has succeeded.
        """
        try:
            link = await self._opener.accept(sock)
        except HandshakeError as error:
            self._handle_inbound_rejected(sock, remote_ip, error)
        except (ClientError, OSError, TimeoutError):
            pass  # the listener counts it
        else:
            mark_open()
            self._handlers.handle_reached_at(sock.dialed_address)
            self._log.forget_rejection(remote_ip)
            await self._run(link)

    def _handle_inbound_rejected(self, sock: AcceptedSocket, remote_ip: str, error: HandshakeError) -> None:
        is_conflict = isinstance(error, AddressConflictError)
        # It is normal for two nodes to dial each other at once, and for a node to be among its own seeds.
        is_routine = isinstance(error, DuplicateLinkError) or error.peer in self._peers.local_addresses
        if is_conflict or not is_routine:
            self._log.record_inbound_rejection(peer_label(error.peer, remote_ip), error)
        was_detected_locally = not error.is_from_peer  # as opposed to a rejection that the peer sent
        peer_claims_our_address = error.peer == self.address
        if is_conflict and was_detected_locally and peer_claims_our_address:
            # The address that the peer dialed evidently leads here, so this node could advertise it instead.
            self._handlers.handle_address_conflict()
            self._handlers.handle_reached_at(sock.dialed_address)

    # -- links

    def _register_link(self, sock: PeerSocket, remote: PeerHello, local_address: Address) -> Link:
        """Create a link from an authenticated socket, replacing any previous link to that address."""
        if remote.address == self.address:  # this node adopted that address during the handshake
            sock.abort()
            raise HandshakeError(address_conflict_reason(remote.address), peer=remote.address)
        # The address now belongs to this peer. Forget any earlier finding that it leads to this node (a
        # private address can mean different nodes on different hosts), or that it is only an alias.
        self._peers.local_addresses.discard(remote.address)
        self._peers.aliases.pop(remote.address, None)
        peer = self._peers.get_or_create(remote.address)
        if peer is None:
            sock.abort()
            reason = f"the peer limit is reached: at most {PEERS_MAX:,} peers, so stop unused nodes"
            raise HandshakeError(reason, peer=remote.address)
        self._opener.stop_connecting(remote.address)
        previous = peer.link
        if previous is not None:
            previous.abort()
        peer.link = Link(
            sock,
            remote,
            peer.queue,
            tuner=LinkTuner(sock, remote.address, self._policy),
            receive=self._receive,
            faults=self._faults,
            counters=self.link_counters,
            frame_scheduler=self._frame_scheduler,
            local_address=local_address,
            now_s=self._loop.time(),
        )
        if local_address != self.address:  # the address changed during the handshake
            self._loop.call_later(RECONNECT_DELAY_S, self._close_outdated_links)
        if previous is not None:
            self._handle_link_replaced(peer, previous, peer.link)
        self._mark_connected(peer, peer.link)
        return peer.link

    def _handle_link_replaced(self, peer: PeerState, previous: Link, link: Link) -> None:
        """Remember a displaced process, so that the opener can stop it from taking the address back.

        ``instance`` identifies a process. Two processes that advertise one address would otherwise keep
        replacing each other's link.
        """
        is_same_process = previous.peer.instance == link.peer.instance
        if is_same_process:
            link.replaced_instance = previous.replaced_instance
        else:
            link.replaced_instance = previous.peer.instance
            self._peers.remove_aliases_of(peer)  # they lead to the displaced process

    def _mark_connected(self, peer: PeerState, link: Link) -> None:
        """Clear the peer's failures, and announce its new link."""
        self._log.warn_if_unencrypted(link)
        if peer.drops_frames:  # a failed peer is back, so a partition may have healed for others too
            round_trip_s = link.round_trip_s or 0.0
            self._loop.call_soon(self.dial_scheduler.redial_unreachable, self._peers.values(), round_trip_s)
        peer.clear_failure()
        self.dial_results.record(peer.address, SeedState.REACHED)
        self._log.record_connected(peer)
        self._handlers.handle_connected(peer.address)

    def _add_alias(self, alias: Address, peer: PeerState) -> None:
        """Route frames for the dialed address ``alias`` to ``peer`` while its link is open."""
        self._opener.stop_connecting(alias)
        dialed = self._peers.pop(alias, None)
        if dialed is not None:
            overflow_count = peer.queue.move_from(dialed.queue)
            self._dropped.record(overflow_count)
            peer.needed_until_s = max(peer.needed_until_s, dialed.needed_until_s)
            if dialed.logged_error:
                self._log.write("peer-reached", alias, f"a link to it is open, as {peer.address}")
        self._peers.aliases[alias] = peer.address
        self.dial_results.record(alias, SeedState.REACHED)
        self._handlers.handle_advertised(alias, peer.address)
        self._handlers.handle_connected(alias)
        if peer.link is not None:
            peer.link.wake()

    def _receive(self, link: Link, data: bytes) -> None:
        self._handlers.receive(link.peer.address, data)

    async def _run(self, link: Link) -> None:
        try:
            await link.run()
        finally:
            self._handle_link_closed(link)

    def _handle_link_closed(self, link: Link) -> None:
        peer = self._peers.get(link.peer.address)
        if peer is None or peer.link is not link:
            return  # a newer link has replaced it
        addresses = self._peers.addresses_of(peer)
        peer.link = None
        self._peers.remove_aliases_of(peer)
        self._on_link_closed()
        # Redial immediately, but avoid a tight loop with a peer that keeps disconnecting.
        peer.next_dial_s = max(self._loop.time(), link.opened_s + RETRY_S)

        ended_abruptly = link.is_lost
        if ended_abruptly and link.keepalive.is_awaiting_response:
            # The peer had stopped responding, so drop new frames too, until it is reached again.
            peer.drops_frames = True
            self._dropped.record(peer.queue.clear(), *addresses)
        elif ended_abruptly and peer.queue:
            # The link broke while in use. Report the loss, but let new frames wait for the next link.
            peer.drops_frames = False
            self._dropped.record(peer.queue.clear(), *addresses)
        elif peer.queue:
            # An orderly close loses nothing, so the queued frames wait for the next link.
            peer.waiting_since_s = self._loop.time()
