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
from kvgossip.node.interface.results import LeaveResult, Rejected
from kvgossip.node.interface.status import ConvergenceReport, MemberStatus
from kvgossip.node.lag.meter import SAMPLE_INTERVAL_MS
from kvgossip.node.lifecycle.graceful_leave import GRACE_MS, LEAVE_TIMEOUT_MS
from kvgossip.node.replica import Replica
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.addresses.seed_status import SeedStatus
from kvgossip.runtime.advertiser import Advertiser, choose_advertised_addresses
from kvgossip.runtime.arrival_recorder import Laboratory, origins_of
from kvgossip.runtime.backup import BackupManager
from kvgossip.runtime.client_writes import ClientWrites, await_reply
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.disk.compactor import Compactor
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.invitations.server import InvitationServer, InviterInfo
from kvgossip.runtime.join_status import JoinTracker
from kvgossip.runtime.member_feed import Hook, MemberEventKind, MemberFeed
from kvgossip.runtime.memory_limit import choose_sizes, read_memory_limit
from kvgossip.runtime.read_cache import ReadCache
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.startup import (
    listen_for_peers,
    make_replica,
    open_authenticator,
    open_store,
    open_tls,
    open_trace,
    warn_if_moved,
    warn_if_unauthenticated,
    warn_without_secret,
)
from kvgossip.runtime.stream_budget import StreamBudget
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.telemetry.metrics import RuntimeMetrics
from kvgossip.runtime.telemetry.resource_usage import ResourceMeter
from kvgossip.runtime.telemetry.watchdog import Watchdog
from kvgossip.runtime.transport.compression import Compression
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.handshake import INSTANCE_BYTES, PeerHello
from kvgossip.runtime.transport.remote_zones import RemoteZonePeers
from kvgossip.runtime.transport.transport import LinkState, Transport, TransportHandlers
from kvgossip.runtime.transport.wan_tuning import CongestionControl, LinkPolicy
from kvgossip.runtime.unreachable_log import UnreachableLog
from kvgossip.runtime.watch_feed import WatchFeed
from kvgossip.security.tls.contexts import ReloadableTls

PENDING_WRITES_TIMEOUT_S = 3.0
"""How long a stop waits for writes in flight."""
LEAVE_MARGIN_S = 0.5
"""How much longer than ``LEAVE_TIMEOUT_MS`` a stop waits for the replica to say that it has left."""
ANNOUNCE_TIMEOUT_S = 0.5
"""How long a stop waits until the announcement is sent to the peers."""
WRITER_TIMEOUT_S = 3.0
"""How long a stop waits until the disk has the last batch and the store is closed: two syncs."""
WRITER_ID_CHECK_TIMEOUT_S = 1.0
"""How long a start waits at most for the other nodes to say that its writer id is its own."""
SEED_CHECK_TIMEOUT_S = 2.0
"""How long a start waits at most until an empty node knows whether its seeds hold data."""
_POLL_S = 0.01


