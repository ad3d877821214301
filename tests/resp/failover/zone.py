"""A zone of real failover coordinators on a simulated clock, with models of membership and of sockets.

A node that starts listens before it runs, and is unfit while it catches up. Connections to a node that
listens but does not run wait in its backlog. Partitions separate only nodes: clients reach all of them.
"""

from dataclasses import dataclass, replace
from math import inf
from types import SimpleNamespace

from kvgossip.model.health import Finding, HealthProblem, Verdict
from kvgossip.model.member import Member
from kvgossip.model.pubsub import TopicKind
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.resp.failover import coordinator, discoveries
from kvgossip.resp.failover.client import SentinelUse
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.transport.peer_state import LinkState

TICK_S = 0.1
_UNFIT = Verdict.of([Finding(HealthProblem.CATCHING_UP, "is catching up")])


class Connection:
    def __init__(self, node, host):
        self.node, self.address, self.local_address = node, (host, 1), (node.host, 6379)
        self.sentinel, self.labels, self.patterns = SentinelUse(), {}, {}
        self.topics = {kind: {} for kind in TopicKind}
        self.subscription_count = 0
        self.connected_s = inf
        self.is_closed = False
        self.messages = []

    @property
    def is_answered(self):
        return self.node.is_running and self in self.node.clients

    @property
    def server(self):
        return self.node

    def subscribe(self, channel=b"+switch-master"):
        self.topics[TopicKind.CHANNEL][channel] = None
        self.subscription_count += 1
        self.sentinel.become_sentinel_connection()
        self.node.failover.handle_subscription(self)

    def send_messages(self, messages):
        self.messages += [message.split(b"\r\n")[-2].decode() for message in messages]
        return True

    def divert(self):
        self.is_closed = True
        self.node.clients.pop(self, None)


@dataclass
class _Peer:
    member: Member
    silent_since_s: float
    heard_s: float | None = None
    state: str = "alive"
    error: str = ""


