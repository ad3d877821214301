"""Spreads one rumor in synchronous cycles: the model of Demers et al. 1987, section 1.4.

It uses the production ``RumorMonger`` and codec, so every contact is a real encoded frame. Everything else is
simplified. All nodes share one read-only member table, a node stores only the cycle in which it received the
rumor, and messages take no time. A node's ``RumorMonger`` is created on first use, or at the start if nodes
pull. ``lab/sim/experiments/full_replicas.py`` validates this model against complete replicas.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random

from kvgossip.config import RumorDirection, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Address, Key, Kind, ReplicaId, make_key
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire import codec, messages

KEY: Key = make_key(Kind.KV, b"rumor")
ENTRY = LwwRegister(Dot(ReplicaId(1 << 63), 1), timestamp_at(1_700_000_000_000), Value(b"an update"))
VERSION = 1
"""Identifies the version of ``KEY`` that is gossiped. A real node uses the digest of the entry."""
CYCLE_MS = 10
CYCLES_MAX = 10_000


def in_cycles(tuning: Tuning) -> Tuning:
    """Adapt ``tuning`` so that a hot rumor goes to ``fanout`` peers in every cycle, even the first.

    These settings leave every write to purely random rumors, without batches or a ring.
    """
    return replace(
        tuning, rumor_ring=False, own_fanout=0, rumor_coalesce_ms=CYCLE_MS, rumor_interval_ms=CYCLE_MS
    )


@dataclass(frozen=True, slots=True)
class EpidemicResult:
    """The paper's metrics (see ``lab/sim/experiments``). Times are in cycles, over the nodes reached."""

    residue: float
    traffic: float
    t_avg: float
    t_last: int
    reached: tuple[int, ...]
    """The number of nodes that have the rumor after each cycle, starting with 1 for the origin."""
    sent: tuple[int, ...]
    """How many updates had been sent after each cycle."""
    bytes_sent: int
    """The total size of all frames, including responses and pulls."""


class PeerAddresses(Sequence[Address]):
    """All addresses but one, without copying the list."""

    __slots__ = ("_all", "_index", "_me")

    def __init__(self, addresses: Sequence[Address], index: dict[Address, int], me: int) -> None:
        self._all = addresses
        self._index = index
        self._me = me

    def __len__(self) -> int:
        return len(self._all) - 1

    def __getitem__(self, number: int) -> Address:  # type: ignore[override]
        # Skip this node's own position. Past the end, index out of range to raise ``IndexError``.
        return self._all[number + (number >= self._me)] if number < len(self) else self._all[len(self._all)]

    def __contains__(self, address: object) -> bool:
        number = self._index.get(address)  # type: ignore[call-overload]
        return number is not None and number != self._me


@dataclass(slots=True)
class _Node:
    monger: RumorMonger
    outbox: Outbox


class Epidemic:
    """``node_count`` nodes, of which the first begins with the rumor."""

    def __init__(self, node_count: int, tuning: Tuning, seed: int) -> None:
        self._tuning = tuning
        self._rng = Random(f"epidemic {seed}")
        self._addresses = [Address(f"n{number}:1") for number in range(node_count)]
        self._index = {address: number for number, address in enumerate(self._addresses)}
        self._nodes: dict[int, _Node] = {}
        self._reached_at: dict[int, int] = {}
        """The cycle in which each node was *infected* (received the rumor), by node number."""
        self._frames: deque[tuple[int, Address, bytes]] = deque()
        """Undelivered frames, as ``(sender's number, receiver's address, frame)``."""
        self._sent_count = 0
        self._bytes_sent = 0
        self._inline_entry = messages.InlineEntry(KEY, encode_entry(ENTRY))
        if tuning.rumor_direction is not RumorDirection.PUSH:
            for number in range(node_count):
                self._node(number)
        self._infect(0, None, cycle=0)

    def run(self, *, until_all: bool = False) -> EpidemicResult:
        """Run until the rumor dies out or, if ``until_all``, until all nodes have it."""
        reached, sent, count = [1], [0], len(self._addresses)
        for cycle in range(1, CYCLES_MAX):
            self._cycle(cycle)
            reached.append(len(self._reached_at))
            sent.append(self._sent_count)
            if until_all and len(self._reached_at) == count:
                break
            if not any(node.monger.hot_count for node in self._nodes.values()):
                break
        return EpidemicResult(
            residue=1 - len(self._reached_at) / count,
            traffic=self._sent_count / count,
            t_avg=sum(self._reached_at.values()) / len(self._reached_at),
            t_last=max(self._reached_at.values()),
            reached=tuple(reached),
            sent=tuple(sent),
            bytes_sent=self._bytes_sent,
        )

    def _cycle(self, cycle: int) -> None:
        """Let every node gossip, and deliver all frames."""
        now_ms = cycle * CYCLE_MS
        for number, node in list(self._nodes.items()):
            deadline_ms = node.monger.next_deadline_ms()
            if deadline_ms is not None and deadline_ms <= now_ms:
                node.monger.handle_timer(now_ms)
                self._collect(number, node)
        while self._frames:
            sender, to, frame = self._frames.popleft()
            self._deliver(sender, self._index[to], codec.decode(frame), cycle)

    def _collect(self, number: int, node: _Node) -> None:
        for to, message in node.outbox.take():
            frame = codec.encode(message)
            self._bytes_sent += len(frame)
            self._frames.append((number, to, frame))

    def _deliver(self, sender: int, number: int, message: messages.Message, cycle: int) -> None:
        node, source, now_ms = self._node(number), self._addresses[sender], cycle * CYCLE_MS
        node.monger.handle_peer_activity(source, now_ms)
        match message:
            case messages.RumorPush():
                self._sent_count += 1
                was_new = self._receive_rumor(number, source, cycle)
                node.outbox.send(source, messages.RumorAnswer(message.sequence, bytes([was_new])))
            case messages.RumorAnswer():
                self._accept_feedback(number, source, message, now_ms)
            case messages.RumorPull():
                node.monger.handle_pull(source, now_ms)
            case _:
                raise AssertionError(f"not a rumor message: {message}")
        self._collect(number, node)

    def _receive_rumor(self, number: int, source: Address, cycle: int) -> bool:
        """Return True if the rumor was new to the node."""
        if number in self._reached_at:
            self._nodes[number].monger.record_known_by(KEY, VERSION, source)
            return False
        self._accept_rumor(number, source, cycle)
        return True

    def _accept_rumor(self, number: int, source: Address, cycle: int) -> None:
        self._infect(number, source, cycle=cycle)

    def _accept_feedback(
        self, number: int, source: Address, answer: messages.RumorAnswer, now_ms: int
    ) -> None:
        self._nodes[number].monger.handle_ack(source, answer, now_ms)

    def _infect(self, number: int, source: Address | None, *, cycle: int) -> None:
        self._reached_at[number] = cycle
        self._node(number).monger.make_hot(KEY, VERSION, source, cycle * CYCLE_MS)

    def _node(self, number: int) -> _Node:
        node = self._nodes.get(number)
        if node is None:
            outbox = Outbox()
            node = _Node(RumorMonger(self._tuning, self._rng, outbox, lambda key: self._inline_entry), outbox)
            node.monger.set_targets(PeerAddresses(self._addresses, self._index, number))
            self._nodes[number] = node
        return node
