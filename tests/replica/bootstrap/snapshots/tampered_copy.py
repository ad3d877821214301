"""A snapshot transfer on simulated time, whose messages a test can change or drop."""

from collections.abc import Callable

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.replica import Replica
from kvgossip.wire import codec
from kvgossip.wire.messages import Message, SnapshotBlock
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.checkers.durability import DurableBeforeSeen
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.experiments.harness import Harness

ROW_COUNT = 800
LIMIT_MS = 60_000
Tamper = Callable[[Message], Message | None]


class Copy:
    """A source with data, and a new node. ``tamper`` may change or drop each message."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, rows_min: int = 1, zone: str = "") -> None:
        checkers = [NodeClockIsHonest, DurableBeforeSeen, WholeBeforeServing]
        self.harness = harness = Harness(1, 0, Tuning(batch_bytes_max=2 << 10), checkers=checkers)
        self.source = harness.nodes[0]
        self.new = harness.add_node(1, [self.source.address], zone)
        self.source.snapshot_rows_min = self.new.snapshot_rows_min = rows_min
        harness.cluster.crash(self.source, is_power_loss=False)
        harness.cluster.start(self.source)
        harness.run(100)
        for number in range(ROW_COUNT):
            harness.write(self.source, str(number))
        harness.run(100)
        self.seen: list[Message] = []
        self.tamper: Tamper = lambda message: message
        receive = Replica.receive

        def receive_tampered(replica: Replica, sender: Address, data: bytes, now: Now) -> None:
            message, news = codec.decode_frame(data)
            self.seen.append(message)
            if (tampered := self.tamper(message)) is not None:
                receive(replica, sender, codec.encode(tampered, news), now)

        monkeypatch.setattr(Replica, "receive", receive_tampered)

    def run_until(self, is_done: Callable[[], bool]) -> None:
        self.harness.cluster.start(self.new)
        assert self.harness.wait(is_done, LIMIT_MS, step_ms=1) is not None

    def run_to_the_middle(self) -> None:
        self.run_until(lambda: sum(isinstance(message, SnapshotBlock) for message in self.seen) >= 20)

    def lose_messages(self, kind: type, duration_ms: int) -> None:
        self.tamper = lambda message: None if isinstance(message, kind) else message
        self.harness.run(duration_ms)
        self.tamper = lambda message: message

    def reconnect(self, peer: Address) -> None:
        self.harness.cluster.feed(self.new, lambda replica, now: replica.handle_reconnected(peer, now))

    def finish(self) -> tuple[int, int]:
        """Wait until the new node serves. Return how many snapshots it has ingested, and how many failed."""
        self.run_until(lambda: not self.new.running.bootstrap.is_unready)
        assert not self.new.running.bootstrap.is_incomplete
        assert self.new.running.status().entry_count >= ROW_COUNT
        self.harness.run_and_check(3_000)
        new, source = self.new.running.status(), self.source.running.status()
        assert (new.root, new.clock) == (source.root, source.clock)
        return new.counters.get("snapshots_ingested", 0), new.counters.get("snapshots_failed", 0)
