"""A cluster of complete replicas in which frames and commits take no time.

The caller advances the clock, and overrides ``should_deliver`` to drop frames. Frames arrive in the order in
which they were sent, and two nodes connect on their first frame.
"""

from collections import deque
from dataclasses import dataclass, field
from random import Random

from kvgossip.config import Tuning
from kvgossip.lab.sim.driver import Driver
from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.model.cluster_identity import ID_BYTES, ClusterIdentity, ClusterRecord, ClusterSecret
from kvgossip.model.ids import Address, StartNumber
from kvgossip.replica.interface.effects import Done, Now, Send
from kvgossip.replica.interface.identity import NodeProfile
from kvgossip.replica.interface.results import Result, Ticket
from kvgossip.replica.membership.local_cluster import META_CLUSTER
from kvgossip.replica.replica import Replica
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore


@dataclass(eq=False)
class InstantNode(Driver):
    cluster: InstantCluster
    address: Address
    profile: NodeProfile
    store: MemoryStore
    replica: Replica
    skew_ms: int
    """How far its wall clock is ahead."""
    results: dict[Ticket, Result] = field(default_factory=dict)

    def send(self, send: Send) -> None:
        """The frame waits for ``InstantCluster.deliver``."""
        self.cluster.frames.append((self, send.to, send.data))

    def begin_commit(self, batch: CommitBatch) -> None:
        self.cluster.commit(self, batch)
        self.replica.handle_committed(batch, self.cluster.now(self))
        self.perform_effects()

    def finish(self, done: Done) -> None:
        self.results[done.ticket] = done.result


class InstantCluster:
    def __init__(self, name: str, seed: int, tuning: Tuning, *, frames_at_once_max: int) -> None:
        """``frames_at_once_max`` limits the frames per ``deliver`` call, to detect endless message loops."""
        self.now_ms = 0
        self.rng = Random(f"{name} {seed}")
        self.nodes: list[InstantNode] = []
        self._secret = ClusterSecret.derive(name, None)
        self._tuning = tuning
        self._frames_at_once_max = frames_at_once_max
        self._by_address: dict[Address, InstantNode] = {}
        self.frames: deque[tuple[InstantNode, Address, bytes]] = deque()
        self._connected: set[tuple[InstantNode, InstantNode]] = set()

    def now(self, node: InstantNode) -> Now:
        return Now(self.now_ms, EPOCH_MS + self.now_ms + node.skew_ms)

    def should_deliver(self, sender: InstantNode, to: InstantNode, frame: bytes) -> bool:
        """Whether a frame arrives. An experiment overrides this to count frames or to lose them."""
        return True

    def commit(self, node: InstantNode, batch: CommitBatch) -> None:
        """Make a batch durable. An experiment overrides this to observe it."""
        node.store.write(batch)

    def add_node(self, *, joins: bool, skew_ms: int = 0) -> InstantNode:
        """Start a node on an empty store. If it ``joins``, the first node is its seed."""
        secret, name = self._secret, f"n{len(self.nodes)}"
        store = MemoryStore(secret.digest_seed)
        # Store the same cluster identity on every node, so that even nodes without seeds form one cluster.
        identity = ClusterIdentity(bytes(ID_BYTES), secret.digest_seed)
        batch = CommitBatch(meta={META_CLUSTER: ClusterRecord(secret.cluster, identity).encode()})
        store.prepare(batch)
        store.write(batch)
        store.publish(batch)
        address, seeds = Address(f"{name}:1"), tuple(node.address for node in self.nodes[:1] if joins)
        profile = NodeProfile(name, address, f"{name}:2", seeds, self._tuning)
        node = self._by_address[address] = InstantNode(
            self, address, profile, store, self._open(profile, store, skew_ms), skew_ms
        )
        self.nodes.append(node)
        node.perform_effects()
        return node

    def restore(self, node: InstantNode, store: MemoryStore) -> None:
        """Restart a node on ``store``, which is its own or an old copy of it."""
        node.store, node.replica = store, self._open(node.profile, store, node.skew_ms)
        self._connected = {pair for pair in self._connected if node not in pair}
        node.perform_effects()
        self.deliver()

    def advance(self, ms: int) -> None:
        """Advance the clock by ``ms``, firing each timer at its deadline."""
        end_ms = self.now_ms + ms
        after_end_ms = end_ms + 1  # stands in for the deadline if no node has a timer
        while (deadline_ms := self._next_deadline_ms(after_end_ms)) <= end_ms:
            self.now_ms = max(self.now_ms, deadline_ms)
            self.fire_timers()
            is_still_due = self.now_ms == deadline_ms and self._next_deadline_ms(after_end_ms) <= deadline_ms
            if is_still_due:
                self.now_ms += 1  # or the loop would fire that timer forever
        self.now_ms = end_ms

    def fire_timers(self) -> None:
        """Run the timers that are due at ``now_ms``, and deliver all frames."""
        for node in self.nodes:
            deadline_ms = node.replica.next_deadline_ms()
            if deadline_ms is not None and deadline_ms <= self.now_ms:
                node.replica.handle_timer(self.now(node))
                node.perform_effects()
        self.deliver()

    def deliver(self) -> None:
        """Deliver frames, and the replies to them, until none is left."""
        frame_count = 0
        while self.frames:
            frame_count += 1
            assert frame_count <= self._frames_at_once_max, (
                "the nodes keep sending to each other without converging"
            )
            sender, address, frame = self.frames.popleft()
            to = self._by_address[address]
            if self.should_deliver(sender, to, frame):
                if (sender, to) not in self._connected:
                    self.connect(sender, to)
                self.receive(sender, to, frame)

    def connect(self, first: InstantNode, second: InstantNode) -> None:
        for node, peer in ((first, second), (second, first)):
            self._connected.add((node, peer))
            node.replica.handle_connected(peer.address, self.now(node))
            node.perform_effects()

    def receive(self, sender: InstantNode, to: InstantNode, frame: bytes) -> None:
        """Hand one frame to a node, bypassing ``should_deliver``. Its replies wait for ``deliver``."""
        to.replica.receive(sender.address, frame, self.now(to))
        to.perform_effects()

    def _next_deadline_ms(self, default_ms: int) -> int:
        deadlines = (node.replica.next_deadline_ms() for node in self.nodes)
        return min((deadline for deadline in deadlines if deadline is not None), default=default_ms)

    def _open(self, profile: NodeProfile, store: MemoryStore, skew_ms: int) -> Replica:
        return Replica(
            profile,
            store=store,
            secret=self._secret,
            rng=Random(self.rng.getrandbits(64)),
            start_number=StartNumber(self.rng.getrandbits(64)),
            now=Now(self.now_ms, EPOCH_MS + self.now_ms + skew_ms),
        )
