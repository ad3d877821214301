"""Two manual replicas that measure their replication lag."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.replica.health.lag.meter import SAMPLE_INTERVAL_MS
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import Send
from kvgossip.replica.interface.status import Lag
from kvgossip.replica.writes.operations import Write
from tests.replica.manual_replica import ManualReplica, kv, roots

STEP_MS = 20


@dataclass(frozen=True)
class Reading:
    at_ms: int
    true_count: int
    lag: Lag | None


class SampledPair:
    """Two nodes that are sampled like real ones, on a link where small frames overtake bulk data."""

    def __init__(
        self, n1: ManualReplica, n2: ManualReplica, *, samples: bool = True, step_ms: int = STEP_MS
    ) -> None:
        self.nodes = [n1, n2]
        self.step_ms = step_ms
        self.bytes_per_ms = 1_000_000
        self.is_partitioned = False
        self.drops: Callable[[Send], bool] = lambda send: False
        self.frames: list[bytes] = []
        self._samples = samples
        self._queues: list[deque[Send]] = [deque(), deque()]
        self._credits = [0, 0]

    def step(self) -> None:
        for node in self.nodes:
            if node.ms % Tuning().vitals_interval_ms == 0:
                node.replica.handle_vitals(Vitals(0, 0, 0), node.now)
                node.perform_effects()
            if self._samples and node.ms % SAMPLE_INTERVAL_MS == 0:
                node.replica.lag.sample(node.now)
            node.advance(self.step_ms)
            node.commit()
        for index, sender in enumerate(self.nodes):
            queue, sends, sender.sends = self._queues[index], sender.sends, []
            self.frames += [send.data for send in sends]
            if self.is_partitioned:
                queue.clear()
                continue
            queue.extend(send for send in sends if send.is_bulk and not self.drops(send))
            arrived = [send for send in sends if not send.is_bulk]
            self._credits[index] = self._credits[index] + self.bytes_per_ms * self.step_ms if queue else 0
            while queue and len(queue[0].data) <= self._credits[index]:
                self._credits[index] -= len(queue[0].data)
                arrived.append(queue.popleft())
            for send in arrived:
                self.nodes[1 - index].receive_bytes(sender, send.data)
                self.nodes[1 - index].commit()

    def run(self, ms: int) -> None:
        for _ in range(ms // self.step_ms):
            self.step()

    def heal(self, *, bytes_per_ms: int) -> None:
        self.is_partitioned, self.bytes_per_ms = False, bytes_per_ms
        for node, other in (self.nodes, self.nodes[::-1]):
            node.replica.handle_connected(other.address, node.now)
            node.perform_effects()

    def record_catch_up(self, behind: ManualReplica, keys: Iterable[Key]) -> list[Reading]:
        """Read the lag once a second until the nodes converge, and check that it is gone soon after."""
        [ahead] = [node for node in self.nodes if node is not behind]
        missing, readings = set(keys), []
        while len(roots(self.nodes)) > 1:
            assert len(readings) < 200, "the nodes do not converge"
            missing = {key for key in missing if behind.store.get(key) != ahead.store.get(key)}
            readings.append(Reading(behind.ms, len(missing), lag_of(behind)))
            self.run(1_000)
        self.run(3_000)
        assert [lag_of(node) for node in self.nodes] == [None, None]
        return readings


def lag_of(node: ManualReplica) -> Lag | None:
    return node.replica.lag.read(node.now.monotonic_ms)


def write(node: ManualReplica, numbers: Iterable[int], body: bytes = b"x" * 100) -> list[Key]:
    keys = [kv(f"{number:06}") for number in numbers]
    for at in range(0, len(keys), 10):
        node.apply_all([Write(key, Value(body)) for key in keys[at : at + 10]])
    return keys
