"""Measures the cost of anti-entropy between two nodes that differ in a few of many entries.

Two in-memory replicas share an instant link that counts frames and can be partitioned or made lossy. The
results are bytes and counts, so only the run time depends on the host. *Comparison* bytes are everything that
an exchange sends apart from the keys and values of the repaired entries.
"""

import argparse
import time
from dataclasses import dataclass, field
from random import Random

from bench.harness.environment import Figures, write_result
from kvgossip.config import Tuning
from kvgossip.lab.sim.instant_cluster import InstantCluster, InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages

EXCHANGE = (
    messages.ExchangeOpen
    | messages.ExchangeOpened
    | messages.DeltaOpen
    | messages.DeltaOpened
    | messages.Compare
    | messages.Compared
    | messages.Fetch
    | messages.Fetched
    | messages.Give
    | messages.Given
    | messages.ClockShare
    | messages.ClockShared
    | messages.ExchangeOver
)
BATCH_ROWS = 512
PARTITION_MS = 20_000
"""Long enough for each side to declare the other down."""
SETTLE_MS_MAX = 120_000
STEP_MS = 10
FRAMES_AT_ONCE_MAX = 1_000_000


@dataclass
class TrafficCount:
    """Counters for anti-entropy frames."""

    messages: int = 0
    bytes_sent: int = 0
    entry_bytes: int = 0
    dropped: int = 0
    sessions: set[int] = field(default_factory=set)

    @property
    def comparison_bytes(self) -> int:
        return self.bytes_sent - self.entry_bytes

    def count(self, message: EXCHANGE, size: int) -> None:
        self.messages += 1
        self.bytes_sent += size
        self.sessions.add(message.session)
        if isinstance(message, messages.Compared | messages.Fetched | messages.Give):
            self.entry_bytes += sum(len(entry.key) + len(entry.data) for entry in message.entries)


class Pair(InstantCluster):
    """Two nodes and the wire between them."""

    def __init__(self, seed: int) -> None:
        super().__init__("bench", seed, Tuning(), frames_at_once_max=FRAMES_AT_ONCE_MAX)
        self.is_partitioned = True
        self.drop_every = 0
        self.traffic = TrafficCount()
        self._exchange_frames = 0
        for _ in range(2):
            self.add_node(joins=True)

    @property
    def is_converged(self) -> bool:
        first, second = (node.replica.status() for node in self.nodes)
        return first.root == second.root and first.clock == second.clock

    def write(self, node: InstantNode, names: list[str], body: bytes) -> None:
        """Put all of ``names`` at one node, in batches."""
        for start in range(0, len(names), BATCH_ROWS):
            for name in names[start : start + BATCH_ROWS]:
                node.replica.write([Write(key_of(name), Value(body + name.encode()))], self.now(node))
            node.perform_effects()
            self.deliver()
            self.now_ms += 1

    def converge(self) -> TrafficCount:
        """Heal the link, and return the anti-entropy traffic until one second after convergence."""
        self.traffic = TrafficCount()
        self.is_partitioned = False
        end = self.now_ms + SETTLE_MS_MAX
        while not self.is_converged:
            assert self.now_ms < end, "not converged in time"
            self.advance(STEP_MS)
        self.advance(1_000)
        traffic, self.traffic = self.traffic, TrafficCount()
        return traffic

    def partition(self) -> None:
        """Block the link, and wait until both sides have noticed."""
        self.is_partitioned = True
        self.advance(PARTITION_MS)

    def should_deliver(self, sender: InstantNode, to: InstantNode, frame: bytes) -> bool:
        if self.is_partitioned:
            return False
        message = codec.decode(frame)
        if isinstance(message, messages.RumorPush | messages.RumorIds):
            return False  # or gossip would repair the differences before anti-entropy does
        if isinstance(message, EXCHANGE):
            self.traffic.count(message, len(frame))
            self._exchange_frames += 1
            if self.drop_every and self._exchange_frames % self.drop_every == 0:
                self.traffic.dropped += 1
                return False
        return True


def key_of(name: str) -> Key:
    return make_key(Kind.KV, name.encode())


def measure(*, entries: int = 100_000, differing: int = 100, seed: int = 1) -> Figures:
    """Fill one node, bootstrap the other, diverge and repair. Repeat with every third frame lost."""
    rng = Random(seed)
    pair = Pair(seed)
    first, second = pair.nodes
    names = [f"k/{i:018d}" for i in range(entries)]
    started_s = time.monotonic()
    pair.write(first, names, b"x" * 80)
    pair.write(first, rng.sample(names, entries // 2), b"y" * 80)
    joined = pair.converge()
    pair.advance(2_000)

    def diverge(body: bytes) -> None:
        pair.partition()
        changed = rng.sample(names, differing)
        pair.write(first, changed[: differing // 2], body)
        pair.write(second, changed[differing // 2 :], body)

    diverge(b"1" * 80)
    repair = pair.converge()
    assert repair.entry_bytes > 0, "anti-entropy did not do the repair"
    pair.advance(2_000)
    pair.traffic = TrafficCount()
    pair.advance(3 * Tuning().exchange_interval_ms)
    equal = pair.traffic
    pair.drop_every = 3
    diverge(b"2" * 80)
    lossy = pair.converge()
    assert lossy.dropped > 0
    return {
        "comparison_bytes": repair.comparison_bytes,
        "messages": repair.messages,
        "sessions": len(repair.sessions),
        "entry_bytes": repair.entry_bytes,
        "equal_bytes": equal.bytes_sent / len(equal.sessions),
        "equal_messages": equal.messages / len(equal.sessions),
        "comparison_bytes_with_loss": lossy.comparison_bytes,
        "messages_with_loss": lossy.messages,
        "dropped": lossy.dropped,
        "bytes_with_loss_ratio": lossy.comparison_bytes / repair.comparison_bytes,
        "join_comparison_bytes": joined.comparison_bytes,
        "join_messages": joined.messages,
        "run_s": time.monotonic() - started_s,
    }


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench exchange")
    parser.add_argument("--entries", type=int, default=100_000)
    parser.add_argument("--differing", type=int, default=100)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args(arguments)
    runs = [
        measure(entries=options.entries, differing=options.differing, seed=seed)
        for seed in range(1, options.runs + 1)
    ]
    parameters: dict[str, object] = {
        "entries": options.entries,
        "differing": options.differing,
        "value_bytes": 100,
        "seeds": f"1 to {options.runs}",
    }
    write_result("exchange", parameters, runs)
