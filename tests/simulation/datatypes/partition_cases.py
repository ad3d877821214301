"""Concurrent operations on both sides of a partition, and their expected result after the heal.

The cases follow the table in docs/reference/data-types.md. ``SESSION`` and ``LOGOUT`` model a web session
that is stored in a map with a TTL.
"""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.lab.sim.instant_cluster import InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element_key, make_key
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from tests.simulation.datatypes.cluster import ThreeNodeCluster
from tests.simulation.world.checker import Violation

KEY = make_key(Kind.KV, b"a")
MAP = make_collection_key(Kind.MAP, b"m")
X, Y = make_element_key(MAP, b"x"), make_element_key(MAP, b"y")
STEP_MS = 10


class Step(NamedTuple):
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
    expected: str | None
    setup: Sequence[Step] = ()
    side_a: Sequence[Step] = ()
    side_b: Sequence[Step] = ()
    later_ms: int = 0


EXPIRING_TEXT = [Step(KEY, "put", "old", ttl_ms=10_000)]
EXPIRING_FIVE = [Step(KEY, "put", "5", ttl_ms=10_000)]
RENEW, EXTEND = Step(KEY, "touch", ttl_ms=10_000), Step(KEY, "touch", ttl_ms=60_000)
SESSION = [Step(X, "put", "ada"), Step(MAP, "touch", ttl_ms=10_000)]
LOGOUT = [Step(X, "delete"), Step(MAP, "drop")]
EXTEND_MAP = Step(MAP, "touch", ttl_ms=60_000)
# In the "renewed" cases, the old TTL passes on side A during the partition, and side B's touch revives the
# data.
CASES = (
    Case(
        "both increments count",
        key=KEY,
        side_a=[Step(KEY, "add", "1")],
        side_b=[Step(KEY, "add", "1")],
        expected="2",
    ),
    Case(
        "both increments count",
        key=X,
        side_a=[Step(X, "add", "7")],
        side_b=[Step(X, "add", "3")],
        expected="10",
    ),
    Case(
        "a DELETE removes what it observed",
        key=KEY,
        setup=[Step(KEY, "add", "7")],
        side_a=[Step(KEY, "delete")],
        side_b=[Step(KEY, "add", "2")],
        expected="2",
    ),
    Case(
        "a DELETE removes what it observed",
        key=X,
        setup=[Step(X, "add", "7")],
        side_a=[Step(X, "delete")],
        side_b=[Step(X, "add", "2")],
        expected="2",
    ),
    Case(
        "a PUT plus an increment",
        key=KEY,
        side_a=[Step(KEY, "put", "5")],
        side_b=[Step(KEY, "add", "1")],
        expected="6",
    ),
    Case(
        "text hides increments",
        key=KEY,
        side_a=[Step(KEY, "put", "text")],
        side_b=[Step(KEY, "add", "1")],
        expected="text",
    ),
    Case(
        "add wins over remove",
        key=X,
        setup=[Step(X, "put", "1")],
        side_a=[Step(X, "delete")],
        side_b=[Step(X, "put", "1")],
        expected="1",
    ),
    Case(
        "the later value of a field",
        key=X,
        side_a=[Step(X, "put", "1")],
        side_b=[Step(X, "put", "2")],
        expected="2",
    ),
    Case(
        "a PUT wins over a touch",
        key=KEY,
        setup=EXPIRING_TEXT,
        side_a=[Step(KEY, "put", "new", ttl_ms=5_000)],
        side_b=[EXTEND],
        expected="new",
    ),
    Case(
        "a PUT has its own TTL",
        key=KEY,
        setup=EXPIRING_TEXT,
        side_a=[Step(KEY, "put", "new", ttl_ms=5_000)],
        side_b=[EXTEND],
        later_ms=9_000,
        expected=None,
    ),
    Case(
        "a DELETE wins over a touch",
        key=KEY,
        setup=EXPIRING_TEXT,
        side_a=[Step(KEY, "delete")],
        side_b=[RENEW],
        expected=None,
    ),
    Case(
        "a touch spares unseen PUTs",
        key=KEY,
        setup=EXPIRING_TEXT,
        side_a=[Step(KEY, "put", "new")],
        side_b=[RENEW],
        later_ms=30_000,
        expected="new",
    ),
    Case(
        "one TTL per counter",
        key=KEY,
        side_a=[Step(KEY, "add", "1"), RENEW],
        side_b=[Step(KEY, "add", "1")],
        later_ms=30_000,
        expected=None,
    ),
    Case(
        "a recreated counter has no old TTL",
        key=KEY,
        setup=[Step(KEY, "add", "1", ttl_ms=10_000)],
        side_a=[Step(KEY, "delete"), Step(KEY, "add", "5")],
        later_ms=30_000,
        expected="5",
    ),
    Case(
        "a touch extends a counter",
        key=KEY,
        setup=EXPIRING_FIVE,
        side_b=[EXTEND],
        later_ms=30_000,
        expected="5",
    ),
    Case(
        "it extends concurrent increments",
        key=KEY,
        setup=EXPIRING_FIVE,
        side_a=[Step(KEY, "add", "2")],
        side_b=[EXTEND],
        later_ms=30_000,
        expected="7",
    ),
    Case(
        "it extends later increments",
        key=KEY,
        setup=EXPIRING_FIVE,
        side_b=[EXTEND, Step(KEY, "add", "2")],
        later_ms=30_000,
        expected="7",
    ),
    Case(
        "a touch extends a map",
        key=Y,
        setup=SESSION,
        side_a=[Step(Y, "put", "cart")],
        side_b=[EXTEND_MAP],
        later_ms=30_000,
        expected="cart",
    ),
    Case(
        "a field expires with its map",
        key=Y,
        setup=SESSION,
        side_a=[Step(Y, "put", "cart")],
        later_ms=30_000,
        expected=None,
    ),
    Case("a touch undoes no logout", key=X, setup=SESSION, side_a=LOGOUT, side_b=[EXTEND_MAP], expected=None),
    Case(
        "a drop removes unseen fields",
        key=Y,
        setup=SESSION,
        side_a=[Step(Y, "put", "cart"), EXTEND_MAP],
        side_b=[Step(MAP, "drop")],
        expected=None,
    ),
    Case(
        "a touch undoes no drop",
        key=X,
        setup=SESSION,
        side_a=[Step(MAP, "drop")],
        side_b=[Step(MAP, "wait", ttl_ms=20), EXTEND_MAP],
        expected=None,
    ),
    Case(
        "an increment after a touch",
        key=KEY,
        setup=EXPIRING_FIVE,
        side_a=[EXTEND],
        side_b=[Step(KEY, "add", "2")],
        later_ms=30_000,
        expected="7",
    ),
    Case(
        "a renewed counter returns",
        key=KEY,
        setup=[*EXPIRING_FIVE, Step(KEY, "add", "2")],
        side_b=[EXTEND, Step(KEY, "wait", ttl_ms=40_000)],
        expected="7",
    ),
    Case(
        "a write after a drop survives",
        key=Y,
        setup=SESSION,
        side_a=[Step(MAP, "drop")],
        side_b=[Step(Y, "put", "late"), EXTEND_MAP],
        expected="late",
    ),
    Case(
        "a renewed value comes back",
        key=KEY,
        setup=EXPIRING_TEXT,
        side_b=[EXTEND, Step(KEY, "wait", ttl_ms=40_000)],
        expected="old",
    ),
    Case(
        "a renewed map returns",
        key=X,
        setup=SESSION,
        side_b=[EXTEND_MAP, Step(MAP, "wait", ttl_ms=40_000)],
        expected="ada",
    ),
    Case(
        "a touch ends unseen increments, even after its value is swept",
        key=KEY,
        setup=[Step(KEY, "put", "5")],
        side_a=[Step(KEY, "add", "2")],
        side_b=[RENEW, Step(KEY, "wait", ttl_ms=45_000)],
        expected=None,
    ),
    Case(
        "a later touch applies to a PUT that was incremented",
        key=KEY,
        setup=[Step(KEY, "put", "5")],
        side_a=[Step(KEY, "put", "1"), Step(KEY, "add", "2")],
        side_b=[RENEW],
        later_ms=30_000,
        expected=None,
    ),
)


def run_case(case: Case, seed: int) -> None:
    """Run a case, with the third node on side A. Raises ``Violation`` on an unexpected value."""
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


def _execute(cluster: ThreeNodeCluster, node: InstantNode, commands: Sequence[Step]) -> None:
    for command in commands:
        cluster.advance(command.ttl_ms if command.op == "wait" else STEP_MS)
        if command.op != "wait":
            cluster.change(node, _to_change(command, cluster.wall_ms(node)))


def _to_change(command: Step, wall_ms: int) -> Change:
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
