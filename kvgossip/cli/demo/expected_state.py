"""What every node must answer in the end: files read again from the disk, and the writes that came after.

Of the ``kv`` writes to one key, the one with the greatest stamp wins; in a tie, the greatest replica id. Both
are in the answers to the writes, so the demo knows the result without asking any node.
"""

from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from kvgossip.client.http.request import HttpResponse


@dataclass(frozen=True, slots=True)
class DemoWrite:
    """A write during the cut; ``body`` is None if it deleted."""

    rank: tuple[int, int, str]
    node: str
    body: bytes | None


@dataclass(frozen=True, slots=True)
class ExpectedValue:
    """``digest`` is None if the key must be deleted. ``source`` says to people where the value is from."""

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
        """Reads the file again, if that is where the value must come from."""
        writes = self.writes.get(key)
        if not writes:
            path = self.files[key]
            return ExpectedValue(sha256(path.read_bytes()).hexdigest(), f"the file {path}")
        winner = max(writes, key=lambda write: write.rank)
        if winner.body is None:
            return ExpectedValue(None, f"the delete through {winner.node}")
        return ExpectedValue(sha256(winner.body).hexdigest(), f"the write through {winner.node}")
