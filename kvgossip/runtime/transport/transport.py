"""Carries frames between this node and its peers, by the address that each advertises.

Two nodes share one link. A send opens it, and it is kept while it is used. It is found by every address that
was dialled for it. ``openings.py`` makes sure that exactly one opens. A peer that does not answer is tried
again and again while it is wanted: once a second, in overlapping tries if they hang, and at once when another
such peer is back. Frames wait two seconds for a link. After that, frames for the peer are dropped and
reported until it is reached. So are frames that find no room in a queue. Anti-entropy makes up for both.

Everything here runs on one event loop. ``Handlers`` are called from it, never from inside ``send``.
"""

import asyncio
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import asdict, dataclass
from random import Random

from aiohttp import ClientError

from kvgossip.errors import REFUSED_BY, why_not_reached
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event, Lane
from kvgossip.runtime.addresses.endpoint import EndpointError, is_only_here
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.addresses.seed_status import Answers, SeedAnswer, SeedState
from kvgossip.runtime.clock import shared_pause_s
from kvgossip.runtime.invitations.server import Inviting
from kvgossip.runtime.telemetry.loop_lag import Lateness, Starvation
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.frame_scheduler import LongFrames
from kvgossip.runtime.transport.handshake import (
    DuplicateLinkError,
    HandshakeError,
    Introduction,
    SameAddressError,
    SelfReachedError,
)
from kvgossip.runtime.transport.link import Link, LinkCounters
from kvgossip.runtime.transport.link_opener import Openings
from kvgossip.runtime.transport.peer_state import (
    CONNECT_ROUND_TRIPS,
    CONNECT_S,
    OVERLAP_PAUSE_S,
    OVERLAP_S,
    REFUSED_RETRY_S,
    RETRY_S,
    STARVED_S,
    TRIES_AT_ONCE_MAX,
    WANTED_S,
    DialBudget,
    Peer,
)
from kvgossip.runtime.transport.rejection_messages import (
    MAY_BE_ON_LOOPBACK,
    RELEASE_IS_OUTDATED,
    leads_here,
    place_of,
    same_address,
)
from kvgossip.runtime.transport.remote_lookup import NameQuestion
from kvgossip.runtime.transport.secret_mismatch import SecretVote
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue
from kvgossip.runtime.transport.tls_negotiation import TlsSign, how_to_encrypt
from kvgossip.runtime.transport.wan_tuning import Adaptation, LinkPolicy
from kvgossip.runtime.transport.websocket import AcceptedSocket, PeerListener, PeerSocket
from kvgossip.security.tls.contexts import PortTls

PEERS_MAX = 4_096
"""Peers that a node remembers. A further one is refused."""
REFUSALS_REMEMBERED_MAX = 256
FLUSH_TIMEOUT_S = 1.0
MOVE_PAUSE_S = 0.5
"""How long links stay open after this node has announced another address."""
_TICK_S = 0.1
CALM_TICK_S = 1.0
"""The tick while all links are answered or acknowledged, and no peer lacks one: an idle node seldom wakes."""
IDLE_LOOKS = 30
"""Links that wait for nothing are looked at in one of this many ticks."""


@dataclass(frozen=True, slots=True)
class Handlers:
    """What the transport calls when something happens. None of them may raise."""

    receive: Callable[[Address, bytes], None]
    handle_connected: Callable[[Address], None]
    handle_send_failed: Callable[[Address], None]
    handle_event: Callable[[Event], None]
    handle_refused: Callable[[Address], None] = lambda to: None
    """The node at an address that was dialled refuses this one, or this one refuses it."""
    handle_found: Callable[[str], None] = lambda dialled: None
    """A member has reached this node. It says which address it has dialled."""
    handle_same_address: Callable[[], None] = lambda: None
    """Another node advertises the address of this one."""
    handle_advertised: Callable[[Address, Address], None] = lambda dialled, advertised: None
    """The node that was reached at the first address calls itself the second."""


