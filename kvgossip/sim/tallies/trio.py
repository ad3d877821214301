"""Three whole replicas in one process: commits and links take no time, and a cut can part them.

The caller moves the time. Nothing else happens by itself, so a judge can say what each must show.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.cluster_identity import ID_BYTES, ClusterIdentity, ClusterRecord
from kvgossip.model.ids import Address, Key, StartNumber, is_element, whole_of
from kvgossip.model.secret import ClusterSecret
from kvgossip.model.stamp import STAMP_ZERO
from kvgossip.model.tallies.counted import shown_value
from kvgossip.model.tallies.end_row import EndRow
from kvgossip.model.value import Value
from kvgossip.node.contract.effects import Commit, Done, Now, Send
from kvgossip.node.contract.identity import NodeProfile
from kvgossip.node.contract.results import Outcomes, Refused, Ticket, Unneeded, Written
from kvgossip.node.members.kinship import META_CLUSTER
from kvgossip.node.replica import Replica
from kvgossip.node.writing.changes import Change
from kvgossip.store.base import Batch
from kvgossip.store.memory import MemoryStore

WALL_MS = 1_700_000_000_000
SECRET = ClusterSecret.derive("trio", None)
TUNING = Tuning(expired_kept_ms=10_000, frontier_interval_ms=6_000, clock_drift_ms_max=500)
BORN = ClusterIdentity(bytes(ID_BYTES), SECRET.digest_seed)
HEAL_MS = 2_000
"""All nodes hold the same within this time after a cut."""
DOWN_MS = 30_000
"""Within this time a node that is cut off is found down, and one that is back is found alive."""
FRAMES_AT_ONCE_MAX = 10_000
"""Far more than a heal of the few keys of an experiment needs."""

Outcome = Written | Unneeded | Refused


@dataclass(eq=False)
class Node:
    address: Address
    store: MemoryStore
    replica: Replica
    skew_ms: int = 0
    """How far its wall clock is ahead."""
    outcomes: dict[Ticket, Outcome] = field(default_factory=dict)


class Trio:
    """Three nodes that know each other."""

    def __init__(self, seed: int, *, skews_ms: Collection[int] = (0, 0, 0)) -> None:
        self.now_ms = 0
        self._rng = Random(f"trio {seed}")
        self._frames: deque[tuple[Node, Address, bytes]] = deque()
        self._connected: set[tuple[Address, Address]] = set()
        self.cut: frozenset[Node] = frozenset()
        """Those that cannot reach the others, and the others cannot reach them."""
        self.lost: list[tuple[Node, Node, bytes]] = []
        """Sender, receiver and content of the frames that the cut has stopped."""
        self.nodes = [self._start(number, skew_ms) for number, skew_ms in enumerate(skews_ms)]
        self._at = {node.address: node for node in self.nodes}
        for node in self.nodes:
            self._perform(node)
        self.advance(5_000)
        known = {len(node.replica.members(self.now(node))) for node in self.nodes}
        assert known == {len(self.nodes)}, "the nodes have not met"

    def now(self, node: Node) -> Now:
        return Now(self.now_ms, WALL_MS + self.now_ms + node.skew_ms)

    def wall_ms(self, node: Node) -> int:
        return node.replica.wall_ms(self.now(node))

    # -- clients

    def change(self, node: Node, change: Change) -> Outcome:
        """Have a node make a change, and wait for its answer."""
        ticket = node.replica.write([change], self.now(node))
        self._perform(node)
        self._deliver()
        return node.outcomes.pop(ticket)

    def read(self, node: Node, key: Key) -> Value | None:
        """What a client is shown of a key or an element."""
        cut, wall_ms = STAMP_ZERO, self.wall_ms(node)
        if is_element(key):
            row = node.replica.get(whole_of(key))
            cut = row.end.cut(wall_ms) if isinstance(row, EndRow) else STAMP_ZERO
        entry = node.replica.get(key)
        assert not isinstance(entry, EndRow)
        return shown_value(entry, wall_ms, cut=cut)

    # -- operators

    def cut_off_and_forget(self, away: Node) -> None:
        """Cut a node off once all hold the same, and have the others forget it when it is down."""
        self.heal()
        self.cut = frozenset((away,))
        self.advance(DOWN_MS)
        asked = next(node for node in self.nodes if node is not away)
        is_forgotten = asked.replica.forget(away.replica.status().replica, self.now(asked))
        assert is_forgotten, "the node is not down"
        self._perform(asked)
        self._deliver()

    def restore(self, node: Node, backup: MemoryStore) -> None:
        """Start a node again, on an old copy of its store."""
        node.store, node.replica = backup, self._open(self.nodes.index(node), backup, node.skew_ms)
        self._connected = {pair for pair in self._connected if node.address not in pair}
        self._perform(node)
        self._deliver()

    # -- time and links

    def advance(self, ms: int) -> None:
        """Let time pass, timer by timer."""
        end_ms = self.now_ms + ms
        while True:
            dues = [node.replica.next_deadline_ms() for node in self.nodes]
            due_ms = min((due for due in dues if due is not None), default=end_ms + 1)
            if due_ms > end_ms:
                break
            self.now_ms = max(self.now_ms, due_ms)
            for node, due in zip(self.nodes, dues, strict=True):
                if due is not None and due <= self.now_ms:
                    node.replica.handle_timer(self.now(node))
                    self._perform(node)
            self._deliver()
            self.now_ms += self.now_ms == due_ms and min(self._next_ms(), end_ms + 1) <= due_ms
        self.now_ms = end_ms

    def heal(self) -> None:
        """End the cut, and wait until all hold the same."""
        self.cut = frozenset()
        for _ in range(10):
            for node in self.nodes:
                node.replica.refresh(self.now(node))
                self._perform(node)
            self._deliver()
            self.advance(HEAL_MS // 10)
        roots = {node.replica.status().root for node in self.nodes}
        assert len(roots) == 1, "the nodes do not converge"

    def deliver_late(self, sender: Node, to: Node, frame: bytes) -> None:
        """A frame arrives after all that was sent behind it."""
        to.replica.receive(sender.address, frame, self.now(to))
        self._perform(to)
        self._deliver()

    # -- details

    def _next_ms(self) -> int:
        dues = [node.replica.next_deadline_ms() for node in self.nodes]
        return min((due for due in dues if due is not None), default=self.now_ms + 1)

    def _start(self, number: int, skew_ms: int) -> Node:
        store = MemoryStore(SECRET.digest_seed)
        of_one_cluster = Batch(meta={META_CLUSTER: ClusterRecord(SECRET.cluster, BORN).encode()})
        store.prepare(of_one_cluster)
        store.write(of_one_cluster)
        store.publish(of_one_cluster)
        return Node(_address(number), store, self._open(number, store, skew_ms), skew_ms)

    def _open(self, number: int, store: MemoryStore, skew_ms: int) -> Replica:
        seeds = () if not number else (_address(0),)
        return Replica(
            NodeProfile(f"n{number}", _address(number), f"n{number}:2", seeds, TUNING),
            store=store,
            secret=SECRET,
            rng=Random(self._rng.getrandbits(64)),
            start_number=StartNumber(self._rng.getrandbits(64)),
            now=Now(self.now_ms, WALL_MS + self.now_ms + skew_ms),
        )

    def _deliver(self) -> None:
        """Frames take no time, so nodes that kept replying to each other would stop the clock."""
        frame_count = 0
        while self._frames:
            frame_count += 1
            assert frame_count <= FRAMES_AT_ONCE_MAX, (
                "the nodes keep sending to each other without converging"
            )
            sender, to, frame = self._frames.popleft()
            node = self._at[to]
            if (sender in self.cut) != (node in self.cut):
                self.lost.append((sender, node, frame))
                continue
            if (sender.address, to) not in self._connected:
                for one, peer in ((sender, node), (node, sender)):
                    self._connected.add((one.address, peer.address))
                    one.replica.handle_connected(peer.address, self.now(one))
                    self._perform(one)
            node.replica.receive(sender.address, frame, self.now(node))
            self._perform(node)

    def _perform(self, node: Node) -> None:
        """Perform the effects of a node until there are no more. A commit is done at once."""
        while effects := node.replica.take_effects():
            for effect in effects:
                match effect:
                    case Send(to, data):
                        self._frames.append((node, to, data))
                    case Commit(batch):
                        node.store.write(batch)
                        node.replica.handle_committed(batch, self.now(node))
                    case Done(ticket, Outcomes((outcome,))):
                        assert isinstance(outcome, Written | Unneeded | Refused), outcome
                        node.outcomes[ticket] = outcome


def _address(number: int) -> Address:
    return Address(f"n{number}:1")
