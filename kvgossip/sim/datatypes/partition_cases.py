"""Concurrent operations on both sides of a partition, and their expected result after the heal.

The cases follow the table in docs/TYPES.md.

A *touch* changes a TTL without rewriting the value, and a *drop* deletes a whole map. ``add`` increments a
counter, and ``wait`` lets ``ttl_ms`` pass. ``SESSION`` and ``LOGOUT`` model a web session that is stored in a
map with a TTL.
"""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key, make_key
from kvgossip.node.write_path.operations import Change, DropCollection, Increment, Touch, Write
from kvgossip.sim.datatypes.cluster import ThreeNodeCluster
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.instant_cluster import InstantNode

KEY = make_key(Kind.KV, b"a")
MAP = make_collection_key(Kind.MAP, b"m")
X, Y = make_element_key(MAP, b"x"), make_element_key(MAP, b"y")
STEP_MS = 10


class Do(NamedTuple):
    """One step. ``op`` is put, add, delete, touch, drop or wait. A ``ttl_ms`` of 0 means no expiry."""

    key: Key
    op: str
    value: str = ""
    ttl_ms: int = 0


class Case(NamedTuple):
    """``expected`` is the value of ``key`` on all nodes, ``later_ms`` after the partition heals.

    ``setup`` reaches all nodes before the partition. ``side_a`` runs before ``side_b``, so the steps of
    ``side_b`` have later timestamps. An ``expected`` of None means that the key is absent.
    """

    name: str
    key: Key
    setup: Sequence[Do]
    side_a: Sequence[Do]
    side_b: Sequence[Do]
    later_ms: int
    expected: str | None


TEXT = [Do(KEY, "put", "old", 10_000)]
FIVE = [Do(KEY, "put", "5", 10_000)]
RENEW, EXTEND = Do(KEY, "touch", "", 10_000), Do(KEY, "touch", "", 60_000)
SESSION = [Do(X, "put", "ada"), Do(MAP, "touch", "", 10_000)]
LOGOUT = [Do(X, "delete"), Do(MAP, "drop")]
TOUCH, PERSIST = Do(MAP, "touch", "", 60_000), Do(KEY, "touch")
# Columns: name, key to read, setup, side A, side B, milliseconds after the heal, expected value. In the
# "renewed" cases, the old TTL passes on side A during the partition, and side B's touch revives the data.
CASES = (
    Case("both increments count", KEY, [], [Do(KEY, "add", "1")], [Do(KEY, "add", "1")], 0, "2"),
    Case("both increments count", X, [], [Do(X, "add", "7")], [Do(X, "add", "3")], 0, "10"),
    Case("a DELETE removes what it observed", KEY, [Do(KEY, "add", "7")],
         [Do(KEY, "delete")], [Do(KEY, "add", "2")], 0, "2"),
    Case("a DELETE removes what it observed", X, [Do(X, "add", "7")],
         [Do(X, "delete")], [Do(X, "add", "2")], 0, "2"),
    Case("a PUT plus an increment", KEY, [], [Do(KEY, "put", "5")], [Do(KEY, "add", "1")], 0, "6"),
    Case("text hides increments", KEY, [], [Do(KEY, "put", "text")], [Do(KEY, "add", "1")], 0, "text"),
    Case("add wins over remove", X, [Do(X, "put", "1")], [Do(X, "delete")], [Do(X, "put", "1")], 0, "1"),
    Case("the later value of a field", X, [], [Do(X, "put", "1")], [Do(X, "put", "2")], 0, "2"),
    Case("a PUT wins over a touch", KEY, TEXT, [Do(KEY, "put", "new", 5_000)], [EXTEND], 0, "new"),
    Case("a PUT has its own TTL", KEY, TEXT, [Do(KEY, "put", "new", 5_000)], [EXTEND], 9_000, None),
    Case("a DELETE wins over a touch", KEY, TEXT, [Do(KEY, "delete")], [RENEW], 0, None),
    Case("a touch spares unseen PUTs", KEY, TEXT, [Do(KEY, "put", "new")], [RENEW], 30_000, "new"),
    Case("one TTL per counter", KEY, [], [Do(KEY, "add", "1"), RENEW], [Do(KEY, "add", "1")], 30_000, None),
    Case("a recreated counter has no old TTL", KEY, [Do(KEY, "add", "1", 10_000)],
         [Do(KEY, "delete"), Do(KEY, "add", "5")], [], 30_000, "5"),
    Case("a touch extends a counter", KEY, FIVE, [], [EXTEND], 30_000, "5"),
    Case("it extends concurrent increments", KEY, FIVE, [Do(KEY, "add", "2")], [EXTEND], 30_000, "7"),
    Case("it extends later increments", KEY, FIVE, [], [EXTEND, Do(KEY, "add", "2")], 30_000, "7"),
    Case("a touch extends a map", Y, SESSION, [Do(Y, "put", "cart")], [TOUCH], 30_000, "cart"),
    Case("a field expires with its map", Y, SESSION, [Do(Y, "put", "cart")], [], 30_000, None),
    Case("a touch undoes no logout", X, SESSION, LOGOUT, [TOUCH], 0, None),
    Case("a drop removes unseen fields", Y, SESSION,
         [Do(Y, "put", "cart"), TOUCH], [Do(MAP, "drop")], 0, None),
    Case("a touch undoes no drop", X, SESSION, [Do(MAP, "drop")], [Do(MAP, "wait", "", 20), TOUCH], 0, None),
    Case("an increment after a touch", KEY, FIVE, [EXTEND], [Do(KEY, "add", "2")], 30_000, "7"),
    Case("a renewed counter returns", KEY, [*FIVE, Do(KEY, "add", "2")],
         [], [EXTEND, Do(KEY, "wait", "", 40_000)], 0, "7"),
    Case("a write after a drop survives", Y, SESSION, [Do(MAP, "drop")],
         [Do(Y, "put", "late"), TOUCH], 0, "late"),
    Case("a renewed value comes back", KEY, TEXT, [], [EXTEND, Do(KEY, "wait", "", 40_000)], 0, "old"),
    Case("a renewed map returns", X, SESSION, [], [TOUCH, Do(MAP, "wait", "", 40_000)], 0, "ada"),
)  # fmt: skip


