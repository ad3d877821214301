"""Connects manual replicas by links with limited bandwidth, latency and the real send queues."""

from collections import Counter, deque
from collections.abc import Callable

from kvgossip.model.ids import Address
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue
from kvgossip.wire import codec, messages
from tests.replica.manual_replica import ManualReplica


class _Direction:
    def __init__(self) -> None:
        self.queue = SendQueue(ByteBudget())
        self.free_ms = 0.0
        self.drained_ms = 0.0
        self.in_flight: deque[tuple[float, bytes]] = deque()


class SlowLinks:
    """A full mesh of links between ``nodes``. Entries and bytes are counted per receiver."""

    def __init__(
        self, nodes: list[ManualReplica], *, mbit: float, round_trip_ms: int = 150, step_ms: int = 10
    ) -> None:
        """A round trip takes up to four times ``step_ms`` longer than ``round_trip_ms``."""
        self._step_ms = step_ms
        self._nodes = {node.address: node for node in nodes}
        self._bytes_per_ms = mbit * 125
        self._delay_ms = round_trip_ms / 2
        self._directions = {
            (sender, other.address): _Direction()
            for sender in nodes
            for other in nodes
            if sender is not other
        }
        self.fast_nodes: set[Address] = set()
        """The links among these are a hundred times as fast."""
        self.entries: Counter[Address] = Counter()
        self.chunk_bytes: Counter[Address] = Counter()
        self.frame_bytes: Counter[Address] = Counter()
        self.queued_ms_max = 0.0
        """The longest queueing delay so far, in any direction."""

    def set_rate(self, mbit: float) -> None:
        self._bytes_per_ms = mbit * 125

    def run_until(self, condition: Callable[[], bool], ms_max: int) -> int:
        """Run until ``condition`` holds, and return the elapsed milliseconds."""
        for ms in range(0, ms_max, self._step_ms):
            if condition():
                return ms
            self._step()
        raise AssertionError(f"not within {ms_max} ms")

    def run(self, ms: int) -> None:
        for _ in range(ms // self._step_ms):
            self._step()

    def _rate(self, sender: ManualReplica, to: Address) -> float:
        return self._bytes_per_ms * (100 if {sender.address, to} <= self.fast_nodes else 1)

    def _step(self) -> None:
        for node in self._nodes.values():
            node.advance(self._step_ms)
            node.commit()
            sends, node.sends = node.sends, []
            for send in sends:
                direction = self._directions[node, send.to]
                assert direction.queue.push(send.data, send.lane)
                direction.drained_ms = max(direction.drained_ms, node.ms) + len(send.data) / self._rate(
                    node, send.to
                )
                self.queued_ms_max = max(self.queued_ms_max, direction.drained_ms - node.ms)
                self.frame_bytes[send.to] += len(send.data)
        for (sender, to), direction in self._directions.items():
            while (
                direction.free_ms < sender.ms + self._step_ms and (frame := direction.queue.pop()) is not None
            ):
                direction.free_ms = max(direction.free_ms, sender.ms) + len(frame) / self._rate(sender, to)
                direction.in_flight.append((direction.free_ms + self._delay_ms, frame))
                message = codec.decode(frame)
                self.entries[to] += len(getattr(message, "entries", ()))
                self.chunk_bytes[to] += len(message.data) if isinstance(message, messages.Chunk) else 0
            while direction.in_flight and direction.in_flight[0][0] <= sender.ms:
                self._nodes[to].receive_bytes(sender, direction.in_flight.popleft()[1])
