"""Replicas in zones, on a simulated network that delays and counts cross-zone traffic."""

import heapq
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import count

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages
from kvgossip.wire.handling import Lane
from tests.convergence import Convergence
from tests.replica.manual_replica import WALL_MS, ManualReplica, kv, roots

DELAY_MS = 75
"""One way between zones. Within a zone a frame takes a millisecond."""


class Sites:
    """A node's zone is the letter in its name, such as ``b`` for ``b2``. Nodes named ``n...`` have none."""

    def __init__(
        self,
        names: str,
        *,
        tuning: Tuning | None = None,
        bytes_per_ms: int = 1_250,
        delay_ms: int = DELAY_MS,
        blocked_links: Iterable[tuple[str, str]] = (),
    ) -> None:
        self.ms = 0
        self.nodes: dict[str, ManualReplica] = {}
        self.blocked_links: set[tuple[str, str]] = set(blocked_links)
        self.delay_ms = delay_ms
        self.display_names: dict[str, str] = {}
        """The node names that differ from the host names."""
        self.drops: Callable[[str, str, str], bool] = lambda sender, receiver, name: False
        """Whether a message, given by the name of its type, is lost."""
        self.entries: Counter[str] = Counter()
        """How many entries have arrived in each zone from other zones."""
        self.chunk_bytes: Counter[str] = Counter()
        self.messages: Counter[str] = Counter()
        """All messages that were delivered, by type."""
        self.crossed: Counter[frozenset[str]] = Counter()
        """The bytes that each pair of nodes in different zones has sent, even if they were lost."""
        self.bytes_per_ms = bytes_per_ms
        self.bytes_per_ms_by_zone: dict[str, int] = {}
        """Overrides ``bytes_per_ms`` for the links into a zone."""
        self._tuning = tuning
        self._seed = names.split()[0]
        self._starts = count(1)
        self._order = count()
        self._frames: list[tuple[int, int, str, str, bytes]] = []
        self._free_ms: dict[tuple[str, str, Lane], float] = {}
        self.start(names)
        self.wait(self.are_all_alive)
        self.run(5_000)

    def __getitem__(self, name: str) -> ManualReplica:
        return self.nodes[name]

    def start(self, names: str, seed: str | None = None) -> None:
        """Start empty nodes. Their seed is the cluster's first node by default."""
        for name in names.split():
            self._open(name, None, seed)

    def restart(self, name: str, stopped: ManualReplica) -> None:
        self._open(name, stopped)

    def stop(self, name: str) -> ManualReplica:
        """Stop a node without notice. Frames for it vanish."""
        return self.nodes.pop(name)

    def partition(self, left: str, right: str) -> None:
        pairs = [(first, second) for first in left.split() for second in right.split()]
        self.blocked_links.update(pairs, ((second, first) for first, second in pairs))

    def isolate_zones(self) -> None:
        self.blocked_links.update(
            (first, second) for first in self.nodes for second in self.nodes if first[0] != second[0]
        )

    def write(self, name: str, keys: Iterable[str], size: int = 100) -> list[Key]:
        node, written = self.nodes[name], [kv(key) for key in keys]
        node.advance(self.ms - node.ms)
        for first in range(0, len(written), 500):
            node.apply_all([Write(key, Value(bytes(size))) for key in written[first:][:500]])
        return written

    def holders(self, key: Key) -> set[str]:
        return {name for name, node in self.nodes.items() if node.replica.rows.get(key) is not None}

    def have_converged(self) -> Convergence:
        found = roots(list(self.nodes.values()))
        bootstrapping = [name for name, node in self.nodes.items() if node.replica.bootstrap.is_unready]
        return Convergence(
            len(found) == 1 and not bootstrapping, lambda: f"{found.explain()}; {bootstrapping=}"
        )

    def are_all_alive(self) -> bool:
        return all(
            sum(member.state == "alive" for member in node.replica.members(node.now)) == len(self.nodes)
            for node in self.nodes.values()
        )

    def wait(self, is_done: Callable[[], object], limit_ms: int = 120_000) -> int:
        """Run until ``is_done``, and return how many milliseconds that took."""
        for passed_ms in range(0, limit_ms + 1, 50):
            if is_done():
                for node in self.nodes.values():
                    node.replica.check_invariants()
                return passed_ms
            self.run(50)
        raise AssertionError(f"not done after {limit_ms} ms: {self.have_converged()}")

    def run(self, duration_ms: int) -> None:
        end_ms = self.ms + duration_ms
        while True:
            due = [self._frames[0][0]] if self._frames else []
            for name, node in self.nodes.items():
                node.advance(self.ms - node.ms)
                node.commit()
                sends, node.sends = node.sends, []
                due += [self._send(name, send) for send in sends]
                due.append(self.ms + node.idle_ms())
            if self.ms >= end_ms:
                return
            self.ms = min(end_ms, *due)
            while self._frames and self._frames[0][0] <= self.ms:
                self._deliver(*heapq.heappop(self._frames)[2:])

    def _open(self, name: str, stopped: ManualReplica | None, seed: str | None = None) -> None:
        self.nodes[name] = ManualReplica(
            name,
            store=None if stopped is None else stopped.store.reopen(),
            seeds=[seed or self._seed] * (name != self._seed),
            tuning=self._tuning,
            start=next(self._starts),
            wall_ms=WALL_MS,
            zone=name[0].replace("n", ""),
            ms=self.ms,
            display_name=self.display_names.get(name, ""),
        )

    def _send(self, sender: str, send: Send) -> int:
        """Queue a frame on the link between two zones, ahead of frames with lower priority."""
        receiver = send.to.split(":")[0]
        at_ms, link = self.ms + 1, (sender[0], receiver[0])
        if link[0] != link[1]:
            self.crossed[frozenset((sender, receiver))] += len(send.data)
        if (sender, receiver) in self.blocked_links:
            return at_ms
        if link[0] != link[1]:
            bytes_per_ms = self.bytes_per_ms_by_zone.get(link[1], self.bytes_per_ms)
            for queue in [(*link, lane) for lane in Lane if lane >= send.lane]:
                begins_ms = max(self._free_ms.get(queue, 0), self.ms)
                self._free_ms[queue] = begins_ms + len(send.data) / bytes_per_ms
            at_ms = self.delay_ms + int(self._free_ms[*link, send.lane])
        heapq.heappush(self._frames, (at_ms, next(self._order), sender, receiver, send.data))
        return at_ms

    def _deliver(self, sender: str, receiver: str, data: bytes) -> None:
        node = self.nodes.get(receiver)
        if node is None or (sender, receiver) in self.blocked_links:
            return
        message = codec.decode(data)
        if isinstance(message, messages.Via):
            self.messages["Via"] += 1
            message = codec.decode(message.frame)
        if self.drops(sender, receiver, type(message).__name__):
            return
        self.messages[type(message).__name__] += 1
        if sender[0] != receiver[0]:
            self.entries[receiver[0]] += len(getattr(message, "entries", ()))
            self.chunk_bytes[receiver[0]] += len(message.data) if isinstance(message, messages.Chunk) else 0
        node.advance(self.ms - node.ms)
        node.replica.receive(Address(f"{sender}:1"), data, node.now)
        node.perform_effects()


def numbered_keys(prefix: str, key_count: int) -> list[str]:
    return [f"{prefix}/{number}" for number in range(key_count)]
