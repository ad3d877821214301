"""Sends and receives frames between this node and its peers, by their advertised addresses.

Each pair of nodes shares one link, which opens on the first send and stays open while in use. Any other
address that was dialed to reach the peer becomes an *alias* for it: if the seed ``10.0.0.5:7701`` turns out
to advertise ``n1:7701``, frames for both addresses use one link. ``dial_scheduler.py`` decides when to dial,
and ``link_opener.py`` ensures that exactly one link results.

Delivery is at most once. Frames wait two seconds for a link. After that, they and all further frames are
dropped until the peer is reached. Frames that overflow a queue are dropped too. Drops are reported through
``handle_send_failed``. Anti-entropy repairs both kinds of loss.

Everything runs on one event loop. ``TransportHandlers`` are called on it, but never from within ``send``.
"""

import asyncio
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import asdict, dataclass
from random import Random

from aiohttp import ClientError

from kvgossip.errors import REJECTED_BY_PREFIX, connect_failure_reason
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event, Lane
from kvgossip.runtime.addresses.endpoint import EndpointError, is_loopback_address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.addresses.seed_status import DialResult, DialResults, SeedState
from kvgossip.runtime.clock import aligned_delay_s
from kvgossip.runtime.invitations.server import InvitationServer
from kvgossip.runtime.transport.dial_scheduler import (
    REJECTED_RETRY_S,
    RETRY_S,
    DialScheduler,
)
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.frame_scheduler import FrameScheduler
from kvgossip.runtime.transport.handshake import (
    AddressConflictError,
    DuplicateLinkError,
    HandshakeError,
    PeerHello,
    SelfConnectionError,
)
from kvgossip.runtime.transport.link import Link, LinkCounters
from kvgossip.runtime.transport.link_opener import LinkOpener
from kvgossip.runtime.transport.peer_state import REDIAL_WINDOW_S, PeerState
from kvgossip.runtime.transport.rejection_messages import (
    MAY_BE_ON_LOOPBACK,
    RELEASE_IS_OUTDATED,
    address_conflict_reason,
    peer_label,
    self_address_reason,
)
from kvgossip.runtime.transport.remote_lookup import RemoteNameLookup
from kvgossip.runtime.transport.secret_mismatch import SecretMismatchDetector
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue
from kvgossip.runtime.transport.tls_negotiation import TlsMode, encryption_remedy
from kvgossip.runtime.transport.wan_tuning import LinkPolicy, LinkTuner
from kvgossip.runtime.transport.websocket import AcceptedSocket, PeerSocket
from kvgossip.runtime.transport.websocket_server import PeerListener
from kvgossip.security.tls.contexts import PortTls

PEERS_MAX = 4_096
"""The size limit of the peer table. Further peers are rejected."""
LOGGED_REJECTIONS_MAX = 256
FLUSH_TIMEOUT_S = 1.0
RECONNECT_DELAY_S = 0.5
"""How long links stay open after this node has announced another address."""
_TICK_S = 0.1
IDLE_TICK_S = 1.0
"""The slower tick used while every peer has a healthy link, so that an idle node rarely wakes."""
FULL_CHECK_TICKS = 30
"""Links that expect no response are checked only once in this many ticks."""


@dataclass(frozen=True, slots=True)
class TransportHandlers:
    """The callbacks of a transport. They must not raise."""

    receive: Callable[[Address, bytes], None]
    handle_connected: Callable[[Address], None]
    handle_send_failed: Callable[[Address], None]
    handle_event: Callable[[Event], None]
    handle_rejected: Callable[[Address], None] = lambda to: None
    """Called with the dialed address when either side rejects an outbound handshake."""
    handle_reached_at: Callable[[str], None] = lambda dialed: None
    """Called with the address that an inbound peer reports having dialed."""
    handle_address_conflict: Callable[[], None] = lambda: None
    """Called when another node advertises this node's address."""
    handle_advertised: Callable[[Address, Address], None] = lambda dialed, advertised: None
    """Called with a dialed address and the different address that the node there advertises."""


