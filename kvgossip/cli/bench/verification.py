"""Reads keys back from the nodes: all of them at the end of a run, and a sample while the partition heals."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from math import ceil
from random import Random
from typing import TypeVar

from kvgossip.cli.bench.node_client import BATCH_LINES, NodeClient
from kvgossip.cli.bench.tasks import gather_all
from kvgossip.cli.bench.workload import Digests, TypedKey, Workload
from kvgossip.model.ids import Kind

EXAMPLES_MAX = 5
SAMPLE_KEYS = 200
"""The total sample size, across all nodes."""

Item = TypeVar("Item")


@dataclass(slots=True)
class Verification:
    """The result of ``verify``. ``wrong_count`` counts a key once, even if it is wrong on several nodes."""

    key_count: int = 0
    wrong_count: int = 0
    examples: list[str] = field(default_factory=list)


async def verify(
    nodes: Sequence[NodeClient], workload: Workload, on_progress: Callable[[int], None]
) -> Verification:
    """Compare every key on every node with its expected value.

    If a failed write makes that value uncertain, the nodes must at least agree with each other.
    """
    result = Verification()
    for names in batches(workload.all_names()):
        by_node = await gather_all(node.read_all(names) for node in nodes)
        for name, found in zip(names, zip(*by_node, strict=True), strict=True):
            expected = workload.expected(name)
            expected = found[0] if expected is None else expected
            wrong = [index for index, digests in enumerate(found) if digests != expected]
            result.wrong_count += bool(wrong)
            if wrong and len(result.examples) < EXAMPLES_MAX:
                result.examples.append(_describe(name, nodes[wrong[0]], found[wrong[0]], expected))
        result.key_count += len(names)
        on_progress(result.key_count)
    return result


class MissingSample:
    """Estimates the share of differences not yet replicated, by sampling to keep the load low.

    Each node gets a random sample of the keys that it must receive from the other side of the partition. Keys
    whose write failed (``Workload.uncertain``) are left out, because their final value is unknown.
    """

    def __init__(self, sides: Sequence[Sequence[NodeClient]], workload: Workload, rng: Random) -> None:
        self._workload = workload
        self._missing: dict[NodeClient, list[TypedKey]] = {}
        per_node = ceil(SAMPLE_KEYS / sum(map(len, sides)))
        for side, nodes in enumerate(sides):
            names = sorted(workload.missing_on(side).keys() - workload.uncertain)
            for node in nodes:
                self._missing[node] = rng.sample(names, min(per_node, len(names)))
        self._size = sum(map(len, self._missing.values()))

    async def read_share(self) -> float:
        """Read the sampled keys that had not arrived yet, and return the share that is still missing."""
        return sum(await gather_all(map(self._count_missing, self._missing))) / max(self._size, 1)

    async def _count_missing(self, node: NodeClient) -> int:
        names = self._missing[node]
        found = zip(names, await node.read_all(names), strict=True)
        self._missing[node] = [name for name, digests in found if digests != self._workload.expected(name)]
        return len(self._missing[node])


def batches(items: Iterable[Item]) -> Iterator[list[Item]]:
    remaining = iter(items)
    while batch := list(islice(remaining, BATCH_LINES)):
        yield batch


def _describe(name: TypedKey, node: NodeClient, found: Digests, expected: Digests) -> str:
    if not found:
        problem = "is missing"
    elif not expected:
        problem = "was deleted, but has a value"
    else:
        problem = "has the wrong siblings" if name.kind is Kind.MV else "has the wrong value"
    return f"{name.key} {problem} on {node.url}"
