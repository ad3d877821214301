"""Concurrent operations on both sides of a partition, and their expected result after the heal.

The cases follow the table in docs/TYPES.md.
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


class Command(NamedTuple):
    """``op`` is put, add, delete, touch, drop or wait. A ``ttl_ms`` of 0 means no expiry."""

    key: Key
    op: str
    value: str = ""
    ttl_ms: int = 0


class PartitionCase(NamedTuple):
    """``expected`` is the value of ``key`` on all nodes, ``later_ms`` after the partition heals."""

    name: str
    key: Key
    setup: Sequence[Command]
    side_a: Sequence[Command]
    side_b: Sequence[Command]
    later_ms: int
    expected: str | None


TEXT = [Command(KEY, "put", "old", 10_000)]
FIVE = [Command(KEY, "put", "5", 10_000)]
RENEW, EXTEND = Command(KEY, "touch", "", 10_000), Command(KEY, "touch", "", 60_000)
SESSION = [Command(X, "put", "ada"), Command(MAP, "touch", "", 10_000)]
LOGOUT = [Command(X, "delete"), Command(MAP, "drop")]
TOUCH, PERSIST = Command(MAP, "touch", "", 60_000), Command(KEY, "touch")
CASES = (
    PartitionCase("both adds count", KEY, [], [Command(KEY, "add", "1")], [Command(KEY, "add", "1")], 0, "2"),
    PartitionCase("both adds count", X, [], [Command(X, "add", "7")], [Command(X, "add", "3")], 0, "10"),
    PartitionCase("a DELETE takes what it saw", KEY, [Command(KEY, "add", "7")],
         [Command(KEY, "delete")], [Command(KEY, "add", "2")], 0, "2"),
    PartitionCase("a DELETE takes what it saw", X, [Command(X, "add", "7")],
         [Command(X, "delete")], [Command(X, "add", "2")], 0, "2"),
    PartitionCase("an add counts on a PUT", KEY, [], [Command(KEY, "put", "5")], [Command(KEY, "add", "1")], 0, "6"),
    PartitionCase("a text hides adds", KEY, [], [Command(KEY, "put", "text")], [Command(KEY, "add", "1")], 0, "text"),
    PartitionCase("add wins over remove", X, [Command(X, "put", "1")], [Command(X, "delete")], [Command(X, "put", "1")], 0, "1"),
    PartitionCase("the later value of a field", X, [], [Command(X, "put", "1")], [Command(X, "put", "2")], 0, "2"),
    PartitionCase("a PUT wins over a touch", KEY, TEXT, [Command(KEY, "put", "new", 5_000)], [EXTEND], 0, "new"),
    PartitionCase("a PUT has its own end", KEY, TEXT, [Command(KEY, "put", "new", 5_000)], [EXTEND], 9_000, None),
    PartitionCase("a DELETE wins over a touch", KEY, TEXT, [Command(KEY, "delete")], [RENEW], 0, None),
    PartitionCase("a touch ends nothing unseen", KEY, TEXT, [Command(KEY, "put", "new")], [RENEW], 30_000, "new"),
    PartitionCase("one end for all adds", KEY, [], [Command(KEY, "add", "1"), RENEW], [Command(KEY, "add", "1")], 30_000, None),
    PartitionCase("what begins anew has no old end", KEY, [Command(KEY, "add", "1", 10_000)],
         [Command(KEY, "delete"), Command(KEY, "add", "5")], [], 30_000, "5"),
    PartitionCase("a touch moves the end of a number", KEY, FIVE, [], [EXTEND], 30_000, "5"),
    PartitionCase("with what others add", KEY, FIVE, [Command(KEY, "add", "2")], [EXTEND], 30_000, "7"),
    PartitionCase("with what is added later", KEY, FIVE, [], [EXTEND, Command(KEY, "add", "2")], 30_000, "7"),
    PartitionCase("a touch moves the end of a map", Y, SESSION, [Command(Y, "put", "cart")], [TOUCH], 30_000, "cart"),
    PartitionCase("a field ends with its map", Y, SESSION, [Command(Y, "put", "cart")], [], 30_000, None),
    PartitionCase("a touch undoes no logout", X, SESSION, LOGOUT, [TOUCH], 0, None),
    PartitionCase("a logout takes what it has not seen", Y, SESSION,
         [Command(Y, "put", "cart"), TOUCH], [Command(MAP, "drop")], 0, None),
    PartitionCase("nor a delete of all", X, SESSION, [Command(MAP, "drop")], [Command(MAP, "wait", "", 20), TOUCH], 0, None),
    PartitionCase("an add behind a touch", KEY, FIVE, [EXTEND], [Command(KEY, "add", "2")], 30_000, "7"),
    PartitionCase("so does a renewed number", KEY, [*FIVE, Command(KEY, "add", "2")],
         [], [EXTEND, Command(KEY, "wait", "", 40_000)], 0, "7"),
    PartitionCase("what is added later is there", Y, SESSION, [Command(MAP, "drop")],
         [Command(Y, "put", "late"), TOUCH], 0, "late"),
    PartitionCase("a renewed value comes back", KEY, TEXT, [], [EXTEND, Command(KEY, "wait", "", 40_000)], 0, "old"),
    PartitionCase("so does a renewed map", X, SESSION, [], [TOUCH, Command(MAP, "wait", "", 40_000)], 0, "ada"),
)  # fmt: skip


def run_case(case: PartitionCase, seed: int) -> None:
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


def run(seed: int) -> int:
    """Run the case that ``seed`` selects. Raises ``Violation``."""
    run_case(CASES[seed % len(CASES)], seed)
    return 1


def _execute(cluster: ThreeNodeCluster, node: InstantNode, commands: Sequence[Command]) -> None:
    for command in commands:
        cluster.advance(command.ttl_ms if command.op == "wait" else STEP_MS)
        if command.op != "wait":
            cluster.change(node, _to_change(command, cluster.wall_ms(node)))


def _to_change(command: Command, wall_ms: int) -> Change:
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
