"""A zone of nodes that have only the state machines of batches. A frame takes 1 ms, and a commit no time."""

from collections import Counter
from random import Random
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.replica.gossip.batch_inbox import BatchInbox
from kvgossip.replica.gossip.batch_origin import BatchOrigin
from kvgossip.replica.gossip.batch_rumors import BatchRumors
from kvgossip.replica.gossip.ring import in_ring_order
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire import codec
from kvgossip.wire.messages import (
    InlineEntry,
    RumorAnswer,
    RumorConfirmation,
    RumorFeedback,
    RumorIds,
    RumorPush,
)
from tests.replica.manual_replica import kv

DOT = Dot(7, 1)


def entry(name, size=10):
    return InlineEntry(kv(name), encode_entry(LwwRegister(DOT, 1, Value(bytes(size)))))


class Node:
    def __init__(self, address, tuning, seed):
        self.address, self.outbox, self.clock = address, Outbox(), NodeClock()
        rng = Random(f"{address} {seed}")
        self.rumors = BatchRumors(tuning, rng, self.outbox, BatchInbox(tuning, lambda: self.clock))
        self.origin = BatchOrigin(tuning, self.rumors, rng.getrandbits(64))
        self.received = Counter()
        self.repairs = []
        """The peers with which it has asked for anti-entropy."""
        self.can_store, self.is_repairing = True, False

    def __repr__(self):
        return self.address

    def count(self, name):
        return self.received[kv(name)]

    def set_members(self, nodes, unable_to_store=()):
        peers = {node.address: 1 for node in nodes if node is not self}
        self.rumors.set_members(self.address, peers, fingerprint=len(nodes), unable_to_store=unable_to_store)

    def receive(self, sender, message, now_ms):
        rumors, address = self.rumors, sender.address
        if rumors.handle_peer_activity(address, now_ms):
            self.repairs.append(sender)
        match message:
            case RumorPush() if self.can_store:
                self.received.update(entry.key for entry in message.entries)
                if rumors.handle_push(address, message, now_ms):
                    self.outbox.send(address, RumorAnswer(message.sequence, b"\1" * len(message.entries)))
                    rumors.handle_stored(address, message, now_ms)
            case RumorAnswer():
                rumors.handle_ack(address, message, now_ms)
                self.origin.handle_delivered(now_ms)
            case RumorIds():
                rumors.handle_ids(
                    address, message, now_ms, can_store=self.can_store, is_repairing=self.is_repairing
                )
            case RumorFeedback():
                rumors.handle_feedback(address, message, now_ms)
            case RumorConfirmation():
                rumors.handle_confirmation(message)


class Frame(NamedTuple):
    source: Node
    target: Node
    message: object

    @property
    def is_push(self):
        return isinstance(self.message, RumorPush)


class Zone:
    def __init__(self, count, seed=0, **tuning):
        addresses = in_ring_order([f"n{number}:7701" for number in range(count)])
        self.nodes = [Node(address, Tuning(**tuning), seed) for address in addresses]
        """In ring order."""
        self._by_address = dict(zip(addresses, self.nodes, strict=True))
        for node in self.nodes:
            node.set_members(self.nodes)
        self.now_ms = 1
        self.sent = []
        self.drops = lambda frame: False
        self.delay_ms = lambda frame: 1
        self._in_transit = []

    def write(self, node, *entries):
        node.origin.room(self.now_ms)
        node.origin.add(entries, {}, self.now_ms)
        node.origin.send_due(self.now_ms)

    def run(self, duration_ms):
        end_ms = self.now_ms + duration_ms
        while self.now_ms < end_ms:
            self._collect_frames()
            times = [
                at for node in self.nodes for at in (node.origin.send_at_ms, *node.rumors.deadlines_ms())
            ]
            times += [at for at, _ in self._in_transit]
            self.now_ms = max(self.now_ms + 1, min([end_ms, *filter(None, times)]))
            arrived = [frame for at, frame in self._in_transit if at <= self.now_ms]
            self._in_transit = [(at, frame) for at, frame in self._in_transit if at > self.now_ms]
            for source, target, message in arrived:
                target.receive(source, message, self.now_ms)
            for node in self.nodes:
                node.origin.send_due(self.now_ms)
                node.rumors.handle_timer(self.now_ms)
        for node in self.nodes:
            node.origin.check_invariants()
            node.rumors.check_invariants()

    def counts(self, name):
        return [node.count(name) for node in self.nodes]

    def frames(self, kind):
        return [frame for frame in self.sent if isinstance(frame.message, kind)]

    def isolate(self, *nodes):
        self.drops = lambda frame: (frame.source in nodes) != (frame.target in nodes)

    @property
    def is_idle(self):
        return not any(any(node.rumors.deadlines_ms()) for node in self.nodes)

    def _collect_frames(self):
        for node in self.nodes:
            for to, message in node.outbox.take():
                frame = Frame(node, self._by_address[to], codec.decode(codec.encode(message)))
                self.sent.append(frame)
                if not self.drops(frame):
                    self._in_transit.append((self.now_ms + self.delay_ms(frame), frame))