def unreplicated_warning(count: int, data_dir: Path | None) -> str:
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
    backups: BackupManager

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
        self.guard = open_authenticator(settings, self._log_fields)
        """Who may do what. None if everybody may do everything."""
        self.client_tls, self._peer_tls = open_tls(settings, self._log_fields)
        self._rng = SystemRandom()  # so nobody can predict which peer a node talks to next
        self._stop_requested = asked_to_stop or asyncio.Event()
        self._api_bound = api_bound
        self._on_commit = on_commit
        self.measures = RuntimeMetrics()
        self.member_feed = MemberFeed(self._log.write)
        self.key_feed = WatchFeed()
        sizes = choose_sizes(settings.tuning, read_memory_limit())
        self.streams = StreamBudget(sizes.stream_bytes_max)
        self.read_cache = ReadCache(sizes.read_cache_bytes)
        self._watchdog = Watchdog(self._log.write, self.measures.loop_lag)
        self._resource_meter = ResourceMeter(settings.data_dir, lambda: self._watchdog.stall_count)
        self._resolver = DnsResolver()
        self._join_tracker = JoinTracker(settings, self._resolver, self._log, self.member_feed)
        self._tasks: list[asyncio.Task[None]] = []
        self._drain_task: asyncio.Task[None] | None = None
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

    async def check(self) -> ConvergenceReport:
        """The roots of all members that answer within two seconds. Of none while the node stops."""
        result = await await_reply(self._require_engine().check)
        return result if isinstance(result, ConvergenceReport) else ConvergenceReport(())

    def on_member(self, kind: MemberEventKind, hook: Hook) -> None:
        """Call ``hook`` on the event loop whenever ``kind`` happens to a member. It must be quick.

        A hook that raises is written to the log and stays.
        """
        self.member_feed.add_hook(kind, hook)

    def set_tags(self, tags: tuple[tuple[str, str], ...]) -> None:
        """Announce other tags, sorted by key, until the next start. Raises ``EncodingError``."""
        self._require_engine().set_tags(tags)

    def forget(self, replica: ReplicaId) -> bool:
        """Make the cluster forget a member that is gone. False if it is present, or unknown."""
        return self._require_engine().forget(replica)

    def join(self, address: Address) -> None:
        """Make the cluster of the node at ``address`` and this node's one, until the next start."""
        self._require_engine().join(address)
        self._join_tracker.add_join_target(address)

    async def declare_complete(self) -> Rejected | None:
        """Accept the local copy as complete. Return None once that is durable, or else the refusal."""
        result = await await_reply(self._require_engine().declare_complete)
        return result if isinstance(result, Rejected) else None

    def refresh(self) -> None:
        """Compare the data of this node with another one's soon, if that was not just done."""
        self._require_engine().refresh()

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
        self._stop_requested.set()

    def counters(self) -> dict[str, int]:
        """Totals since the start by stable names: the replica's, the transport's and the engine's."""
        return {
            **self.replica.status().counters,
            **self._transport.counters(),
            "internal_errors": self._require_engine().internal_errors,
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
        return next((link.bbr_error for link in self.links().values() if link.bbr_error), None)

    def certificate_terms(self) -> list[tuple[str, float, float]]:
        """For each port that was given a certificate: when that begins and ends, in seconds since 1970.

        The ports are called ``clients`` and ``nodes``.
        """
        return [(tls.port, tls.not_before_s, tls.not_after_s) for tls in self._reloadable_tls()]

    def refused_files(self) -> dict[str, bool]:
        """For accounts and certificates: whether a file has changed and cannot be used as it is now."""
        return {
            "accounts": self.guard is not None and self.guard.has_reload_failed,
            "certificate": any(tls.has_reload_failed for tls in self._reloadable_tls()),
        }

    def seeds(self) -> list[SeedStatus]:
        """The seeds, and the last answer of each."""
        return self._join_tracker.statuses()

    def unreached_seeds(self) -> list[str]:
        """The configured seeds at which no peer has been reached since the start."""
        return self._join_tracker.unreached_seeds()

    @property
    def has_joined(self) -> bool:
        """False while this node has seeds, and none takes it in, or while most members refuse it."""
        return self._join_tracker.has_joined

    @property
    def refused_because(self) -> str | None:
        """Why the members refuse this node, if one reason holds for most of them."""
        return self._join_tracker.rejection_reason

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
        with ExitStack() as cleanup:
            sock = peer_socket or listen_for_peers(self.settings)
            cleanup.callback(sock.close)
            self._trace = open_trace(self.settings)
            if self._trace is not None:
                cleanup.callback(self._trace.close)
            self._store, self.secret = await asyncio.to_thread(
                open_store, self.settings, self._secrets, self._log
            )
            cleanup.callback(self._store.close)
            warn_without_secret(self.settings, Endpoint.from_socket(sock), self._log)
            warn_if_unauthenticated(self.settings, self._api_bound, self._log)
            if self.secret.others:
                reason = (
                    "the secret file lists more than one secret: remove the others once all nodes use the"
                    " first"
                )
                self._log_event("secrets-listed", reason=reason)
            self.peer_bound = Endpoint.from_socket(sock)
            if self.settings.data_dir is not None:
                self.data_dir_inode = self.settings.data_dir.stat().st_ino
            advertised = await choose_advertised_addresses(
                self.settings, self._resolver, self.peer_bound, self._api_bound
            )
            address = advertised.peer
            self.replica = make_replica(
                self.settings,
                self._store,
                self.secret,
                peer=address,
                api=advertised.api,
                seeds=self._join_tracker.addresses(),
                rng=self._rng,
            )
            cleanup.pop_all()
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
            queued_bytes_max=self.settings.tuning.staged_bytes_max,
            read_cache=self.read_cache,
            laboratory=self.laboratory,
            on_commit=self._on_commit,
        )
        self._advertiser = Advertiser(
            self.settings, self._join_tracker.lookups, self.replica, engine, self._log
        )
        self.backups = BackupManager(self.replica, self._store, engine, self._log, self.settings.tuning)
        self._unreachable_log = UnreachableLog(
            self._log.write, self._join_tracker, lambda: self.replica.members(read_now())
        )
        self._transport = self._make_transport(address, engine)
        engine.attach(self._transport)
        self.key_feed.attach(engine)
        self._join_tracker.attach(self._transport, self.replica.is_stranger)
        self._advertiser.attach(self._transport, advertised)
        self._watchdog.start()
        self._tasks.append(asyncio.create_task(self._sample_lag()))
        await self._transport.start(sock)
        publish_seeds = self._join_tracker.publish_seeds(engine, lambda: self.replica.is_looking)
        self._tasks.append(asyncio.create_task(publish_seeds))
        if self._trace is not None:
            self._tasks.append(asyncio.create_task(self._trace.flush_periodically()))
        await engine.start()
        self._tasks.append(asyncio.create_task(self._measure_vitals(engine)))
        self._tasks.append(asyncio.create_task(self.compactor.run()))
        if self.guard is not None:
            self._tasks.append(asyncio.create_task(self.guard.reload_on_change()))
        for tls in self._reloadable_tls():
            self._tasks.append(asyncio.create_task(tls.reload_on_change()))
        if self.laboratory is not None:
            self._allow_member_origins()
            for kind in MemberEventKind:
                self.on_member(kind, self._allow_member_origins)
        await self._wait_until(lambda: not self.replica.is_looking, SEED_CHECK_TIMEOUT_S)
        await self._wait_until(lambda: self.replica.has_lasting_writer, WRITER_ID_CHECK_TIMEOUT_S)
        status = self.replica.status()
        self._log_event(
            "node-started", peer=address, entries=status.entry_count, generation=status.generation
        )

    async def drain(self) -> None:
        """Take no more writes, finish those in flight, hand all over, and announce that this node leaves.

        Ends within six seconds, and sets ``unreplicated_count``. A second call waits for the first. Reads
        and the health checks go on until ``stop``.
        """
        if self._drain_task is None:
            self._is_stopping = self._resource_meter.is_stopping = True
            self.read_cache.clear()
            engine = self._require_engine()
            engine.handle_vitals(self._resource_meter.read())
            self._unreachable_log.close()
            self.member_feed.close()
            self.key_feed.close()
            self._drain_task = asyncio.create_task(self._leave(engine))
        await asyncio.shield(self._drain_task)

    async def _leave(self, engine: Engine) -> None:
        started_s = time.monotonic()
        await self._wait_until(lambda: engine.is_idle, PENDING_WRITES_TIMEOUT_S)
        timeout_ms = max(LEAVE_TIMEOUT_MS - round(1_000 * (time.monotonic() - started_s)), GRACE_MS)
        left = None
        with suppress(TimeoutError, KvGossipError):
            leave_request = await_reply(partial(engine.leave, timeout_ms))
            left = await asyncio.wait_for(leave_request, timeout_ms / 1_000 + LEAVE_MARGIN_S)
        if not isinstance(left, LeaveResult):
            left = LeaveResult(0, self.replica.count_unconfirmed())
        await self._wait_until(lambda: not self._transport.has_queued, ANNOUNCE_TIMEOUT_S)
        self.unreplicated_count = left.unreplicated_count
        fields: dict[str, str | int] = {"peers": left.notified_count, "unshared": left.unreplicated_count}
        if left.unreplicated_count:
            fields["reason"] = unreplicated_warning(left.unreplicated_count, self.settings.data_dir)
        if left.is_alone:
            fields["seeds"] = "unreachable"
        self._log_fields("node-left", fields)

    async def stop(self) -> None:
        """Drain, unless that is done, and close everything. Ends within ten seconds."""
        engine = self._require_engine()
        await self.drain()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, self._advertiser.stop(), return_exceptions=True)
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

    def _handle_rejected(self, to: Address) -> None:
        self._require_engine().handle_rejected()
        self._advertiser.handle_rejected(to)

    def _make_transport(self, peer_address: Address, engine: Engine) -> Transport:
        hello = PeerHello(
            cluster=self.secret.cluster,
            address=peer_address,
            instance=urandom(INSTANCE_BYTES),
            nonce=b"",
        )
        handlers = TransportHandlers(
            receive=engine.receive,
            handle_connected=self._handle_connected,
            handle_send_failed=engine.handle_send_failed,
            handle_event=self._unreachable_log.handle_event,
            handle_rejected=self._handle_rejected,
            handle_reached_at=self._advertiser.handle_reached_at,
            handle_address_conflict=self._advertiser.handle_address_conflict,
            handle_advertised=engine.handle_advertised,
        )
        return Transport(
            hello,
            self.secret,
            handlers,
            rng=self._rng,
            resolver=self._resolver,
            faults=self.faults,
            tls=self._peer_tls,
            rejects_public_peers=self.settings.shuns_internet,
            invitation_server=self._make_invitation_server(),
            policy=self._make_link_policy(),
        )

    def _make_link_policy(self) -> LinkPolicy:
        remote_zones = RemoteZonePeers(
            self.settings.zone, (status.member for status in self.members_at_start)
        )
        for kind in MemberEventKind:
            self.on_member(kind, remote_zones.handle_event)
        return LinkPolicy(
            compression=Compression(self.settings.peer_compression),
            congestion_control=CongestionControl(self.settings.peer_congestion_control),
            is_in_other_zone=remote_zones.contains,
        )

    def _make_invitation_server(self) -> InvitationServer | None:
        """None if this node has no directory for invitations, or no secret to hand out."""
        settings = self.settings
        if settings.data_dir is None or settings.secret_file is None:
            return None
        inviter = InviterInfo(settings.node, self.secret.cluster, settings.secret_file, self._routable_peers)
        return InvitationServer(settings.data_dir, inviter, self._log_fields)

    def _routable_peers(self) -> list[Address]:
        """The members that this node has a link to, but for those that only this machine reaches."""
        addresses = []
        for address in self._transport.connected_peers():
            with suppress(EndpointError):  # a peer may advertise any text
                if not Endpoint.parse_remote(address).is_loopback:
                    addresses.append(address)
        return addresses

    def _reloadable_tls(self) -> list[ReloadableTls]:
        return [tls for tls in (self.client_tls, self._peer_tls) if isinstance(tls, ReloadableTls)]

    def _handle_connected(self, to: Address) -> None:
        self._require_engine().handle_connected(to)
        self._advertiser.handle_connected(to)

    async def _wait_until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        deadline_s = time.monotonic() + timeout_s
        while not condition() and time.monotonic() < deadline_s:
            await asyncio.sleep(_POLL_S)

    def _allow_member_origins(self, _: Event | None = None) -> None:
        apis = {status.member.api for status in self.replica.members(self.now())}
        origins = {origin for api in apis for origin in origins_of(api)}
        self.allowed_origins = self.settings.allowed_origins | origins
        self.read_cache.clear()

    async def _measure_vitals(self, engine: Engine) -> None:
        while True:
            engine.disk_changed.clear()
            engine.handle_vitals(self._resource_meter.read())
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
