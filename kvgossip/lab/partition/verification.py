"""Reads all keys back from the nodes after each heal.

With ``--conflicts``, it also checks the lost writes that the history reports against the writes that were
acknowledged. The history names the winner of each in ``lost_to``.
"""

from base64 import b64decode
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from kvgossip.client.http.urls import FLAG, query_of, target_of
from kvgossip.lab.partition.node_client import BATCH_LINES, MeasuredNode, NodeClient
from kvgossip.lab.partition.tasks import gather_all
from kvgossip.lab.partition.workload import Digests, LostWrite, TypedKey, Workload, digests_of
from kvgossip.model.ids import Kind

EXAMPLES_MAX = 5


@dataclass(slots=True)
class Verification:
    """The result of ``verify``. ``wrong_count`` counts a key once, even if it is wrong on several nodes."""

    key_count: int = 0
    wrong_count: int = 0
    examples: list[str] = field(default_factory=list)


async def verify(
    nodes: Sequence[MeasuredNode], workload: Workload, on_progress: Callable[[int], None]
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


def batches[Item](items: Iterable[Item]) -> Iterator[list[Item]]:
    remaining = iter(items)
    while batch := list(islice(remaining, BATCH_LINES)):
        yield batch


def _describe(name: TypedKey, node: MeasuredNode, found: Digests, expected: Digests) -> str:
    if not found:
        problem = "is missing"
    elif not expected:
        problem = "was deleted, but has a value"
    else:
        problem = "has the wrong siblings" if name.kind is Kind.MV else "has the wrong value"
    return f"{name.key} {problem} on {node.url}"


# -- lost writes

LOSS_EXAMPLES_MAX = 3
HISTORY_OVERHEAD_NOTE = "History was on, so the times and the bytes sent include its records."

Version = dict[str, Any]
"""One version in a response of ``/v1/history``."""


@dataclass(slots=True)
class Conflicts:
    """The LWW conflicts of one run.

    The counts and examples come from the first node. ``wrong_count`` counts each key with an incorrect
    history once, however many nodes are affected.
    """

    lost_count: int = 0
    lost_delete_count: int = 0
    examples: list[tuple[Version, Version | None]] = field(default_factory=list)
    """A few pairs of the version that lost and the one that won, if its record is still there."""
    wrong_count: int = 0
    problems: list[str] = field(default_factory=list)


async def read_conflicts(nodes: Sequence[NodeClient], prefix: str, workload: Workload) -> Conflicts:
    """Read the lost writes from every node. Keys with a failed write are counted, but not checked."""
    result, expected, wrong = Conflicts(), workload.losses(), set[str]()

    def record_problem(key: str, node: NodeClient, problem: str) -> None:
        if key not in wrong and len(result.problems) < EXAMPLES_MAX:
            result.problems.append(f"the history of {key} on {node.url} {problem}")
        wrong.add(key)

    async def check(node: NodeClient) -> None:
        unreported = set(expected)
        async for version in _lost_versions(node, prefix):
            if version["version"] in workload.earlier_versions:
                continue
            key = version["key"]
            if node is nodes[0]:
                await _record_loss(result, node, version)
            if TypedKey(Kind.KV, key) in workload.uncertain:
                continue
            if key not in unreported or expected[key].version != version["version"]:
                record_problem(key, node, f"says that {version['version']} lost, but it did not")
            elif expected[key] != _loss_of(version):
                record_problem(key, node, f"has the wrong value or winner for {version['version']}")
            unreported.discard(key)
        for key in sorted(unreported):
            record_problem(key, node, f"does not say that {expected[key].version} lost")

    await gather_all(map(check, nodes))
    result.wrong_count = len(wrong)
    return result


async def _lost_versions(node: NodeClient, prefix: str) -> AsyncIterator[Version]:
    query: dict[str, object] = {"prefix": prefix, "conflicts": FLAG, "limit": BATCH_LINES}
    while True:
        page = await node.json("GET", f"/v1/history/kv?{query_of(query)}")
        for version in page["versions"]:
            yield version
        if page["cursor"] is None:
            return
        query["cursor"] = page["cursor"]


async def _record_loss(result: Conflicts, node: NodeClient, lost: Version) -> None:
    result.lost_count += 1
    result.lost_delete_count += lost["deleted"]
    if len(result.examples) < LOSS_EXAMPLES_MAX:
        versions = (await node.json("GET", target_of("history/kv", lost["key"])))["versions"]
        winner = next((version for version in versions if version["version"] == lost["lost_to"]), None)
        result.examples.append((lost, winner))


def _loss_of(version: Mapping[str, Any]) -> LostWrite:
    body = version["value"].encode() if "value" in version else b64decode(version.get("value_base64", ""))
    return LostWrite(version["version"], version["lost_to"], digests_of([] if version["deleted"] else [body]))
