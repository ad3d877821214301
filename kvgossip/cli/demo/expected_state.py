"""The state that every node must converge to: the source files, overlaid with later writes.

Among the ``kv`` writes to one key, the highest HLC timestamp wins, and the replica ID breaks ties. Both are
in the responses to the writes, so the demo can compute the result without querying any node.
"""

from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from kvgossip.client.http.request import HttpResponse


@dataclass(frozen=True, slots=True)
class DemoWrite:
    """A write made during the partition. ``body`` is None for a delete.

    ``rank`` is its LWW order: the HLC's milliseconds and logical counter, then the writer ID.
    """

    rank: tuple[int, int, str]
    node: str
    body: bytes | None


@dataclass(frozen=True, slots=True)
class ExpectedValue:
    """The SHA-256 of a value, or None if deleted. ``source`` names its origin in error messages."""

    digest: str | None
    source: str


@dataclass(slots=True)
class ExpectedState:
    files: dict[str, Path]
    writes: dict[str, list[DemoWrite]] = field(default_factory=dict)

    def record(self, key: str, node: str, response: HttpResponse, body: bytes | None) -> None:
        milliseconds, logical = response.headers["Kv-Stamp"].split(".")
        rank = int(milliseconds), int(logical), response.headers["Kv-Dot"].partition("-")[0]
        self.writes.setdefault(key, []).append(DemoWrite(rank, node, body))

    def all_keys(self) -> list[str]:
        return sorted(self.files.keys() | self.writes.keys())

    def expected(self, key: str) -> ExpectedValue:
        """Return the expected value. For a key that was never overwritten, this rereads its file."""
        writes = self.writes.get(key)
        if not writes:
            path = self.files[key]
            return ExpectedValue(sha256(path.read_bytes()).hexdigest(), f"the file {path}")
        winner = max(writes, key=lambda write: write.rank)
        if winner.body is None:
            return ExpectedValue(None, f"the delete through {winner.node}")
        return ExpectedValue(sha256(winner.body).hexdigest(), f"the write through {winner.node}")
