"""Decides which member this node names as the master, and moves Sentinel clients when that changes.

With ``--redis-master self``, a healthy node names itself, and an unhealthy one names the zone's master
(``model/master_election.py``). With ``shared``, every node names the zone's master.

Clients move in two ways, and most know only one of them: they follow an announcement, or they discover again
when their connection is closed. No error would do, because most pass even ``READONLY`` on to the application.
A node can recognize the connections to close only by their host, so it tells the member that it names which
host to expect.

A node resigns after a pause. If only the wall clock shows one, the node keeps its role, and *holds* the
commands of the connections that it would close, until its peers have shown whether it was paused.
"""

import asyncio
import re
from collections.abc import Reversible
from contextlib import suppress
from dataclasses import replace
from math import inf
from time import monotonic

from kvgossip.model.health import ClockStep, Reaction
from kvgossip.model.ids import ReplicaId
from kvgossip.model.master_election import Candidate, MasterElection, ZoneView, choose_master
from kvgossip.model.member import STOPPING, Member
from kvgossip.model.redis_offer import RedisOffer, RedisRole
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.resp.failover.announcements import RepeatSchedule, announce, repeat, wants_repeats
from kvgossip.resp.failover.client import Client
from kvgossip.resp.failover.discoveries import (
    HOSTS_MAX,
    Discoveries,
    LastSeen,
    find_address,
    is_announceable,
    serves_other_hosts,
)
from kvgossip.resp.failover.reminders import BACKLOG_S, REMINDER_SERVICE, FirstClients, Reminders
from kvgossip.runtime.activities import Activity
from kvgossip.runtime.addresses.address_discovery import normalize_ip
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.health import assess
from kvgossip.runtime.node import Node
from kvgossip.runtime.pause_detector import Pause
from kvgossip.runtime.streams.member_feed import MemberEventKind

DEFAULT_SERVICE = b"mymaster"
POLL_S = 1.0
"""No event announces a change of the verdict, so it is polled."""
UNHEALTHY_POLL_S = 0.2
HOLD_POLL_S = 0.01
HOLD_S = 0.5
"""How long commands wait for the catch-up after a clock step. They wait longer only for a first response."""
REFERRAL_INTERVAL_S = 0.5
"""How often the named member is told about the same host. It is well within the discovery window."""
BROADCAST_INTERVAL_S = 10.0
"""The same for the other members, which need the service name for their announcements."""
HANDSHAKE_S = 1.0
"""How long a new connection may take to show that it is a sentinel connection, and so should stay open."""
_HANDSHAKE_COMMANDS = frozenset(b"hello auth client ping sentinel subscribe psubscribe".split())
_COMMAND_NAME = re.compile(rb"\*\d+\r\n\$\d+\r\n(\w+)")
_HANDSHAKE_BYTES_MAX = 4_096


