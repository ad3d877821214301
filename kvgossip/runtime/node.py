"""One running node: ties together what a node needs, and closes it in order.

The core is the replica; ``engine.py`` drives it and ``transport.py`` carries its frames. What is here is the
start, the stop, and what the API asks of a node besides its writes (``client_writes.py``).
"""

import asyncio
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from os import urandom
from pathlib import Path
from random import SystemRandom

from kvgossip.errors import KvGossipError
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.node.interface.effects import Event, Now
from kvgossip.node.interface.results import Left, Refused
from kvgossip.node.interface.status import Checked, MemberStatus
from kvgossip.node.lag.meter import SAMPLE_INTERVAL_MS
from kvgossip.node.lifecycle.graceful_leave import GRACE_MS, LEAVE_TIMEOUT_MS
from kvgossip.node.replica import Replica
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.addresses.seed_status import SeedStatus
from kvgossip.runtime.advertiser import Advertising, advertised_at_start
from kvgossip.runtime.arrival_recorder import Laboratory, origins_of
from kvgossip.runtime.backup import Backups
from kvgossip.runtime.client_writes import ClientWrites, replied
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.disk.compactor import Compactor
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.invitations.server import Inviter, Inviting
from kvgossip.runtime.join_status import Joining
from kvgossip.runtime.member_feed import Hook, MemberEventKind, MemberFeed
from kvgossip.runtime.memory_limit import choose_sizes, read_memory_limit
from kvgossip.runtime.read_cache import ReadCache
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.startup import (
    listen_for_peers,
    make_replica,
    open_guard,
    open_store,
    open_tls,
    open_trace,
    warn_if_moved,
    warn_if_open,
    warn_without_secret,
)
from kvgossip.runtime.stream_budget import StreamBudget
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.telemetry.metrics import Measures
from kvgossip.runtime.telemetry.resource_usage import VitalsMeter
from kvgossip.runtime.telemetry.watchdog import Watchdog
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handshake import INSTANCE_BYTES, Introduction
from kvgossip.runtime.transport.remote_zones import OtherZones
from kvgossip.runtime.transport.transport import Handlers, LinkState, Transport
from kvgossip.runtime.transport.wan_tuning import CongestionControl, LinkPolicy
from kvgossip.runtime.unreachable_log import UnreachableLog
from kvgossip.runtime.watch_feed import KeyFeed
from kvgossip.security.tls.contexts import RenewableTls

SETTLE_TIMEOUT_S = 3.0
"""How long a stop waits for writes in flight."""
LATE_S = 0.5
"""How much longer than ``LEAVE_TIMEOUT_MS`` a stop waits for the replica to say that it has left."""
FAREWELL_TIMEOUT_S = 0.5
"""How long a stop waits until the announcement is sent to the peers."""
WRITER_TIMEOUT_S = 3.0
"""How long a stop waits until the disk has the last batch and the store is closed: two syncs."""
PROOF_TIMEOUT_S = 1.0
"""How long a start waits at most for the other nodes to say that its writer id is its own."""
LOOK_TIMEOUT_S = 2.0
"""How long a start waits at most until an empty node knows whether its seeds hold data."""
_POLL_S = 0.01


def why_unreplicated(count: int, data_dir: Path | None) -> str:
    """The warning of a node that has left without a confirmation of ``count`` writes."""
    cause = f"no remaining node has acknowledged {count:,} {'write' if count == 1 else 'writes'}"
    if data_dir is None:
        return (
            f"{cause}, and this node has no data directory: writes that no other node has received are lost"
        )
    return f"{cause}: keep the data directory {data_dir}, and start the node again when its peers are back"


