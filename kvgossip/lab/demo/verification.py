"""The demo's data set, the state that every node must converge to, and the comparison with it.

The expected state is the files of Python's standard library, overlaid with the writes during the partition.
Among the writes to one key, the highest timestamp wins, and the writer ID breaks ties. Both are in the
responses to the writes, so the demo can compute the result without querying any node.
"""

import os
import sysconfig
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from kvgossip.client.http.request import HttpResponse
from kvgossip.config import KEY_BYTES_MAX, VALUE_BYTES_MAX
from kvgossip.lab.demo.client import REQUESTS_IN_FLIGHT, DemoClient
from kvgossip.tools.remote.concurrency import for_all

_SKIPPED_DIRECTORIES = frozenset({"site-packages", "dist-packages", "test", "tests", "idlelib"})
"""Third-party packages, and the parts that only some builds of Python have."""


def find_corpus() -> tuple[dict[str, Path], list[Path]]:
    """Return the files keyed by relative path, and those that exceed the key or value limits."""
    root = Path(sysconfig.get_path("stdlib"))
    files: dict[str, Path] = {}
    skipped: list[Path] = []
    for path in sorted(filter(Path.is_file, _find_sources(root))):
        key = path.relative_to(root).as_posix()
        if _is_storable(key, path):
            files[key] = path
        else:
            skipped.append(path)
    return files, skipped


def _find_sources(root: Path) -> Iterator[Path]:
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = set(subdirectories) - _SKIPPED_DIRECTORIES
        yield from (Path(directory, name) for name in names if name.endswith(".py"))


def _is_storable(key: str, path: Path) -> bool:
    try:
        return len(key.encode()) <= KEY_BYTES_MAX and path.stat().st_size <= VALUE_BYTES_MAX
    except UnicodeEncodeError:
        return False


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


@dataclass(slots=True)
class VerificationResult:
    """Read totals, and the mismatches sorted by node and key."""

    read_count: int = 0
    read_bytes: int = 0
    deleted_count: int = 0
    differences: list[str] = field(default_factory=list)


async def compare_all(clients: Sequence[DemoClient], expected_state: ExpectedState) -> VerificationResult:
    result = VerificationResult()
    expected = {key: expected_state.expected(key) for key in expected_state.all_keys()}
    for client in clients:

        async def compare(key: str, client: DemoClient = client) -> None:
            await _compare(client, key, expected[key], result)

        await for_all(sorted(expected), compare, in_flight=REQUESTS_IN_FLIGHT)
    result.differences.sort()
    return result


async def _compare(client: DemoClient, key: str, expected: ExpectedValue, result: VerificationResult) -> None:
    response = await client.get(key)
    result.read_count += 1
    if response.status == 404 and expected.digest is None:
        result.deleted_count += 1
        return
    if response.status != 200:
        expected_status = "404" if expected.digest is None else "200"
        difference = f"status {response.status}, but expected {expected_status} from {expected.source}"
    elif expected.digest is None:
        difference = f"a value of {len(response.body)} bytes, but {expected.source} removed it"
    else:
        result.read_bytes += len(response.body)
        digest = sha256(response.body).hexdigest()
        if digest == expected.digest:
            return
        difference = f"SHA-256 {digest}, but expected {expected.digest} from {expected.source}"
    result.differences.append(f"{client.name}: {key}: {difference}")