@dataclass(frozen=True, slots=True)
class LinkState:
    """The status of the link to a peer, or the last connection error if there is no link."""

    is_open: bool = False
    is_encrypted: bool = False
    last_error: str = ""
    is_compressed: bool = False
    """Whether this node currently compresses what it sends on the link."""
    congestion_control: str | None = None
    bbr_error: str = ""
    """Why the kernel refused BBR although the link is slow."""

    @staticmethod
    def from_peer(peer: PeerState) -> "LinkState":
        if peer.link is None:
            return LinkState(last_error=peer.last_error)
        tuner = peer.link.tuner
        return LinkState(
            is_open=True,
            is_encrypted=peer.link.is_encrypted,
            last_error=peer.last_error,
            is_compressed=tuner.is_compressing,
            congestion_control=tuner.congestion_control,
            bbr_error=tuner.bbr_error,
        )


class Transport:
    """Manages a node's links and their send queues.

    ``hello`` is this node's identity. Its nonce is replaced for each connection.
    """

    def __init__(
        self,
        hello: PeerHello,
        secret: ClusterSecret,
        handlers: TransportHandlers,
        *,
        rng: Random,
        resolver: DnsResolver,
        faults: Faults | None = None,
        tls: PortTls | None = None,
        rejects_public_peers: bool = False,
        invitation_server: InvitationServer | None = None,
        policy: LinkPolicy | None = None,
    ) -> None:
        """With ``rejects_public_peers``, hosts on public IP addresses get no link and no information."""
        self._tls = tls
        self._policy = policy or LinkPolicy()
        self._handlers = handlers
        self._rng = rng
        self._faults = faults
        self._loop = asyncio.get_running_loop()
        self._peers: dict[Address, PeerState] = {}
        self._aliases: dict[Address, Address] = {}
        """Maps each alias to the advertised address of its peer."""
        self._address = hello.address
        self._local_addresses: set[Address] = {hello.address}
        """The advertised address, and any others known to lead to this node."""
        self._logged_rejections: dict[str, str] = {}
        self._logged_unencrypted: dict[Address, str] = {}
        self._dial_results = DialResults()
        # A node without a secret file has the default keys, which are derived from the cluster name alone.
        has_secret = secret.handshake_key != ClusterSecret.derive(secret.cluster).handshake_key
        self._secret_mismatch = SecretMismatchDetector(has_secret=has_secret)
        self._failed_sends: dict[Address, None] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._byte_budget = ByteBudget()
        self._opener = LinkOpener(
            *(hello, secret, faults, resolver, tls),
            rejects_public_peers=rejects_public_peers,
            compression=self._policy.compression,
            link_to=self._link_to,
            register_link=self._register_link,
        )
        self._dial_scheduler = DialScheduler(
            self._opener, self._dial_results, start_dial=lambda peer: self._spawn(self._dial(peer))
        )
        self.remote_lookup = RemoteNameLookup(
            secret.handshake_keys, resolver, tls, rejects_public_peers=rejects_public_peers
        )
        self._listener = PeerListener(
            self._accept, self.remote_lookup, tls, invitation_server, compression=self._policy.compression
        )
        self._tick_due_s = self._loop.time()
        self._tick_count = 0
        self._tick_handle: asyncio.TimerHandle | None = None
        self._link_counters = LinkCounters()
        self._frame_scheduler = FrameScheduler()
        self._frames_dropped = 0
        self._is_stopping = False

    async def start(self, sock: socket.socket) -> None:
        """Start accepting connections on the listening ``sock``, and start the periodic tick."""
        await self._listener.start(sock)
        self._tick()

    async def stop(self) -> None:
        """Send what is queued, within ``FLUSH_TIMEOUT_S``, and close all links."""
        self._is_stopping = True
        self._dial_scheduler.stop()
        if self._tick_handle is not None:
            self._tick_handle.cancel()
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_TIMEOUT_S):
                while any(peer.link is not None and peer.queue for peer in self._peers.values()):
                    await asyncio.sleep(0.01)
        links = [peer.link for peer in self._peers.values() if peer.link is not None]
        await asyncio.gather(*(link.close() for link in links))
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._opener.close()
        await self._listener.stop()

    def send(self, to: Address, data: bytes, lane: Lane) -> None:
        """Queue a frame for ``to``, at most once, in order within its lane. Never blocks."""
        peer = self._get_or_create_peer(to)
        # Read the time after creating the peer, so that a new peer's ``next_dial_s`` has already passed.
        now_s = self._loop.time()
        if peer is None:
            self._drop(to)
            return
        peer.needed_until_s = now_s + REDIAL_WINDOW_S
        if self._faults is not None and self._faults.drops_to(peer.address):
            if peer.link is not None:
                # Start the link's keepalive timer, so that an injected partition times out like a real one.
                peer.link.record_sent()
        elif (peer.link is None and peer.has_failed) or not peer.queue.push(data, lane):
            self._drop(to)
        elif peer.link is not None:
            peer.link.wake()
        else:
            if peer.waiting_since_s is None:
                peer.waiting_since_s = now_s
            self._dial_scheduler.dial_if_due(peer, now_s)

    def change_address(self, address: Address) -> None:
        """Advertise a new address. Links are reopened once peers have had time to learn it."""
        self._address = address
        self._local_addresses.add(address)
        self._opener.change_address(address)
        self._loop.call_later(RECONNECT_DELAY_S, self._close_outdated_links)

    def _close_outdated_links(self) -> None:
        """Close the links opened under a previous address, which may belong to another node."""
        for peer in self._peers.values():
            if peer.link is not None and peer.link.local_address != self._address and not self._is_stopping:
                self._spawn(peer.link.close())

    def link_ip_addresses(self, address: Address) -> tuple[str, str] | None:
        """Return the local and remote IP addresses of the link to ``address``, or None without a link."""
        link = self._link_to(self._aliases.get(address, address))
        return None if link is None else link.ip_addresses

    def links(self) -> dict[Address, LinkState]:
        """Return the link state of each connected or recently needed peer, and of this node's aliases."""
        local = {
            address: LinkState(last_error=self_address_reason(address))
            for address in self._local_addresses - {self._address}
        }
        return local | {peer.address: LinkState.from_peer(peer) for peer in self._peers.values()}

    def is_self(self, address: Address) -> bool:
        """Return True if ``address`` is known to lead to this process."""
        return address in self._local_addresses

    def may_connect(self, address: Address) -> bool:
        """Return True if a link to ``address`` is open or may still open.

        A refused connection or a rejected handshake rules that out, unless another dial has since reached the
        handshake. A dial that merely timed out does not.
        """
        peer = self._peers.get(self._aliases.get(address, address))
        if peer is None:
            return not self.is_self(address)
        is_in_handshake = peer.dials_in_flight > self._opener.count_connecting(peer.address)
        return peer.link is not None or is_in_handshake or not peer.is_rejected

    def last_dial_result(self, address: Address) -> DialResult:
        return DialResult(SeedState.ITSELF) if self.is_self(address) else self._dial_results.get(address)

    @property
    def rejection_reason(self) -> str | None:
        """The reason for which most members reject this node, or None."""
        return self._secret_mismatch.minority_reason

    def connected_peers(self) -> list[Address]:
        """Return the advertised addresses of all peers with an open link."""
        return [peer.address for peer in self._peers.values() if peer.link is not None]

    @property
    def has_queued(self) -> bool:
        """True if a frame waits for a link that is open or being opened."""
        return any(peer.queue and (peer.link or peer.is_dialing) for peer in self._peers.values())

    def round_trips_s(self) -> dict[Address, float]:
        """The round trip of each open link, where the platform reports it."""
        links = [peer.link for peer in self._peers.values() if peer.link is not None]
        times = {link.peer.address: link.round_trip_s for link in links}
        return {address: round_trip_s for address, round_trip_s in times.items() if round_trip_s is not None}

    def counters(self) -> dict[str, int]:
        """Totals since the start, by stable names."""
        return {
            **asdict(self._link_counters),
            "frames_dropped": self._frames_dropped,
            "dials": self._dial_scheduler.dial_count,
            "openings_failed": self._listener.failed_count,
        }

    # -- peers

    def _get_or_create_peer(self, name: Address) -> PeerState | None:
        """Return the peer for an address or alias, or None if it is this node or the table is full."""
        address = self._aliases.get(name, name)
        peer = self._peers.get(address)
        if peer is None and address not in self._local_addresses and len(self._peers) < PEERS_MAX:
            peer = PeerState(address, SendQueue(self._byte_budget), next_dial_s=self._loop.time())
            self._peers[address] = peer
            self._tick_soon()
        return peer

    def _addresses_of(self, peer: PeerState) -> list[Address]:
        """Return the peer's advertised address, followed by its aliases."""
        return [peer.address, *(name for name, address in self._aliases.items() if address == peer.address)]

    def _drop(self, to: Address) -> None:
        self._frames_dropped += 1
        self._report_failure(to)

    def _report_failure(self, to: Address) -> None:
        # Defer the report: the caller may be performing effects, and one report per loop iteration is enough.
        if not self._failed_sends:
            self._loop.call_soon(self._report_failures)
        self._failed_sends[to] = None

    def _report_failures(self) -> None:
        failed, self._failed_sends = self._failed_sends, {}
        for to in failed:
            self._handlers.handle_send_failed(to)

    def _tick(self) -> None:
        """Check the links, dial peers that are due, and remove peers that are no longer needed."""
        now_s = self._loop.time()
        stall_s = now_s - self._tick_due_s
        self._dial_scheduler.record_lag(stall_s)
        self._tick_count += 1
        peers = list(self._peers.values())
        if self._tick_count % FULL_CHECK_TICKS:
            peers = [peer for peer in peers if peer.link is None or peer.link.is_awaiting_response]
        for peer in sorted(peers, key=lambda peer: peer.next_dial_s):
            if peer.link is not None:
                peer.link.discount_stall(max(stall_s, 0))
                if peer.link.check_alive(now_s) and peer.link.is_idle(now_s):
                    self._spawn(peer.link.close())
            elif peer.has_queue_timed_out(now_s, self._dial_scheduler.lag_s):
                self._mark_failed(
                    peer, "peer-unreachable", "it could not be reached in time; this node keeps trying"
                )
            elif peer.is_needed(now_s):
                self._dial_scheduler.dial_if_due(peer, now_s)
                self._dial_scheduler.overlap_if_due(peer, now_s)
            elif not peer.is_dialing:
                del self._peers[peer.address]
                self._secret_mismatch.forget(peer.address)
        if self._secret_mismatch.is_active:
            for event in self._secret_mismatch.take_events(now_s, len(self.connected_peers())):
                self._handlers.handle_event(event)
        is_idle = all(peer.link is not None and not peer.link.has_unacked_data for peer in peers)
        self._schedule_tick(now_s + (aligned_delay_s(IDLE_TICK_S) if is_idle else _TICK_S))

    def _schedule_tick(self, due_s: float) -> None:
        if self._tick_handle is not None:
            self._tick_handle.cancel()
        self._tick_due_s = due_s
        self._tick_handle = self._loop.call_at(due_s, self._tick)

    def _tick_soon(self) -> None:
        """Bring the next tick forward after a state change."""
        soon_s = self._loop.time() + _TICK_S
        if not self._is_stopping and self._tick_handle is not None and soon_s < self._tick_due_s:
            self._schedule_tick(soon_s)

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
            self._secret_mismatch.record_rejection(peer.address, error)
            peer.is_rejected = not isinstance(error, AddressConflictError)
            delay_s = REJECTED_RETRY_S
            if isinstance(error, AddressConflictError):
                delay_s = RETRY_S  # either node may change its address automatically
                self._handlers.handle_address_conflict()
            self._handle_dial_failed(peer, started_s, delay_s, "peer-refused", _describe_rejection(error))
            self._handlers.handle_rejected(peer.address)
        except (ClientError, OSError, TimeoutError, EndpointError, ValueError) as error:
            peer.is_rejected = not isinstance(error, TimeoutError)
            # Suggest that the peer listens only on loopback, unless it is local or was reached before.
            is_exposed = is_loopback_address(peer.address) or self._dial_results.get(peer.address).was_reached
            reason = connect_failure_reason(error, hint_if_running="" if is_exposed else MAY_BE_ON_LOOPBACK)
            self._handle_dial_failed(peer, started_s, RETRY_S, "peer-unreachable", reason)
        finally:
            peer.dials_in_flight -= 1
        if link is not None:
            await self._run(link)

    def _handle_duplicate(self, peer: PeerState, advertised: Address | None, started_s: float) -> None:
        """Handle a dial that reached an already connected peer, by using the existing link."""
        reached = self._peers.get(advertised) if advertised is not None else None
        if reached is None or reached.link is None:  # that link has closed in the meantime
            peer.schedule_dial(self._rng, since_s=started_s, delay_s=RETRY_S)
        elif reached is not peer and self._peers.get(peer.address) is peer:
            self._add_alias(peer.address, reached)

    def _handle_self_connection(self, peer: PeerState) -> None:
        """Record that the address leads to this node, so that it is not dialed again."""
        self._local_addresses.add(peer.address)
        self._drop_queue(peer)
        self._peers.pop(peer.address, None)
        self._log_event("peer-is-self", peer.address, "the address leads to this node itself")

    def _handle_dial_failed(
        self, peer: PeerState, started_s: float, delay_s: float, event_name: str, reason: str
    ) -> None:
        if peer.link is not None or self._peers.get(peer.address) is not peer:
            return  # the peer has connected, or the address has become an alias
        peer.schedule_dial(self._rng, since_s=started_s, delay_s=delay_s)
        self._mark_failed(peer, event_name, reason)

    def _mark_failed(self, peer: PeerState, event_name: str, reason: str) -> None:
        """Drop queued and future frames for ``peer`` until a link opens, and log the reason if it is new."""
        peer.has_failed = True
        state = SeedState.REFUSED if event_name == "peer-refused" else SeedState.UNREACHABLE
        self._dial_results.record(peer.address, state, reason)
        self._drop_queue(peer)
        if peer.record_failure(reason, is_definitive=event_name == "peer-refused"):
            self._log_event(event_name, peer.address, reason)

    def _drop_queue(self, peer: PeerState) -> None:
        peer.waiting_since_s = None
        dropped = peer.queue.clear()
        if dropped:
            self._frames_dropped += dropped
            for name in self._addresses_of(peer):
                self._report_failure(name)

    # -- inbound connections

    async def _accept(self, sock: AcceptedSocket, remote_ip: str, mark_open: Callable[[], None]) -> None:
        """Authenticate an inbound connection, and run its link until it closes."""
        try:
            link = await self._opener.accept(sock)
        except HandshakeError as error:
            is_conflict = isinstance(error, AddressConflictError)
            # Duplicate links and this node's own dials to itself are routine, and are not logged.
            if is_conflict or not (
                isinstance(error, DuplicateLinkError) or error.peer in self._local_addresses
            ):
                self._log_rejection(peer_label(error.peer, remote_ip), error)
            # The peer advertises this node's address. The address that it dialed may be a better one.
            if is_conflict and error.peer == self._address and not error.is_from_peer:
                self._handlers.handle_address_conflict()
                self._handlers.handle_reached_at(sock.dialed_address)
        except (ClientError, OSError, TimeoutError):
            pass  # the listener counts it
        else:
            mark_open()
            self._handlers.handle_reached_at(sock.dialed_address)
            self._logged_rejections.pop(remote_ip, None)
            await self._run(link)

    def _log_rejection(self, label: str, error: HandshakeError) -> None:
        """Log an inbound rejection, unless it repeats the previous one for that peer."""
        if self._logged_rejections.pop(label, None) != error.reason:
            self._log_event("peer-refused", label, _describe_rejection(error))
        self._logged_rejections[label] = error.reason
        if len(self._logged_rejections) > LOGGED_REJECTIONS_MAX:
            del self._logged_rejections[next(iter(self._logged_rejections))]

    # -- links

    def _link_to(self, address: Address) -> Link | None:
        peer = self._peers.get(address)
        return peer.link if peer is not None else None

    def _register_link(self, sock: PeerSocket, remote: PeerHello, local_address: Address) -> Link:
        """Create a link from an authenticated socket, replacing any previous link to that address."""
        if remote.address == self._address:  # this node adopted that address during the handshake
            sock.abort()
            raise HandshakeError(address_conflict_reason(remote.address), peer=remote.address)
        self._local_addresses.discard(remote.address)  # the address may lead elsewhere from other hosts
        # The peer's new address may have been an alias of its old one.
        self._aliases.pop(remote.address, None)
        peer = self._get_or_create_peer(remote.address)
        if peer is None:
            sock.abort()
            reason = f"there is no room: at most {PEERS_MAX:,} peers, so stop nodes that nobody needs"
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
            counters=self._link_counters,
            frame_scheduler=self._frame_scheduler,
            local_address=local_address,
            now_s=self._loop.time(),
        )
        if local_address != self._address:  # the address changed during the handshake
            self._loop.call_later(RECONNECT_DELAY_S, self._close_outdated_links)
        if previous is not None:
            # ``instance`` is a random ID per process. Remember a displaced process, so that the opener can
            # stop it from taking the address back.
            is_same_process = previous.peer.instance == remote.instance
            peer.link.replaced_instance = (
                previous.replaced_instance if is_same_process else previous.peer.instance
            )
            for name in () if is_same_process else self._addresses_of(peer)[1:]:
                del self._aliases[name]  # the alias leads to the replaced process
        self._warn_if_unencrypted(peer.link)
        if peer.has_failed:
            self._loop.call_soon(
                self._dial_scheduler.redial_unreachable, self._peers.values(), peer.link.round_trip_s or 0.0
            )
        peer.has_failed = False
        peer.last_error = ""
        peer.waiting_since_s = None
        self._dial_results.record(peer.address, SeedState.REACHED)
        rejection = self._secret_mismatch.record_connected(peer.address)
        if rejection is not None:
            self._handlers.handle_event(rejection)
        self._logged_rejections.pop(remote.address, None)
        if peer.logged_error:
            peer.logged_error = ""
            self._log_event("peer-reached", peer.address, "the link is now open")
        self._handlers.handle_connected(peer.address)
        return peer.link

    def _warn_if_unencrypted(self, link: Link) -> None:
        """Log once, with the fix, that a link is unencrypted although this node supports TLS."""
        address = link.peer.address
        if self._tls is None or link.is_encrypted:
            self._logged_unencrypted.pop(address, None)
            return
        remedy = encryption_remedy(TlsMode.from_config(self._tls), TlsMode.from_nonce(link.peer.nonce))
        if self._logged_unencrypted.get(address) != remedy:
            reason = f"traffic to and from this peer is not encrypted: {remedy}"
            self._log_event("peer-without-tls", address, reason)
            self._logged_unencrypted[address] = remedy
            if len(self._logged_unencrypted) > PEERS_MAX:
                del self._logged_unencrypted[next(iter(self._logged_unencrypted))]

    def _add_alias(self, alias: Address, peer: PeerState) -> None:
        """Route frames for the dialed address ``alias`` to ``peer`` while its link is open."""
        self._opener.stop_connecting(alias)
        dialed = self._peers.pop(alias, None)
        if dialed is not None:
            self._frames_dropped += peer.queue.move_from(dialed.queue)
            peer.needed_until_s = max(peer.needed_until_s, dialed.needed_until_s)
            if dialed.logged_error:
                self._log_event("peer-reached", alias, f"a link to it is open, as {peer.address}")
        self._aliases[alias] = peer.address
        self._dial_results.record(alias, SeedState.REACHED)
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
            self._on_link_closed(link)

    def _on_link_closed(self, link: Link) -> None:
        peer = self._peers.get(link.peer.address)
        if peer is None or peer.link is not link:
            return  # a newer link has replaced it
        addresses = self._addresses_of(peer)
        peer.link = None
        for name in addresses[1:]:
            del self._aliases[name]
        self._tick_soon()
        # Redial immediately, but avoid a tight loop with a peer that keeps disconnecting.
        peer.next_dial_s = max(self._loop.time(), link.opened_s + RETRY_S)
        # If the link broke while in use, report lost frames. If the peer had also gone silent, drop new
        # frames until it is reached again. After an orderly close, queued frames wait for the next link.
        if link.is_lost and (link.is_awaiting_response or peer.queue):
            peer.has_failed = link.is_awaiting_response
            self._frames_dropped += peer.queue.clear()
            for name in addresses:
                self._report_failure(name)
        elif peer.queue:
            peer.waiting_since_s = self._loop.time()

    def _log_event(self, name: str, peer: str, reason: str) -> None:
        event = Event(name, {"peer": peer, "reason": reason})
        if not self._secret_mismatch.defer(event, self._loop.time()):
            self._handlers.handle_event(event)
        if RELEASE_IS_OUTDATED in reason:  # alerts about outdated nodes may match either event
            self._handlers.handle_event(Event("release-refused", event.fields))


def _describe_rejection(error: HandshakeError) -> str:
    rejecter = "the peer" if error.is_from_peer else "this node"
    return f"{REJECTED_BY_PREFIX}{rejecter}: {error.reason}"