def run_case(case: Case, seed: int) -> None:
    """Run a case. Raises ``Violation`` if a node returns an unexpected value."""
    cluster = ThreeNodeCluster(seed)
    node_a, node_b, _ = cluster.nodes
    _execute(cluster, node_a, case.setup)
    cluster.heal()
    cluster.isolated = frozenset((node_b,))
    _execute(cluster, node_a, case.side_a)
    _execute(cluster, node_b, case.side_b)
    cluster.heal()
    cluster.advance(case.later_ms)
    cluster.heal()
    for node in cluster.nodes:
        actual = cluster.read_text(node, case.key)
        if actual != case.expected:
            raise Violation("TwoSides", f"{case.name}: {node.address} shows {actual}, not {case.expected}")


def run(seed: int) -> None:
    """Run the case that ``seed`` selects. Raises ``Violation``."""
    run_case(CASES[seed % len(CASES)], seed)


def _execute(cluster: ThreeNodeCluster, node: InstantNode, commands: Sequence[Do]) -> None:
    for command in commands:
        cluster.advance(command.ttl_ms if command.op == "wait" else STEP_MS)
        if command.op != "wait":
            cluster.change(node, _to_change(command, cluster.wall_ms(node)))


def _to_change(command: Do, wall_ms: int) -> Change:
    key, op, value, ttl_ms = command
    expires_ms = wall_ms + ttl_ms if ttl_ms else 0
    match op:
        case "put":
            return Write(key, Value(value.encode(), "", expires_ms))
        case "delete":
            return Write(key, None)
        case "add":
            return Increment(key, int(value), expires_ms)
        case "drop":
            return DropCollection(key)
        case _:
            return Touch(key, expires_ms)
