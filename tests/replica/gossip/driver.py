"""Drives one ``RumorMonger`` by hand, without a replica or a network."""

from random import Random

from kvgossip.config import RumorTargets, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import InlineEntry, Offer, RumorAnswer, RumorPush
from tests.replica.manual_replica import kv
from tests.replica.manual_replica import with_tuning as with_any_tuning

A, B, C, D, E = (Address(f"{name}:1") for name in "abcde")
WAS_NEW, WAS_KNOWN = b"\x01", b"\x00"
PEERS = [Address(f"n{number}:1") for number in range(40)]


def with_tuning(**changes: int | RumorTargets) -> Tuning:
    """By default there is no ring, and every round goes to ``fanout`` peers."""
    return with_any_tuning(**{"rumor_ring": False, "own_fanout": 0, **changes})


class GossipDriver:
    """Drives a ``RumorMonger``. Each key loads as ``body_bytes`` of data, or as an offer if in ``large``."""

    def __init__(self, *targets: Address, tuning: Tuning | None = None, seed: int = 1) -> None:
        self.tuning = tuning or with_tuning()
        self.outbox = Outbox()
        self.body_bytes = 10
        self.large: set[Key] = set()
        self.offer_bytes = 1 << 20
        self.monger = RumorMonger(self.tuning, Random(seed), self.outbox, self.load)
        self.monger.set_targets(targets)

    def load(self, key: Key) -> InlineEntry | Offer:
        if key in self.large:
            return Offer(key, 1, self.offer_bytes, (Dot(ReplicaId(1), 1),))
        return InlineEntry(key, bytes(self.body_bytes))

    def make_hot(self, *names: str, version: int = 1, source: Address | None = None, now_ms: int = 0) -> None:
        for name in names:
            self.monger.make_hot(kv(name), version, source, now_ms)

    def timer(self, now_ms: int) -> list[tuple[Address, RumorPush]]:
        self.monger.handle_timer(now_ms)
        return self.pushes()

    def pushes(self) -> list[tuple[Address, RumorPush]]:
        self.monger.check_invariants()
        sent = self.outbox.take()
        assert all(isinstance(message, RumorPush) for _, message in sent)
        return [(to, message) for to, message in sent if isinstance(message, RumorPush)]

    def ack(self, sender: Address, sequence: int, feedback: bytes, now_ms: int) -> None:
        self.monger.handle_ack(sender, RumorAnswer(sequence, feedback), now_ms)
        self.monger.check_invariants()

    def ack_all(self, pushes: list[tuple[Address, RumorPush]], feedback: bytes, now_ms: int) -> None:
        for to, push in pushes:
            count = len(push.entries) + len(push.offers)
            self.ack(to, push.sequence, feedback * count, now_ms)


def keys_of(push: RumorPush) -> list[Key]:
    return [entry.key for entry in push.entries] + [offer.key for offer in push.offers]


def with_rumor(*targets: Address, **changes: int | RumorTargets) -> GossipDriver:
    """Return a driver that has made the key "x" hot at time 0."""
    driver = GossipDriver(*targets, tuning=with_tuning(**changes))
    driver.make_hot("x")
    return driver