@dataclass(frozen=True, slots=True)
class LinkState:
    """Whether a link to a peer is open, and encrypted. If there is none, why the last try failed."""

    is_open: bool = False
    is_encrypted: bool = False
    trouble: str = ""
    is_compressed: bool = False
    """Whether this node currently compresses what it sends on the link."""
    congestion_control: str | None = None
    bbr_refused: str = ""
    """Why the kernel refused BBR although the link is slow."""

    @staticmethod
    def of(peer: Peer) -> "LinkState":
        if peer.link is None:
            return LinkState(trouble=peer.reason)
        adaptation = peer.link.adaptation
        return LinkState(
            is_open=True,
            is_encrypted=peer.link.is_encrypted,
            trouble=peer.reason,
            is_compressed=adaptation.is_compressing,
            congestion_control=adaptation.congestion_control,
            bbr_refused=adaptation.bbr_refused,
        )


class Transport:
    """The links of a node, and the frames that wait for them.

    ``hello`` says who this node is. Its nonce is drawn anew for each connection.
    """

    def __init__(
        self,
        hello: Introduction,
        secret: ClusterSecret,
        handlers: Handlers,
        *,
        rng: Random,
        names: Names,
        faults: Faults | None = None,
        tls: PortTls | None = None,
        shuns_internet: bool = False,
        inviting: Inviting | None = None,
        policy: LinkPolicy | None = None,
    ) -> None:
        """``shuns_internet``: refuse peers on the internet, and tell them nothing."""
        self._tls = tls
        self._policy = policy or LinkPolicy()
        self._handlers = handlers
        self._rng = rng
        self._faults = faults
        self._loop = asyncio.get_running_loop()
        self._peers: dict[Address, Peer] = {}
        self._aliases: dict[Address, Address] = {}
        self._address = hello.address
        self._own: set[Address] = {hello.address}
        """The address that this node advertises, and others that were found to lead to it."""
        self._refusals: dict[str, str] = {}
        self._unencrypted: dict[Address, str] = {}
        self._answers = Answers()
        has_secret = secret.plain_key != ClusterSecret.derive(secret.cluster).plain_key
        self._secret_vote = SecretVote(has_secret=has_secret)
        self._failed: dict[Address, None] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._bytes = ByteBudget()
        self._lateness = Lateness()
        self._starvation = Starvation()
        self._budget = DialBudget(self._loop.time(), self._lateness)
        self._openings = Openings(
            *(hello, secret, faults, names, tls),
            shuns_internet=shuns_internet,
            compression=self._policy.compression,
            link_to=self._link_to,
            take=self._take,
        )
        self.name_question = NameQuestion(secret.plain_keys, names, tls, shuns_internet=shuns_internet)
        self._listener = PeerListener(
            self._accept, self.name_question, tls, inviting, compression=self._policy.compression
        )
        self._tick_due_s = self._loop.time()
        self._tick_count = 0
        self._hurried_s = -RETRY_S
        """When all unreachable peers were last tried at once."""
        self._overlapped_s = -OVERLAP_PAUSE_S
        """When the last overlapping try began."""
        self._tick_handle: asyncio.TimerHandle | None = None
        self._link_counters = LinkCounters()
        self._long_frames = LongFrames()
        self._frames_dropped = 0
        self._dials = 0
        self._is_stopping = False

    async def start(self, sock: socket.socket) -> None:
        """Take connections from the listening ``sock``, and begin to dial."""
        await self._listener.start(sock)
        self._tick()

    async def stop(self) -> None:
        """Send what is queued, within ``FLUSH_TIMEOUT_S``, and close all links."""
        self._is_stopping = True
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
        await self._openings.close()
        await self._listener.stop()

    def send(self, to: Address, data: bytes, lane: Lane) -> None:
        """Queue a frame for ``to``, at most once, in order within its lane. Never blocks."""
        peer = self._find_peer(to)
        now_s = self._loop.time()  # a new peer can be tried since a moment ago
        if peer is None:
            self._drop(to)
            return
        peer.wanted_until_s = now_s + WANTED_S
        if self._faults is not None and self._faults.drops_to(peer.address):
            if peer.link is not None:
                peer.link.note_written()
        elif (peer.link is None and peer.has_failed) or not peer.queue.push(data, lane):
            self._drop(to)
        elif peer.link is not None:
            peer.link.wake()
        else:
            if peer.waiting_since_s is None:
                peer.waiting_since_s = now_s
            self._dial_if_due(peer, now_s)

    def move(self, address: Address) -> None:
        """Advertise another address. Links are opened anew, once peers had time to hear of it."""
        self._address = address
        self._own.add(address)
        self._openings.move(address)
        self._loop.call_later(MOVE_PAUSE_S, self._renew_links)

    def _renew_links(self) -> None:
        """Close the links of peers that know this node by an older address: one of another node, perhaps."""
        for peer in self._peers.values():
            if peer.link is not None and peer.link.known_as != self._address and not self._is_stopping:
                self._spawn(peer.link.close())

    def ends_of(self, address: Address) -> tuple[str, str] | None:
        """The numeric hosts of this node and of a peer, on the link between them; None if there is none."""
        link = self._link_to(self._aliases.get(address, address))
        return None if link is None else link.ends

    def links(self) -> dict[Address, LinkState]:
        """How it stands with each peer that was wanted in the last minute, and what leads to this node."""
        here = {address: LinkState(trouble=leads_here(address)) for address in self._own - {self._address}}
        return here | {peer.address: LinkState.of(peer) for peer in self._peers.values()}

    def is_own(self, address: Address) -> bool:
        """True if ``address`` is known to lead to this very process."""
        return address in self._own

    def may_answer(self, address: Address) -> bool:
        """True if a link to ``address`` is open or may still open: attempts have at most timed out."""
        peer = self._peers.get(self._aliases.get(address, address))
        if peer is None:
            return not self.is_own(address)
        is_in_handshake = peer.try_count > self._openings.count_connecting(peer.address)
        return peer.link is not None or is_in_handshake or not peer.is_rejected

    def last_answer(self, address: Address) -> SeedAnswer:
        """How the last try to reach ``address`` ended."""
        return SeedAnswer(SeedState.ITSELF) if self.is_own(address) else self._answers.of(address)

    @property
    def refused_because(self) -> str | None:
        """Why the members refuse this node, if one reason holds for most of them."""
        return self._secret_vote.outvoted_because

    def linked(self) -> list[Address]:
        """The peers with an open link, by the address that they advertise."""
        return [peer.address for peer in self._peers.values() if peer.link is not None]

    @property
    def has_queued(self) -> bool:
        """True if a frame waits for a link that is open or being opened."""
        return any(peer.queue and (peer.link or peer.is_dialling) for peer in self._peers.values())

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
            "dials": self._dials,
            "openings_failed": self._listener.openings_failed,
        }

    # -- peers

    def _find_peer(self, name: Address) -> Peer | None:
        """The peer of an address, made if need be. None if it is this node, or there are too many peers."""
        address = self._aliases.get(name, name)
        peer = self._peers.get(address)
        if peer is None and address not in self._own and len(self._peers) < PEERS_MAX:
            peer = Peer(address, SendQueue(self._bytes), next_try_s=self._loop.time())
            self._peers[address] = peer
            self._hurry_tick()
        return peer

    def _names(self, peer: Peer) -> list[Address]:
        """Every address that stands for ``peer``."""
        return [peer.address, *(name for name, address in self._aliases.items() if address == peer.address)]

    def _drop(self, to: Address) -> None:
        self._frames_dropped += 1
        self._report_failure(to)

    def _report_failure(self, to: Address) -> None:
        # Not at once: the caller may be in the middle of its effects, and one report in a turn is enough.
        if not self._failed:
            self._loop.call_soon(self._report_failures)
        self._failed[to] = None

    def _report_failures(self) -> None:
        failed, self._failed = self._failed, {}
        for to in failed:
            self._handlers.handle_send_failed(to)

    def _tick(self) -> None:
        """Check all links, dial peers that are due, and forget peers that are not wanted."""
        now_s = self._loop.time()
        stall_s = now_s - self._tick_due_s
        self._lateness.note(stall_s)
        self._starvation.note(stall_s)
        self._tick_count += 1
        peers = list(self._peers.values())
        if self._tick_count % IDLE_LOOKS:
            peers = [peer for peer in peers if peer.link is None or peer.link.is_unanswered]
        for peer in sorted(peers, key=lambda peer: peer.next_try_s):
            if peer.link is not None:
                peer.link.excuse(max(stall_s, 0))
                if peer.link.check_alive(now_s) and peer.link.is_idle(now_s):
                    self._spawn(peer.link.close())
            elif peer.has_waited_enough(now_s, self._lateness.seconds):
                self._fail(
                    peer, "peer-unreachable", "it could not be reached in time; this node keeps trying"
                )
            elif peer.is_wanted(now_s):
                self._dial_if_due(peer, now_s)
                self._overlap_if_due(peer, now_s)
            elif not peer.is_dialling:
                del self._peers[peer.address]
                self._secret_vote.forget(peer.address)
        if self._secret_vote.is_on:
            for event in self._secret_vote.take_events(now_s, len(self.linked())):
                self._handlers.handle_event(event)
        is_calm = all(peer.link is not None and not peer.link.is_in_doubt for peer in peers)
        self._plan_tick(now_s + (shared_pause_s(CALM_TICK_S) if is_calm else _TICK_S))

    def _plan_tick(self, due_s: float) -> None:
        if self._tick_handle is not None:
            self._tick_handle.cancel()
        self._tick_due_s = due_s
        self._tick_handle = self._loop.call_at(due_s, self._tick)

    def _hurry_tick(self) -> None:
        """Tick soon, because something has changed."""
        soon_s = self._loop.time() + _TICK_S
        if not self._is_stopping and self._tick_handle is not None and soon_s < self._tick_due_s:
            self._plan_tick(soon_s)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # -- dialling

    def _dial_if_due(self, peer: Peer, now_s: float) -> None:
        if peer.is_due(now_s):
            self._start_try(peer, now_s)

    def _overlap_if_due(self, peer: Peer, now_s: float) -> None:
        """Start another try beside those that hang, unless this node is starved."""
        is_due = now_s >= max(peer.tried_s + OVERLAP_S, self._overlapped_s + OVERLAP_PAUSE_S)
        if is_due and self._hangs(peer) and self._starvation.seconds <= STARVED_S:
            self._overlapped_s = now_s
            self._start_try(peer, now_s)

    def _try_unreachable(self, round_trip_s: float) -> None:
        """A peer is back, so a cut may have healed: try the others now, unless this node is starved."""
        now_s = self._loop.time()
        if now_s < self._hurried_s + RETRY_S or self._starvation.seconds > STARVED_S:
            return
        self._hurried_s = now_s
        hanging_s = now_s - CONNECT_S - CONNECT_ROUND_TRIPS * round_trip_s
        for peer in self._peers.values():
            if not self._is_unreachable(peer) or not peer.is_wanted(now_s):
                continue
            if not peer.is_dialling:
                peer.next_try_s = now_s
                self._start_try(peer, now_s)
            elif peer.tried_s < hanging_s and self._hangs(peer):
                self._start_try(peer, now_s)

    def _is_unreachable(self, peer: Peer) -> bool:
        """True if its link fell silent or a try has failed, and not because either node refuses."""
        is_failed = peer.link is None and peer.has_failed
        return is_failed and self._answers.of(peer.address).state is not SeedState.REFUSED

    def _hangs(self, peer: Peer) -> bool:
        """True if ``peer`` is unreachable, and none of the tries under way has a WebSocket yet."""
        return 0 < peer.try_count == self._openings.count_connecting(peer.address) and self._is_unreachable(
            peer
        )

    def _start_try(self, peer: Peer, now_s: float) -> None:
        if self._is_stopping or self._openings.is_underway(peer.address):
            return
        if peer.try_count < TRIES_AT_ONCE_MAX and self._budget.take(now_s):
            self._dials += 1
            peer.try_count += 1
            peer.tried_s = now_s
            self._spawn(self._dial(peer))

    async def _dial(self, peer: Peer) -> None:
        """Try once to open a link, and run it."""
        started_s = self._loop.time()
        link = None
        try:
            link = await self._openings.dial(peer.address)
            if link.peer.address != peer.address:
                self._add_alias(peer.address, self._peers[link.peer.address])
        except DuplicateLinkError as error:
            self._settle_duplicate(peer, error.peer, started_s)
        except SelfReachedError:
            self._disown(peer)
        except HandshakeError as error:
            self._secret_vote.note_refused(peer.address, error)
            peer.is_rejected = not isinstance(error, SameAddressError)
            pause_s = REFUSED_RETRY_S
            if isinstance(error, SameAddressError):
                pause_s = RETRY_S  # either node may find another address by itself
                self._handlers.handle_same_address()
            self._give_up_try(peer, started_s, pause_s, "peer-refused", _explain(error))
            self._handlers.handle_refused(peer.address)
        except (ClientError, OSError, TimeoutError, EndpointError, ValueError) as error:
            peer.is_rejected = not isinstance(error, TimeoutError)
            is_open = is_only_here(peer.address) or self._answers.of(peer.address).was_reached
            reason = why_not_reached(error, if_it_runs="" if is_open else MAY_BE_ON_LOOPBACK)
            self._give_up_try(peer, started_s, RETRY_S, "peer-unreachable", reason)
        finally:
            peer.try_count -= 1
        if link is not None:
            await self._run(link)

    def _settle_duplicate(self, peer: Peer, advertised: Address | None, started_s: float) -> None:
        """The try was needless: another link carries what waits."""
        reached = self._peers.get(advertised) if advertised is not None else None
        if reached is None or reached.link is None:  # it is gone already
            peer.plan_try(self._rng, since_s=started_s, pause_s=RETRY_S)
        elif reached is not peer and self._peers.get(peer.address) is peer:
            self._add_alias(peer.address, reached)

    def _disown(self, peer: Peer) -> None:
        """The address leads to this node itself: never dial it again."""
        self._own.add(peer.address)
        self._drop_queue(peer)
        self._peers.pop(peer.address, None)
        self._log_event("peer-is-self", peer.address, "the address leads to this node itself")

    def _give_up_try(self, peer: Peer, started_s: float, pause_s: float, name: str, reason: str) -> None:
        if peer.link is not None or self._peers.get(peer.address) is not peer:
            return  # meanwhile the peer reached us, or another try found out whose address this is
        peer.plan_try(self._rng, since_s=started_s, pause_s=pause_s)
        self._fail(peer, name, reason)

    def _fail(self, peer: Peer, name: str, reason: str) -> None:
        """From now on frames for ``peer`` are dropped, until it is reached."""
        peer.has_failed = True
        state = SeedState.REFUSED if name == "peer-refused" else SeedState.UNREACHABLE
        self._answers.note(peer.address, state, reason)
        self._drop_queue(peer)
        if peer.note_failed(reason, is_certain=name == "peer-refused"):
            self._log_event(name, peer.address, reason)

    def _drop_queue(self, peer: Peer) -> None:
        peer.waiting_since_s = None
        dropped = peer.queue.clear()
        if dropped:
            self._frames_dropped += dropped
            for name in self._names(peer):
                self._report_failure(name)

    # -- accepting

    async def _accept(self, sock: AcceptedSocket, remote: str, mark_open: Callable[[], None]) -> None:
        """Open and run the link of a connection that came in; ``remote`` is where it came from."""
        try:
            link = await self._openings.accept(sock)
        except HandshakeError as error:
            is_same = isinstance(error, SameAddressError)
            if is_same or not (isinstance(error, DuplicateLinkError) or error.peer in self._own):
                self._note_refusal(place_of(error.peer, remote), error)
            if is_same and error.peer == self._address and not error.is_said_by_peer:
                self._handlers.handle_same_address()
                self._handlers.handle_found(sock.dialled)
        except (ClientError, OSError, TimeoutError):
            pass  # the listener counts it
        else:
            mark_open()
            self._handlers.handle_found(sock.dialled)
            self._refusals.pop(remote, None)
            await self._run(link)

    def _note_refusal(self, who: str, error: HandshakeError) -> None:
        """Log a refusal, unless it was logged already."""
        if self._refusals.pop(who, None) != error.reason:
            self._log_event("peer-refused", who, _explain(error))
        self._refusals[who] = error.reason
        if len(self._refusals) > REFUSALS_REMEMBERED_MAX:
            del self._refusals[next(iter(self._refusals))]

    # -- links

    def _link_to(self, address: Address) -> Link | None:
        peer = self._peers.get(address)
        return peer.link if peer is not None else None

    def _take(self, sock: PeerSocket, theirs: Introduction, known_as: Address) -> Link:
        """Make a link of a proven connection. It replaces an older one of that address."""
        if theirs.address == self._address:  # this node has moved there during the handshake
            sock.abort()
            raise HandshakeError(same_address(theirs.address), peer=theirs.address)
        self._own.discard(theirs.address)  # it may lead here from this machine, and elsewhere from others
        # It may have moved there, to what was another name of its old address until now.
        self._aliases.pop(theirs.address, None)
        peer = self._find_peer(theirs.address)
        if peer is None:
            sock.abort()
            reason = f"there is no room: at most {PEERS_MAX:,} peers, so stop nodes that nobody needs"
            raise HandshakeError(reason, peer=theirs.address)
        self._openings.stop_connecting(theirs.address)
        older = peer.link
        if older is not None:
            older.abort()
        peer.link = Link(
            sock,
            theirs,
            peer.queue,
            adaptation=Adaptation(sock, theirs.address, self._policy),
            receive=self._receive,
            faults=self._faults,
            counters=self._link_counters,
            long_frames=self._long_frames,
            known_as=known_as,
            now_s=self._loop.time(),
        )
        if known_as != self._address:  # this node has moved during the handshake
            self._loop.call_later(MOVE_PAUSE_S, self._renew_links)
        if older is not None:
            is_same = older.peer.instance == theirs.instance
            peer.link.replaced = older.replaced if is_same else older.peer.instance
            for name in () if is_same else self._names(peer)[1:]:
                del self._aliases[name]  # it leads to the other process
        self._note_encryption(peer.link)
        if peer.has_failed:
            self._loop.call_soon(self._try_unreachable, peer.link.round_trip_s or 0.0)
        peer.has_failed = False
        peer.reason = ""
        peer.waiting_since_s = None
        self._answers.note(peer.address, SeedState.REACHED)
        refused = self._secret_vote.note_reached(peer.address)
        if refused is not None:
            self._handlers.handle_event(refused)
        self._refusals.pop(theirs.address, None)
        if peer.trouble:
            peer.trouble = ""
            self._log_event("peer-reached", peer.address, "the link is now open")
        self._handlers.handle_connected(peer.address)
        return peer.link

    def _note_encryption(self, link: Link) -> None:
        """Log once that a link opens without TLS although this node uses it, and what changes that."""
        address = link.peer.address
        if self._tls is None or link.is_encrypted:
            self._unencrypted.pop(address, None)
            return
        remedy = how_to_encrypt(TlsSign.of(self._tls), TlsSign.read(link.peer.nonce))
        if self._unencrypted.get(address) != remedy:
            reason = f"traffic to and from this peer is not encrypted: {remedy}"
            self._log_event("peer-without-tls", address, reason)
            self._unencrypted[address] = remedy
            if len(self._unencrypted) > PEERS_MAX:
                del self._unencrypted[next(iter(self._unencrypted))]

    def _add_alias(self, name: Address, peer: Peer) -> None:
        """Let ``name``, by which we dialled, stand for ``peer`` while its link is open."""
        self._openings.stop_connecting(name)
        dialled = self._peers.pop(name, None)
        if dialled is not None:
            self._frames_dropped += peer.queue.take_over(dialled.queue)
            peer.wanted_until_s = max(peer.wanted_until_s, dialled.wanted_until_s)
            if dialled.trouble:
                self._log_event("peer-reached", name, f"a link to it is open, as {peer.address}")
        self._aliases[name] = peer.address
        self._answers.note(name, SeedState.REACHED)
        self._handlers.handle_advertised(name, peer.address)
        self._handlers.handle_connected(name)
        if peer.link is not None:
            peer.link.wake()

    def _receive(self, link: Link, data: bytes) -> None:
        self._handlers.receive(link.peer.address, data)

    async def _run(self, link: Link) -> None:
        try:
            await link.run()
        finally:
            self._note_closed(link)

    def _note_closed(self, link: Link) -> None:
        peer = self._peers.get(link.peer.address)
        if peer is None or peer.link is not link:
            return  # another one took its place
        names = self._names(peer)
        peer.link = None
        for name in names[1:]:
            del self._aliases[name]
        self._hurry_tick()
        # Dial again at once, but not in an endless loop with a peer that hangs up.
        peer.next_try_s = max(self._loop.time(), link.opened_s + RETRY_S)
        if link.is_lost and (link.is_unanswered or peer.queue):
            peer.has_failed = link.is_unanswered
            self._frames_dropped += peer.queue.clear()
            for name in names:
                self._report_failure(name)
        elif peer.queue:
            peer.waiting_since_s = self._loop.time()

    def _log_event(self, name: str, peer: str, reason: str) -> None:
        event = Event(name, {"peer": peer, "reason": reason})
        if not self._secret_vote.holds_back(event, self._loop.time()):
            self._handlers.handle_event(event)
        if RELEASE_IS_OUTDATED in reason:  # alerts for a forgotten node match either name
            self._handlers.handle_event(Event("release-refused", event.fields))


def _explain(error: HandshakeError) -> str:
    whose = "the peer" if error.is_said_by_peer else "this node"
    return f"{REFUSED_BY}{whose}: {error.reason}"