class FailoverCoordinator:
    def __init__(self, node: Node, listener: Endpoint, clients: Reversible[Client]) -> None:
        self.is_shared = node.settings.redis_master == "shared"
        self.advertised = {name.encode(): at for name, at in node.settings.redis_addresses.items()}
        """This node's addresses by service name. The empty name stands for all others."""
        self.discoveries = Discoveries()
        self.named: Member | None = None
        """The member that this node names, as of the last ``update``."""
        self.why_declining = "is starting"
        """Why it names none, phrased to follow "the node"."""
        self.is_serving = False
        """True if it names itself."""
        self.is_holding = False
        """True while the connections that follow the master must ``wait_until_released``."""
        self.peers: dict[ReplicaId, Member] = {}
        """The other live members of the zone that have a Redis port."""
        self._node = node
        self._clients = clients
        self._local = node.replica.members(node.now())[0].member
        addresses = {service: at.address for service, at in self.advertised.items()}
        offer = RedisOffer(0, RedisRole.UNFIT, 0, self.is_shared, listener.address)
        self._offer = offer.advertising(addresses)
        self._election = MasterElection(expects_peers=bool(node.settings.seeds))
        self._last_named: Member | None = None
        self._failed: dict[ReplicaId, Member] = {}
        """The members whose clients wait for a successor."""
        self._referrals = LastSeen[tuple[ReplicaId, str, bytes]](HOSTS_MAX)
        self._zone: list[MemberStatus] = []
        self._repeats = RepeatSchedule(node.links)
        self._reminders = Reminders()
        self._first_clients = FirstClients(monotonic())
        self._resumed_s = monotonic()
        """When this node started, or its last pause ended."""
        self._was_paused_as_master = False
        self._served_s = self._next_in_line_s = -inf
        """When this node last named itself, and when it was last first among the standbys."""
        self._stepped_s: float | None = None
        """When the wall clock stepped, as long as that may yet turn out to be a pause."""
        self._has_changed = asyncio.Event()
        self._is_released = asyncio.Event()

    def start(self) -> None:
        node = self._node
        for kind in MemberEventKind:
            node.on_member(kind, lambda _: self._has_changed.set())
        node.pauses.on_pause(self._handle_pause)
        node.pauses.on_step_classified = self._check_clock_step
        node.on_referral(self._handle_referral)
        self.update()
        node.activities.start(Activity.FAILOVER, self._run)

    def update(self) -> None:
        """Choose whom to name, and move the clients that this affects. No command may be running."""
        self._announce_changes(self._choose())
        if self.is_shared:
            self._repeat_announcement()
            self._send_reminders()
            self._classify_first_clients()
            if self._is_next_in_line():
                self._next_in_line_s = monotonic()
        if not self.is_serving and (self.is_shared or self.discoveries.hosts_sent_here.times_s):
            self._close_sentinel_clients()
        if self.is_holding and not self._must_hold():
            self.is_holding = False
            self._is_released.set()

    async def wait_until_released(self) -> None:
        await self._is_released.wait()

    def refresh(self) -> None:
        """Choose whom to name for a running command, and move clients afterwards."""
        self._choose()
        self._has_changed.set()

    def move_listener(self, listener: Endpoint) -> None:
        """Announce the new address of the Redis port."""
        self._offer = self._offer._replace(listener=listener.address)
        self._has_changed.set()

    def check_input(self, client: Client, data: bytes) -> None:
        """Close a Sentinel client's connection if it belongs elsewhere, so that it can repeat ``data``."""
        if client.sentinel.is_undecided:
            client.sentinel.is_undecided = _is_handshake(data)
        if not self.is_serving or assess(self._node).find(Reaction.DECLINES_SENTINEL):
            self.update()

    # -- clients

    def admit(self, client: Client) -> None:
        host = _host_of(client)
        client.sentinel.has_waited = client.connected_s < self._resumed_s + BACKLOG_S
        has_waited_for_master = client.sentinel.has_waited and self._was_paused_as_master
        client.sentinel.follows_discovery = self.discoveries.follows_discovery(host)
        client.sentinel.has_sentinel_host = self.discoveries.has_asked_recently(host)
        client.sentinel.came_to_master = self.is_shared and (self.is_serving or has_waited_for_master)
        client.sentinel.is_undecided = not self.is_serving

    def address_of(self, member: Member, client: Client, service: bytes) -> Endpoint | None:
        """Return the member's address for this client, or None if it has none that the client can reach."""
        is_local = member.replica == self._local.replica
        if is_local and (advertised := self.advertised.get(service) or self.advertised.get(b"")):
            return advertised
        # A shared master gives the address that its peers give. Clients take any other for a switch.
        if not is_local or self.is_shared:
            gossiped = find_address(
                member,
                service,
                local=self._local,
                client_host=_host_of(client),
                local_services=self.advertised,
            )
            if gossiped is not None or not is_local:
                return gossiped
        return Endpoint(normalize_ip(client.local_address[0]), client.local_address[1])

    def find_master(self, client: Client, service: bytes) -> tuple[Member, Endpoint] | None:
        """Name the master, and record that the client is about to connect to it. None means to decline."""
        found = None if self.named is None else self._reachable(self.named, client, service)
        if found is not None:
            self._record_discovery(_host_of(client), service, found[0])
            client.sentinel.last_discovery = (service, found[1])
            client.sentinel.has_sentinel_host = True
        return found

    def is_master_out_of_reach(self, client: Client) -> bool:
        """Return True if each host has a node on loopback, and the shared master is on another host."""
        master = self.named
        if not self.is_shared or master is None or serves_other_hosts(master):
            return False
        return not serves_other_hosts(self._local) and self.address_of(master, client, b"") is None

    def handle_subscription(self, client: Client) -> None:
        """Announce a switch that happened between a connection's discovery and its subscription."""
        if client.sentinel.last_discovery is not None and is_announceable(client.sentinel.last_discovery[0]):
            service, old = client.sentinel.last_discovery
            found = self.find_master(client, service)
            if found is not None and found[1] != old:
                announce(client, {service: (old, found[1])})

    def is_following(self, client: Client) -> bool:
        """Return True if a failover closes the connection. None does in a zone without Sentinel clients."""
        return client.sentinel.follows_master and bool(self.discoveries.hosts.times_s)

    def is_misplaced(self, client: Client) -> bool:
        """Return True if the connection may be a Sentinel client's, and this node does not name itself."""
        if not (client.sentinel.has_sentinel_host or client.sentinel.follows_discovery):
            return False
        self.refresh()
        return not self.is_serving

    def _reachable(self, member: Member, client: Client, service: bytes) -> tuple[Member, Endpoint] | None:
        """Return ``member`` and its address. Unless the master is shared, any healthy member can stand in."""
        substitutes = [] if self.is_shared else sorted(self.peers)
        for each in (member, *filter(_is_healthy, map(self.peers.__getitem__, substitutes))):
            if (address := self.address_of(each, client, service)) is not None:
                return each, address
        return None

    def _classify_first_clients(self) -> None:
        until_s = self._first_clients.take_doubt(self.named, self._zone, monotonic())
        if until_s is not None and self._local.generation > 1:  # nobody can have named a new node
            self._mark_clients(since_s=-inf, until_s=until_s)

    def _is_next_in_line(self) -> bool:
        if self.named is None or self.is_serving or self._local.redis is None:
            return False
        others = (peer for peer in self.peers.values() if peer.replica != self.named.replica)
        successor = choose_master(map(_as_candidate, (self._local, *others)))
        return successor is not None and successor.replica == self._local.replica

    def _mark_strays(self, lost: ReplicaId, *, nameable_s: float) -> None:
        """Mark the clients that a member may have sent here after it was cut off.

        ``nameable_s`` is the last time at which it had a reason to name this node.
        """
        for status in self._zone:
            if status.member.replica == lost and status.heard_ms_ago and not self._is_live(status):
                heard_s = monotonic() - status.heard_ms_ago / 1_000
                if status.state != "left" and nameable_s >= heard_s:
                    self._mark_clients(since_s=heard_s)

    def _mark_clients(self, *, since_s: float, until_s: float = inf) -> None:
        for client in list(self._clients):
            if since_s <= client.connected_s <= until_s and not client.sentinel.is_sentinel_connection:
                client.sentinel.came_to_master = True

    def _begin_serving(self) -> None:
        """Adopt the connections that may have come for the master while their referrals were lost."""
        for client in list(self._clients) if self.is_shared else ():
            if client.sentinel.has_waited and not client.sentinel.is_sentinel_connection:
                client.sentinel.came_to_master = True

    def _close_sentinel_clients(self) -> None:
        recent_s = monotonic() - HANDSHAKE_S
        for client in list(self._clients):
            may_ask = client.sentinel.is_undecided and client.connected_s > recent_s
            if self.is_following(client) and not may_ask:
                client.divert()

    # -- the election

    async def _run(self) -> None:
        while True:
            self._has_changed.clear()
            self.update()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._poll_interval_s()):
                    await self._has_changed.wait()

    def _poll_interval_s(self) -> float:
        if self.is_holding:
            return HOLD_POLL_S
        is_settled = self._election.role is not RedisRole.UNFIT and self._stepped_s is None
        return POLL_S if is_settled else UNHEALTHY_POLL_S

    def _handle_pause(self, pause: Pause) -> None:
        if pause.is_clock_step:
            self._stepped_s, self.is_holding = monotonic(), True
            self._is_released.clear()
            self._has_changed.set()
        else:
            self._resign()

    def _check_clock_step(self) -> None:
        if self._stepped_s is None:
            return
        if self._node.replica.catch_up.clock_step is ClockStep.PAUSE:
            self._resign()
        elif self._node.replica.catch_up.cause is None:
            self._stepped_s = None

    def _must_hold(self) -> bool:
        if self._stepped_s is None or not self.is_serving:
            return False
        return (
            self._node.replica.catch_up.clock_step is ClockStep.UNANSWERED
            or monotonic() < self._stepped_s + HOLD_S
        )

    def _resign(self) -> None:
        self._stepped_s = None
        self._election.handle_pause()
        self._resumed_s, self._was_paused_as_master = monotonic(), self.is_serving
        self.is_serving = False
        self._publish()  # before the node handles a frame, and so tells its peers that it is alive
        self._has_changed.set()

    def _choose(self) -> Member | None:
        """Publish this node's role, and set ``named``. Return the master of the zone."""
        node = self._node
        finding = assess(node).find(Reaction.DECLINES_SENTINEL)
        self._check_clock_step()
        local, *others = node.replica.members(node.now())
        self._local = local.member
        self._zone = [status for status in others if status.member.zone == local.member.zone]
        master = self._elect(self._zone, is_healthy=finding is None)
        self.named = self._local if finding is None and not self.is_shared else master
        if self.named is self._local and not self.is_serving:
            self._begin_serving()
        self.is_serving = self.named is self._local
        self.why_declining = "knows no master of its zone" if finding is None else finding.detail
        return master

    def _elect(self, zone: list[MemberStatus], *, is_healthy: bool) -> Member | None:
        local, election = self._local, self._election
        live = [status for status in zone if self._is_live(status) and status.member.peer != local.peer]
        previous = self.peers
        self.peers = {status.member.replica: status.member for status in live if status.member.redis}
        self._note_failures(previous)
        if self.is_shared and self.is_serving:
            self._served_s = monotonic()
        elif self.is_shared:
            for replica in previous.keys() - self.peers.keys():
                self._mark_strays(replica, nameable_s=self._served_s)
        view = ZoneView(
            [_as_candidate(member) for member in self.peers.values()],
            [inf if status.heard_ms_ago is None else status.heard_ms_ago for status in live],
            absent_count=sum(status.state != "left" and not self._is_live(status) for status in zone),
            highest_term=max((status.member.redis.term for status in zone if status.member.redis), default=0),
            generations={status.member.replica: status.member.generation for status in zone},
        )
        # A stopping master keeps its clients until it has handed its writes over, but a standby withdraws.
        is_healthy = is_healthy and (election.role.is_master or STOPPING not in local.health_problems)
        preference = _preference(replace(local, redis=self._offer))
        master = election.update(
            local.replica, preference, view, self._node.now().monotonic_ms, is_healthy=is_healthy
        )
        self._publish()
        return None if master is None else self.peers.get(master, local)

    def _is_live(self, status: MemberStatus) -> bool:
        """A suspect that cannot be dialed has probably crashed. Its clients need not wait for the verdict."""
        if status.state != "suspect":
            return status.state == "alive"
        link = self._node.links().get(status.member.peer)
        return link is None or link.is_open or not link.last_error

    def _publish(self) -> None:
        self._node.offer_redis(self._offer._replace(role=self._election.role, term=self._election.term))

    # -- announcements

    def _note_failures(self, previous: dict[ReplicaId, Member]) -> None:
        """Find the members that may have had clients although this node did not name them."""
        for replica, member in previous.items():
            names_itself = member.redis is not None and not member.redis.is_shared
            if (names_itself or not self.is_shared) and _is_healthy(member):
                self._failed[replica] = member
        self._failed = {
            replica: member
            for replica, member in self._failed.items()
            if not _is_healthy(self.peers.get(replica))
        }

    def _announce_changes(self, master: Member | None) -> None:
        old, new = self._last_named, self.named
        if new is not None:
            self._last_named = new
            if old is not None and old.replica != new.replica:
                if self.is_shared:
                    self._node.log_event("redis-master-changed", member=new.name, previous=old.name)
                    self._mark_strays(old.replica, nameable_s=self._next_in_line_s)
                self._failed.pop(old.replica, None)
                self._announce(old, new)
        if master is not None:
            failed, self._failed = self._failed, {}
            for member in failed.values():
                self._announce(member, master)

    def _announce(self, old: Member, new: Member) -> None:
        for client in [client for client in self._clients if self._wants_announcements(client)]:
            switches = {}
            for service in self._services_for(client):
                if found := self._reachable(new, client, service):
                    switches[service] = (self.address_of(old, client, service) or found[1], found[1])
                    if client.sentinel.is_sentinel_connection and len(switches) == 1:
                        self._record_discovery(_host_of(client), service, found[0])
            announce(client, switches)

    def _repeat_announcement(self) -> None:
        live = [status for status in self._zone if self._is_live(status)]
        expected = (status for status in self._zone if status.state != "left" or status.is_stopped)
        absent = [status for status in expected if not self._is_live(status)]
        master = self.named
        if not self._repeats.take_due(live, absent, master, monotonic()) or master is None:
            return
        for client in list(self._clients):
            if wants_repeats(client, self._repeats.lost_member_s):
                addresses = {
                    name: self.address_of(master, client, name) for name in self._services_for(client)
                }
                repeat(client, {name: address for name, address in addresses.items() if address})

    def _services_for(self, client: Client) -> list[bytes]:
        """Return the services to announce, beginning with the one that the connection has asked for."""
        asked = () if client.sentinel.last_discovery is None else client.sentinel.last_discovery[:1]
        known = (DEFAULT_SERVICE, *self.advertised, *self.discoveries.services.times_s)
        return list(filter(is_announceable, dict.fromkeys((*asked, *known))))

    def _wants_announcements(self, client: Client) -> bool:
        """A pattern such as ``*`` may be Lettuce's, or that of an application which expects only its own."""
        if client.sentinel.is_sentinel_connection:
            return client.subscription_count > 0
        hosts = self.discoveries.hosts.times_s
        return bool(client.patterns and hosts) and (self.is_shared or _host_of(client) in hosts)

    # -- referrals

    def _record_discovery(self, host: str, service: bytes, named: Member) -> None:
        self.discoveries.record(host, service, is_sent_here=named.replica == self._local.replica)
        service = service if is_announceable(service) else b""
        for replica, peer in self.peers.items():
            key, is_named = (replica, host, service), replica == named.replica
            if self._referrals.age_s(key) >= (REFERRAL_INTERVAL_S if is_named else BROADCAST_INTERVAL_S):
                self._referrals.record(key)
                self._node.refer(peer.peer, self._as_seen_by(peer, host), service, is_named=is_named)

    def _send_reminders(self) -> None:
        self._reminders.note_named(self.named, {status.member.replica for status in self._zone})
        for peer, host in self._reminders.take_due(self.peers, self.discoveries.hosts.times_s, monotonic()):
            self._node.refer(peer.peer, self._as_seen_by(peer, host), REMINDER_SERVICE, is_named=False)

    def _as_seen_by(self, peer: Member, host: str) -> str:
        """A loopback client reaches another host from this host's address."""
        if Endpoint(host, 0).is_loopback and serves_other_hosts(peer):
            local = Endpoint.parse(self._local.peer)
            return local.host if local.is_numeric and not local.is_loopback else host
        return host

    def _handle_referral(self, host: str, service: bytes, is_named: bool) -> None:
        """Record a discovery at another node. The client may have arrived before the referral."""
        now_s = monotonic()
        self.discoveries.record(host, service, is_sent_here=is_named)
        is_reminder = service == REMINDER_SERVICE and self.is_shared
        since_s = -inf if is_reminder else now_s - self.discoveries.window_s
        for client in reversed(self._clients):  # the newest first
            if client.connected_s < since_s:
                break
            if _host_of(client) == host:
                client.sentinel.has_sentinel_host = True
                if (is_named or is_reminder) and not client.sentinel.is_sentinel_connection:
                    client.sentinel.follows_discovery = True
        if (is_named or is_reminder) and not self.is_serving:
            self._has_changed.set()


def _host_of(client: Client) -> str:
    return normalize_ip(client.address[0])


def _is_handshake(data: bytes) -> bool:
    names = _COMMAND_NAME.findall(data.lower()) if len(data) <= _HANDSHAKE_BYTES_MAX else []
    return bool(names) and _HANDSHAKE_COMMANDS.issuperset(names)


def _is_healthy(member: Member | None) -> bool:
    return member is not None and member.redis is not None and member.redis.role is not RedisRole.UNFIT


def _as_candidate(member: Member) -> Candidate:
    assert member.redis is not None
    return Candidate(member.replica, member.redis.role, member.redis.term, _preference(member))


def _preference(member: Member) -> tuple[bool, bool]:
    """Only a shared node sends its clients on when it loses the role, and loopback would serve few."""
    return member.redis is not None and member.redis.is_shared, serves_other_hosts(member)
