"""Enumerates the merge rule over both sides' ages, data, seeds and releases, with whole replicas.

The first node of cluster A is given a link to the first node of cluster B. Swapping the two sides covers the
other direction. The last release runs in this process too, from its own copy of the package.
"""

from dataclasses import dataclass
from itertools import product

import pytest

from tests.releases.in_process import Version
from tests.releases.release import CURRENT, LAST

WEEK_MS = 7 * 86_400_000
LINKS = ("seed", "shared seed", "join")
KINDS = {
    "empty": "one node without data",
    "alone": "one node with data",
    "no seed reached": "two nodes, and the only seed of the first has never responded",
    "dead seed": "two nodes that are each other's seeds, and a third seed that never existed",
    "dual stack": "two nodes whose names also resolve to IPv6 addresses that do not work",
    "settled": "two nodes that are each other's seeds",
    "restored": "one node that was restored from a backup",
}


@dataclass(frozen=True)
class Side:
    kind: str
    is_young: bool

    def is_looking(self) -> bool:
        return self.kind == "no seed reached" or (self.kind == "dead seed" and self.is_young)

    def is_settled(self) -> bool:
        return self.kind not in ("empty", "alone") and not self.is_looking()


SIDES = [Side(kind, is_young) for kind in KINDS for is_young in (True, False)]


def should_merge(a: Side, link: str, b: Side) -> bool:
    """The table in protocol.md."""
    if link == "join":
        return True
    if a.kind == "restored":
        return False
    if not a.is_settled() or b.kind == "empty":
        return True
    are_both_young = a.is_young and b.is_young and b.kind != "restored"
    return are_both_young and (link == "shared seed" or b.is_looking())


def build(version: Version, side: Side, prefix: str) -> list:
    """Start a cluster, write a key that is named after it, and then let it age."""
    harness = version.harness
    names = [f"{prefix}1"] if side.kind in ("empty", "alone", "restored") else [f"{prefix}1", f"{prefix}2"]
    created_ms = harness.WALL_MS - (0 if side.is_young else WEEK_MS)
    nodes = [version.node(name, start=1, wall_ms=created_ms + index) for index, name in enumerate(names)]
    seeds = {node.address: [node.address] for node in nodes}
    if side.kind == "dual stack":
        seeds = {
            node.address: [node.address, f"[fd00::{name}]:1"] for name, node in zip(names, nodes, strict=True)
        }
    if side.kind == "dead seed":
        seeds["dead:1"] = ["dead:1"]
    if side.kind != "empty":
        nodes[0].write(harness.kv(prefix), b"1")
    for node in nodes:
        is_waiting = side.kind == "no seed reached" and node is nodes[0]
        version.set_seeds(node, {"dead:1": ["dead:1"]} if is_waiting else seeds)
    harness.run(nodes, 1_200)
    assert len({node.replica.status().cluster_id for node in nodes}) == len(harness.roots(nodes)) == 1
    if side.is_young and side.kind != "restored":
        return nodes
    restarted = []
    for name, node in zip(names, nodes, strict=True):
        store = node.store.reopen()
        if side.kind == "restored":
            store._meta = {
                key: data for key, data in store._meta.items() if key not in ("replica", "generation")
            }
            store._meta["search"] = b"parted"
        restarted.append(version.node(name, store=store, start=2, wall_ms=harness.WALL_MS))
    for old, new in zip(nodes, restarted, strict=True):
        version.set_seeds(new, old.seeds)
    harness.run(restarted, 100)
    return restarted


def merges(version_a: Version, a: Side, link: str, version_b: Version, b: Side) -> bool:
    nodes_a, nodes_b = build(version_a, a, "a"), build(version_b, b, "b")
    first, target = nodes_a[0], nodes_b[0].address
    if link == "join":
        first.replica.join(target, first.now)
    else:
        if link == "shared seed":
            version_a.set_seeds(first, {**first.seeds, "all:1": [first.address]})
        version_a.set_seeds(first, {**first.seeds, "all:1": [target]})
    version_a.perform_effects(first)
    nodes = [*nodes_a, *nodes_b]
    version_a.harness.run(nodes, 200)
    identities = {node.replica.status().cluster_id for node in nodes}
    if len(identities) == 1:
        return True
    version_a.harness.run(nodes, 5_000)
    for own, other, prefix in ((nodes_a, nodes_b, "b"), (nodes_b, nodes_a, "a")):
        assert len({node.replica.status().cluster_id for node in own}) == 1, "a cluster has split"
        if own[0].replica.status().cluster_id == other[0].replica.status().cluster_id:
            return True
        assert not any(node.bodies(version_a.harness.kv(prefix)) for node in own)
        advice = [event.fields["reason"] for event in own[0].events if event.name == "cluster-differs"]
        assert f"kvgossip join {other[0].address}" in advice[0]
    return False


def describe(cases: list[tuple[Side, Side]]) -> str:
    return f"{len(cases)} cases:\n" + "\n".join(f"{a} -> {b}" for a, b in cases)


@pytest.fixture(scope="module")
def current() -> Version:
    return Version(CURRENT, "tests.replica.manual_replica", CURRENT.directory, drain="perform_effects")


@pytest.fixture(scope="module")
def last(shared, tmp_path_factory) -> Version:
    code = LAST.build(shared)
    paths = ("tests/__init__.py", "tests/convergence.py", "tests/node")
    return Version(
        code, "tests.node.manual_replica", LAST.export(tmp_path_factory.mktemp("last"), *paths), drain="pump"
    )


@pytest.mark.slow
@pytest.mark.parametrize("link", LINKS)
@pytest.mark.parametrize(
    ("name_a", "name_b"),
    [
        ("current", "current"),
        ("current", "last"),
        pytest.param("last", "current", marks=pytest.mark.nightly),
    ],
)
def test_clusters_merge_exactly_as_the_table_says(request, link, name_a, name_b) -> None:
    version_a, version_b = map(request.getfixturevalue, (name_a, name_b))
    wrong = [
        (a, b)
        for a, b in product(SIDES, SIDES)
        if merges(version_a, a, link, version_b, b) != should_merge(a, link, b)
    ]
    assert not wrong, describe(wrong)
