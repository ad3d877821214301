"""Tracks the initial, peak and final memory use of a node during fuzzing."""

import time

from kvgossip.lab.local_cluster import NodeProcess

PRINTED_EVERY_S = 60.0
_MB = 1 << 20


class MemoryWatch:
    """The resident memory of a node. Call ``sample`` often; it prints one line per minute."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self._started_s = self._printed_s = time.monotonic()
        self.start_bytes = node.resident_bytes

    def sample(self, progress: str) -> None:
        now_s = time.monotonic()
        if now_s - self._printed_s >= PRINTED_EVERY_S:
            self._printed_s = now_s
            print(
                f"{now_s - self._started_s:5.0f} s  {progress}  {self._node.resident_bytes / _MB:.0f} MB",
                flush=True,
            )

    @property
    def grown_bytes(self) -> int:
        return self._node.resident_bytes - self.start_bytes

    def __str__(self) -> str:
        """A summary for the end. The node must still be running."""
        node = self._node
        return (
            f"memory of the node: {self.start_bytes / _MB:.0f} MB at the start, "
            f"{node.resident_bytes_peak / _MB:.0f} MB at most, {node.resident_bytes / _MB:.0f} MB at the end"
        )