class Node:
    """Stands in for ``runtime.Node``, its replica and its Redis server."""

    def __init__(self, zone, replica):
        self.zone, self.host = zone, f"10.0.0.{replica}"
        self.member = Member(replica, 0, 0, f"n{replica}", f"{self.host}:7701", f"{self.host}:7700", "1")
        self.settings = SimpleNamespace(redis_master="shared", redis_addresses={}, seeds=("seed",))
        self.replica = self.pauses = self
        self.activities = SimpleNamespace(start=lambda *_: None)
        self.peers, self.clients, self.backlog, self.referrals = {}, {}, [], []
        self.failover = None
        self.is_listening = self.is_frozen = False
        self.side = 0

    def __repr__(self):
        return self.member.name

    @property
    def is_running(self):
        return self.failover is not None and not self.is_frozen

    @property
    def named(self):
        named = self.failover.named
        return named and self.zone.by_host[named.peer.partition(":")[0]]

    # -- faults

    def start(self):
        rng, now_s = self.zone.rng, self.zone.now_s
        self.is_listening = True
        self.runs_s = now_s + rng.choice([0.1, 0.5, 1.5, 4])
        self.fit_s = self.runs_s + rng.uniform(0, 1)

    def crash(self):
        for connection in (*self.clients, *self.backlog):
            connection.divert()
        self.backlog, self.referrals, self.failover = [], [], None
        self.is_listening = self.is_frozen = False

    def stop(self):
        self.fit_s = inf
        self.failover.update()
        self.zone.run(0.3)
        for other in self._reachable():
            other.peers[self.member.replica].state = "left"
        self.crash()

    def thaw(self):
        self.is_frozen, self.fit_s = False, self.zone.now_s + self.zone.rng.uniform(0, 1)
        for peer in self.peers.values():
            peer.silent_since_s = self.zone.now_s  # SWIM discounts a stall
        if self.zone.rng.random() < 0.5:  # the links have timed out
            self.referrals.clear()
        self._handle_pause(SimpleNamespace(is_clock_step=False))

    def connect(self, host):
        if not self.is_listening:
            return None
        self.backlog.append(connection := Connection(self, host))
        if self.is_running:
            self._accept()
        return connection

    # -- time

    def tick(self):
        now_s = self.zone.now_s
        if self.is_listening and self.failover is None and now_s >= self.runs_s:
            self._run()
        if not self.is_running:
            return
        self._accept()
        while self.referrals:
            self._handle_referral(*self.referrals.pop(0))
        self._gossip()
        # This is ``FailoverCoordinator._run``.
        if self.failover._has_changed.is_set() or now_s >= self._poll_s:
            self.failover._has_changed.clear()
            self.failover.update()
            self._poll_s = now_s + (
                coordinator.POLL_S if self.member.redis.role else coordinator.UNHEALTHY_POLL_S
            )

    def _run(self):
        now_s = self._poll_s = self.zone.now_s
        self.member = replace(self.member, generation=self.member.generation + 1, version=0, redis=None)
        self.peers = {
            replica: _Peer(replace(peer.member, redis=None), now_s, state=peer.state)
            for replica, peer in self.peers.items()
        }
        self._timeout_s = self.zone.rng.uniform(4, 7)
        self.failover = coordinator.FailoverCoordinator(self, Endpoint(self.host, 6379), self.clients)
        self.failover.start()

    def _accept(self):
        while self.backlog:
            connection = self.backlog.pop(0)
            if not connection.is_closed:
                connection.connected_s = self.zone.now_s
                self.clients[connection] = None
                self.failover.admit(connection)

    def _reachable(self):
        return [node for node in self.zone.running if node is not self and node.side == self.side]

    def _gossip(self):
        now_s = self.zone.now_s
        for other in self._reachable():
            known = self.peers.get(other.member.replica)
            if self.zone.rng.random() < 0.5 or (known and now_s > known.silent_since_s + 0.5):
                for member in (other.member, *(peer.member for peer in other.peers.values())):
                    self._merge(member)
                peer = self.peers[other.member.replica]
                peer.heard_s = peer.silent_since_s = now_s
                peer.error = ""
                self._set_state(peer, "alive")
        for peer in self.peers.values():
            silence_s = now_s - peer.silent_since_s
            if silence_s > 1 and peer.state != "left":
                other = self.zone.by_host[peer.member.peer.partition(":")[0]]
                is_refused = other.side == self.side and not other.is_listening
                peer.error = "connection refused" if is_refused else "timed out" if silence_s > 4 else ""
                if silence_s > self._timeout_s + peer.member.replica % 3:
                    self._set_state(peer, "down")
                elif silence_s > 2 and peer.state == "alive":
                    self._set_state(peer, "suspect")

    def _merge(self, member):
        if member.replica != self.member.replica:
            peer = self.peers.setdefault(member.replica, _Peer(member, self.zone.now_s))
            if peer.member is not member and (merged := peer.member.merge(member)) is not peer.member:
                peer.member = merged
                self._handle_member(None)

    def _set_state(self, peer, state):
        if peer.state != state:
            peer.state = state
            self._handle_member(None)

    # -- what the coordinator uses

    def now(self):
        return SimpleNamespace(monotonic_ms=round(self.zone.now_s * 1_000))

    def members(self, now):
        statuses = [MemberStatus(self.member, "alive", 0, 0, 0.0, 0, True)]
        for peer in self.peers.values():
            ago_ms = None if peer.heard_s is None else now.monotonic_ms - round(peer.heard_s * 1_000)
            is_stopped = peer.state == "left"
            statuses.append(
                MemberStatus(peer.member, peer.state, 0, ago_ms, 0.0, None, False, None, is_stopped)
            )
        return statuses

    def assess(self):
        return _UNFIT if self.zone.now_s < self.fit_s else Verdict()

    def links(self):
        return {peer.member.peer: LinkState(last_error=peer.error) for peer in self.peers.values()}

    def offer_redis(self, offer):
        current, version = self.member.redis, self.member.version + 1
        if current is None or current != offer._replace(version=current.version):
            self.member = replace(self.member, version=version, redis=offer._replace(version=version))

    def refer(self, to, host, service, *, is_named):
        other = self.zone.by_host[to.partition(":")[0]]
        if other.failover is not None and other.side == self.side:
            other.referrals.append((host, service, is_named))

    def on_member(self, kind, hook):
        self._handle_member = hook

    def on_pause(self, hook):
        self._handle_pause = hook

    def on_referral(self, hook):
        self._handle_referral = hook

    def log_event(self, name, **fields):
        pass


class Zone:
    def __init__(self, rng, size, monkeypatch):
        self.rng, self.now_s = rng, 1_000.0
        self.nodes = [Node(self, replica) for replica in rng.sample(range(1, 100), size)]
        self.by_host = {node.host: node for node in self.nodes}
        self.observers = []
        """Clients and checkers. Each has a ``tick``."""
        for module in (coordinator, discoveries):
            monkeypatch.setattr(module, "monotonic", lambda: self.now_s)
        monkeypatch.setattr(coordinator, "assess", Node.assess)
        for node in self.nodes:
            node.start()
        self.run(25)

    @property
    def running(self):
        return [node for node in self.nodes if node.is_running]

    @property
    def master(self):
        return agreed_master(self.running)

    def run(self, duration_s):
        for _ in range(round(duration_s / TICK_S)):
            self.now_s += TICK_S
            for each in (*self.nodes, *self.observers):
                each.tick()

    def partition(self, group):
        for node in self.nodes:
            node.side = int(node in group)


def agreed_master(nodes):
    """Return the one of ``nodes`` that they all name, or None."""
    named = {node.named for node in nodes}
    return named.pop() if len(named) == 1 and named <= set(nodes) else None