class Node(ClientWrites):
    """A running node. ``start`` and ``stop`` it once.

    ``replica`` and ``secret`` exist once ``start`` has returned. Use the replica for queries only: its inputs
    come from the engine.
    """

    replica: Replica
    secret: ClusterSecret
    peer_bound: Endpoint
    """Where it listens for other nodes."""
    data_dir_inode = 0
    """By which a command knows that it looks at the directory of this very node."""
    members_at_start: list[MemberStatus]
    """The members that the data directory knew when this start began, this node first."""
    backups: Backups

    def __init__(
        self,
        settings: Settings,
        *,
        log: Log | None = None,
        asked_to_stop: asyncio.Event | None = None,
        api_bound: Endpoint | None = None,
        on_commit: Callable[[int], None] | None = None,
    ) -> None:
        """Opens nothing. ``asked_to_stop`` is set when an operator wants the node to leave: then stop it.

        ``api_bound`` is where ``listen`` was found to be, if something listens there. ``on_commit`` gets the
        number of rows of each commit that begins.

        Raises ``SettingsError`` if the secret, the accounts or a certificate cannot be used.
        """
        super().__init__()
        self.settings = settings
        self.created_ms = read_now().monotonic_ms
        """When this object was made, on the monotonic clock. The node has heard nobody before that."""
        self._secrets = settings.read_secrets()
        self.laboratory = Laboratory() if settings.allow_faults else None
        self.allowed_origins = settings.allowed_origins
        """The web pages that may use the API. In the laboratory, those of all members are among them."""
        self._owns_log = log is None
        self._log = log or Log(node=settings.node, cluster=settings.cluster)
        self.guard = open_guard(settings, self._log_fields)
        """Who may do what. None if everybody may do everything."""
        self.client_tls, self._peer_tls = open_tls(settings, self._log_fields)
        self._rng = SystemRandom()  # so nobody can predict which peer a node talks to next
        self._asked_to_stop = asked_to_stop or asyncio.Event()
        self._api_bound = api_bound
        self._on_commit = on_commit
        self.measures = Measures()
        self.member_feed = MemberFeed(self._log.write)
        self.key_feed = KeyFeed()
        sizes = choose_sizes(settings.tuning, read_memory_limit())
        self.streams = StreamBudget(sizes.stream_bytes_max)
        self.read_cache = ReadCache(sizes.read_cache_bytes)
        self._watchdog = Watchdog(self._log.write, self.measures.loop_lag)
        self._vitals = VitalsMeter(settings.data_dir, lambda: self._watchdog.stall_count)
        self._names = Names()
        self._joining = Joining(settings, self._names, self._log, self.member_feed)
        self._tasks: list[asyncio.Task[None]] = []
        self._draining: asyncio.Task[None] | None = None
        self.stops_when_asked = asked_to_stop is not None
        """False if nobody acts on ``ask_to_stop``, as in an embedded node."""
        self.unreplicated_count = 0
        """After ``drain``: the writes that no staying node has confirmed."""
        self.is_hung = False
        """True if a stop did not wait for the disk. Then end the process with ``os._exit``: the interpreter
        crashes if it ends while RocksDB is still closing."""

    # -- what the API asks

    @property
    def is_ready(self) -> bool:
        """True from the start to the stop, if only for reads, while no other node is known to hold more."""
        return self._engine is not None and self._engine.is_ready and not self._is_stopping

    @property
    def faults(self) -> Faults | None:
        """What cuts this node off from others. None unless that is allowed."""
        return None if self.laboratory is None else self.laboratory.faults

    def now(self) -> Now:
        return read_now()

    async def check(self) -> Checked:
        """The roots of all members that answer within two seconds. Of none while the node stops."""
        result = await replied(self._running().check)
        return result if isinstance(result, Checked) else Checked(())

    def on_member(self, kind: MemberEventKind, hook: Hook) -> None:
        """Call ``hook`` on the event loop whenever ``kind`` happens to a member. It must be quick.

        A hook that raises is written to the log and stays.
        """
        self.member_feed.add_hook(kind, hook)

    def set_tags(self, tags: tuple[tuple[str, str], ...]) -> None:
        """Announce other tags, sorted by key, until the next start. Raises ``EncodingError``."""
        self._running().set_tags(tags)

    def forget(self, replica: ReplicaId) -> bool:
        """Make the cluster forget a member that is gone. False if it is present, or unknown."""
        return self._running().forget(replica)

    def join(self, address: Address) -> None:
        """Make the cluster of the node at ``address`` and this node's one, until the next start."""
        self._running().join(address)
        self._joining.note_asked(address)

    async def declare_complete(self) -> Refused | None:
        """Accept the local copy as complete. Return None once that is durable, or else the refusal."""
        result = await replied(self._running().declare_complete)
        return result if isinstance(result, Refused) else None

    def refresh(self) -> None:
        """Compare the data of this node with another one's soon, if that was not just done."""
        self._running().refresh()

    def note_act(self, act: str, account: str, **details: str | int) -> None:
        """Log what an operator has asked for. ``account`` is empty on a node without accounts."""
        self._log_event("operator-acted", act=act, account=account, **details)

    def note_bulk_change(
        self, event: str, account: str, /, *, count: int, is_complete: bool, **details: str | int
    ) -> None:
        """Log that ``account`` has changed ``count`` keys or elements in one operation."""
        outcome = "complete" if is_complete else "incomplete"
        self._log_fields(event, {"account": account, **details, "count": count, "outcome": outcome})

    def ask_to_stop(self) -> None:
        """Ask whoever runs this node to do now what it does on SIGTERM."""
        self._asked_to_stop.set()

    def counters(self) -> dict[str, int]:
        """Totals since the start by stable names: the replica's, the transport's and the engine's."""
        return {
            **self.replica.status().counters,
            **self._transport.counters(),
            "internal_errors": self._running().internal_errors,
            "nx_writes_lost": self.nx_conflicts.lost_count,
            "read_cache_hits": self.read_cache.hit_count,
            "loop_stalls": self._watchdog.stall_count,
            **self.compactor.counters(),
        }

    def round_trips_s(self) -> dict[Address, float]:
        """The round trip to each peer with an open link."""
        return self._transport.round_trips_s()

    def links(self) -> dict[Address, LinkState]:
        """Which peers this node has a link to, and why it has none to the others."""
        return self._transport.links()

    def unencrypted_links(self) -> list[Address]:
        """The peers with an open link that can be read on the way, by the address that they advertise."""
        return sorted(peer for peer, link in self.links().items() if link.is_open and not link.is_encrypted)

    def why_bbr_refused(self) -> str | None:
        """Why the kernel refuses BBR, with the remedy, if it does so for a link that is slow."""
        return next((link.bbr_refused for link in self.links().values() if link.bbr_refused), None)

    def certificate_terms(self) -> list[tuple[str, float, float]]:
        """For each port that was given a certificate: when that begins and ends, in seconds since 1970.

        The ports are called ``clients`` and ``nodes``.
        """
        return [(tls.port, tls.begins_s, tls.ends_s) for tls in self._renewable_tls()]

    def refused_files(self) -> dict[str, bool]:
        """For accounts and certificates: whether a file has changed and cannot be used as it is now."""
        return {
            "accounts": self.guard is not None and self.guard.has_refused,
            "certificate": any(tls.has_refused for tls in self._renewable_tls()),
        }

    def seeds(self) -> list[SeedStatus]:
        """The seeds, and the last answer of each."""
        return self._joining.report()

    def unreached_seeds(self) -> list[str]:
        """The configured seeds at which no peer has been reached since the start."""
        return self._joining.unreached_seeds()

    @property
    def has_joined(self) -> bool:
        """False while this node has seeds, and none takes it in, or while most members refuse it."""
        return self._joining.has_joined

    @property
    def refused_because(self) -> str | None:
        """Why the members refuse this node, if one reason holds for most of them."""
        return self._joining.refused_because

    @property
    def why_incomplete(self) -> str | None:
        """Why this node may lack what others hold, to be said after "the node"; None if it is whole."""
        if self.refused_because is not None:  # to the replica, they are only down
            return "is rejected by most members, which have a different secret"
        return self.replica.why_incomplete

    @property
    def silent_s(self) -> float:
        """How long the event loop has done nothing that was due: near 0 on a healthy node."""
        return self._watchdog.silent_s

    # -- start and stop

    async def start(self, peer_socket: socket.socket | None = None) -> None:
        """Open everything and wait until this start is durable, or its first commit has failed.

        An empty node gives its seeds a second to say that they hold data, and one with counters gives its
        members a second to say that its id is its own. Raises
        ``SettingsError`` or ``StoreError``; then nothing is left open.

        ``peer_socket`` already listens at ``peer_listen``. The node takes it over, and closes it.
        """
        with ExitStack() as undo:
            sock = peer_socket or listen_for_peers(self.settings)
            undo.callback(sock.close)
            self._trace = open_trace(self.settings)
            if self._trace is not None:
                undo.callback(self._trace.close)
            self._store, self.secret = await asyncio.to_thread(
                open_store, self.settings, self._secrets, self._log
            )
            undo.callback(self._store.close)
            warn_without_secret(self.settings, Endpoint.of(sock), self._log)
            warn_if_open(self.settings, self._api_bound, self._log)
            if self.secret.others:
                reason = (
                    "the secret file lists more than one secret: remove the others once all nodes use the"
                    " first"
                )
                self._log_event("secrets-listed", reason=reason)
            self.peer_bound = Endpoint.of(sock)
            if self.settings.data_dir is not None:
                self.data_dir_inode = self.settings.data_dir.stat().st_ino
            advertised = await advertised_at_start(
                self.settings, self._names, self.peer_bound, self._api_bound
            )
            address = advertised.peer
            self.replica = make_replica(
                self.settings,
                self._store,
                self.secret,
                peer=address,
                api=advertised.api,
                seeds=self._joining.addresses(),
                rng=self._rng,
            )
            undo.pop_all()
        warn_if_moved(self.settings, self.replica, self._log)
        self.members_at_start = self.replica.members(read_now())
        self.compactor = Compactor(self._store, self._log.write, self.settings.tuning)
        engine = self._engine = Engine(
            self.replica,
            self._store,
            self._log,
            self._trace,
            self.measures,
            self.member_feed.publish,
            gathered_bytes_max=self.settings.tuning.staged_bytes_max,
            read_cache=self.read_cache,
            laboratory=self.laboratory,
            on_commit=self._on_commit,
        )
        self._advertising = Advertising(self.settings, self._joining.lookups, self.replica, engine, self._log)
        self.backups = Backups(self.replica, self._store, engine, self._log, self.settings.tuning)
        self._unreachable = UnreachableLog(
            self._log.write, self._joining, lambda: self.replica.members(read_now())
        )
        self._transport = self._make_transport(address, engine)
        engine.attach(self._transport)
        self.key_feed.attach(engine)
        self._joining.attach(self._transport, self.replica.is_stranger)
        self._advertising.attach(self._transport, advertised)
        self._watchdog.start()
        self._tasks.append(asyncio.create_task(self._sample_lag()))
        await self._transport.start(sock)
        seeding = self._joining.hand_on_seeds(engine, lambda: self.replica.is_looking)
        self._tasks.append(asyncio.create_task(seeding))
        if self._trace is not None:
            self._tasks.append(asyncio.create_task(self._trace.keep_flushed()))
        await engine.start()
        self._tasks.append(asyncio.create_task(self._measure_vitals(engine)))
        self._tasks.append(asyncio.create_task(self.compactor.run()))
        if self.guard is not None:
            self._tasks.append(asyncio.create_task(self.guard.keep_current()))
        for tls in self._renewable_tls():
            self._tasks.append(asyncio.create_task(tls.keep_current()))
        if self.laboratory is not None:
            self._allow_member_pages()
            for kind in MemberEventKind:
                self.on_member(kind, self._allow_member_pages)
        await self._until(lambda: not self.replica.is_looking, LOOK_TIMEOUT_S)
        await self._until(lambda: self.replica.has_lasting_writer, PROOF_TIMEOUT_S)
        me = self.replica.status()
        self._log_event("node-started", peer=address, entries=me.entry_count, generation=me.generation)

    async def drain(self) -> None:
        """Take no more writes, finish those in flight, hand all over, and announce that this node leaves.

        Ends within six seconds, and sets ``unreplicated_count``. A second call waits for the first. Reads
        and the health checks go on until ``stop``.
        """
        if self._draining is None:
            self._is_stopping = self._vitals.is_stopping = True
            self.read_cache.clear()
            engine = self._running()
            engine.handle_vitals(self._vitals.read())
            self._unreachable.close()
            self.member_feed.close()
            self.key_feed.close()
            self._draining = asyncio.create_task(self._leave(engine))
        await asyncio.shield(self._draining)

    async def _leave(self, engine: Engine) -> None:
        began_s = time.monotonic()
        await self._until(lambda: engine.is_quiet, SETTLE_TIMEOUT_S)
        timeout_ms = max(LEAVE_TIMEOUT_MS - round(1_000 * (time.monotonic() - began_s)), GRACE_MS)
        left = None
        with suppress(TimeoutError, KvGossipError):
            asked = replied(partial(engine.leave, timeout_ms))
            left = await asyncio.wait_for(asked, timeout_ms / 1_000 + LATE_S)
        if not isinstance(left, Left):
            left = Left(0, self.replica.count_unconfirmed())
        await self._until(lambda: not self._transport.has_queued, FAREWELL_TIMEOUT_S)
        self.unreplicated_count = left.unshared_count
        fields: dict[str, str | int] = {"peers": left.told_count, "unshared": left.unshared_count}
        if left.unshared_count:
            fields["reason"] = why_unreplicated(left.unshared_count, self.settings.data_dir)
        if left.is_alone:
            fields["seeds"] = "unreachable"
        self._log_fields("node-left", fields)

    async def stop(self) -> None:
        """Drain, unless that is done, and close everything. Ends within ten seconds."""
        engine = self._running()
        await self.drain()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, self._advertising.stop(), return_exceptions=True)
        self._watchdog.stop()
        await self._transport.stop()
        self.is_hung = not await engine.stop(WRITER_TIMEOUT_S)
        if self.is_hung:
            self._log_event(
                "stop-hung",
                reason="the disk is too slow to close the store; no acknowledged write is lost",
            )
        if self._trace is not None:
            self._trace.close()
        self._log_event("node-stopped")
        if self._owns_log:
            self._log.close()

    def _handle_refused(self, to: Address) -> None:
        self._running().handle_refused()
        self._advertising.handle_refused(to)

    def _make_transport(self, peer_address: Address, engine: Engine) -> Transport:
        hello = Introduction(
            cluster=self.secret.cluster,
            address=peer_address,
            instance=urandom(INSTANCE_BYTES),
            nonce=b"",
        )
        handlers = Handlers(
            receive=engine.receive,
            handle_connected=self._handle_connected,
            handle_send_failed=engine.handle_send_failed,
            handle_event=self._unreachable.handle_event,
            handle_refused=self._handle_refused,
            handle_found=self._advertising.handle_found,
            handle_same_address=self._advertising.handle_same_address,
            handle_advertised=engine.handle_advertised,
        )
        return Transport(
            hello,
            self.secret,
            handlers,
            rng=self._rng,
            names=self._names,
            faults=self.faults,
            tls=self._peer_tls,
            shuns_internet=self.settings.shuns_internet,
            inviting=self._make_inviting(),
            policy=self._make_link_policy(),
        )

    def _make_link_policy(self) -> LinkPolicy:
        other_zones = OtherZones(self.settings.zone, (status.member for status in self.members_at_start))
        for kind in MemberEventKind:
            self.on_member(kind, other_zones.handle_event)
        return LinkPolicy(
            compression=Compression(self.settings.peer_compression),
            congestion_control=CongestionControl(self.settings.peer_congestion_control),
            is_in_other_zone=other_zones.contains,
        )

    def _make_inviting(self) -> Inviting | None:
        """None if this node has no directory for invitations, or no secret to hand out."""
        settings = self.settings
        if settings.data_dir is None or settings.secret_file is None:
            return None
        inviter = Inviter(settings.node, self.secret.cluster, settings.secret_file, self._others_reached)
        return Inviting(settings.data_dir, inviter, self._log_fields)

    def _others_reached(self) -> list[Address]:
        """The members that this node has a link to, but for those that only this machine reaches."""
        found = []
        for address in self._transport.linked():
            with suppress(EndpointError):  # a peer may advertise any text
                if not Endpoint.parse_remote(address).is_loopback:
                    found.append(address)
        return found

    def _renewable_tls(self) -> list[RenewableTls]:
        return [tls for tls in (self.client_tls, self._peer_tls) if isinstance(tls, RenewableTls)]

    def _handle_connected(self, to: Address) -> None:
        self._running().handle_connected(to)
        self._advertising.handle_connected(to)

    async def _until(self, claim: Callable[[], bool], timeout_s: float) -> None:
        deadline_s = time.monotonic() + timeout_s
        while not claim() and time.monotonic() < deadline_s:
            await asyncio.sleep(_POLL_S)

    def _allow_member_pages(self, _: Event | None = None) -> None:
        apis = {status.member.api for status in self.replica.members(self.now())}
        pages = {origin for api in apis for origin in origins_of(api)}
        self.allowed_origins = self.settings.allowed_origins | pages
        self.read_cache.clear()

    async def _measure_vitals(self, engine: Engine) -> None:
        while True:
            engine.disk_changed.clear()
            engine.handle_vitals(self._vitals.read())
            with suppress(TimeoutError):
                await asyncio.wait_for(
                    engine.disk_changed.wait(), self.settings.tuning.vitals_interval_ms / 1_000
                )

    async def _sample_lag(self) -> None:
        while True:
            self.replica.sample_lag(self.now())
            await asyncio.sleep(SAMPLE_INTERVAL_MS / 1_000)

    def _log_event(self, name: str, **fields: str | int) -> None:
        self._log_fields(name, fields)

    def _log_fields(self, name: str, fields: dict[str, str | int]) -> None:
        self._log.write(Event(name, fields))
