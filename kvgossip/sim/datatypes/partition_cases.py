"""What the two sides of a cut do, and what all see afterwards: the table of docs/TYPES.md, row by row."""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element, make_key
from kvgossip.node.write_path.operations import Add, Change, Drop, Touch, Write
from kvgossip.sim.datatypes.cluster import ThreeNodeCluster
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.instant_cluster import Node

STR = make_key(Kind.KV, b"a")
MAP = make_collection_key(Kind.MAP, b"m")
X, Y = make_element(MAP, b"x"), make_element(MAP, b"y")
STEP_MS = 10


class Do(NamedTuple):
    """``op``: put, add, delete, touch, drop or wait. ``ttl_ms``: 0 for an end that never comes."""

    key: Key
    op: str
    value: str = ""
    ttl_ms: int = 0


class Case(NamedTuple):
    """``wanted``: what all show of ``key`` when the cut is healed and ``later_ms`` have passed."""

    name: str
    key: Key
    before: Sequence[Do]
    here: Sequence[Do]
    there: Sequence[Do]
    later_ms: int
    wanted: str | None


TEXT = [Do(STR, "put", "old", 10_000)]
FIVE = [Do(STR, "put", "5", 10_000)]
RENEW, LATER = Do(STR, "touch", "", 10_000), Do(STR, "touch", "", 60_000)
SESSION = [Do(X, "put", "ada"), Do(MAP, "touch", "", 10_000)]
LOGOUT = [Do(X, "delete"), Do(MAP, "drop")]
TOUCH, NEVER = Do(MAP, "touch", "", 60_000), Do(STR, "touch")
CASES = (
    Case("both adds count", STR, [], [Do(STR, "add", "1")], [Do(STR, "add", "1")], 0, "2"),
    Case("both adds count", X, [], [Do(X, "add", "7")], [Do(X, "add", "3")], 0, "10"),
    Case("a DELETE takes what it saw", STR, [Do(STR, "add", "7")],
         [Do(STR, "delete")], [Do(STR, "add", "2")], 0, "2"),
    Case("a DELETE takes what it saw", X, [Do(X, "add", "7")],
         [Do(X, "delete")], [Do(X, "add", "2")], 0, "2"),
    Case("an add counts on a PUT", STR, [], [Do(STR, "put", "5")], [Do(STR, "add", "1")], 0, "6"),
    Case("a text hides adds", STR, [], [Do(STR, "put", "text")], [Do(STR, "add", "1")], 0, "text"),
    Case("add wins over remove", X, [Do(X, "put", "1")], [Do(X, "delete")], [Do(X, "put", "1")], 0, "1"),
    Case("the later value of a field", X, [], [Do(X, "put", "1")], [Do(X, "put", "2")], 0, "2"),
    Case("a PUT wins over a touch", STR, TEXT, [Do(STR, "put", "new", 5_000)], [LATER], 0, "new"),
    Case("a PUT has its own end", STR, TEXT, [Do(STR, "put", "new", 5_000)], [LATER], 9_000, None),
    Case("a DELETE wins over a touch", STR, TEXT, [Do(STR, "delete")], [RENEW], 0, None),
    Case("a touch ends nothing unseen", STR, TEXT, [Do(STR, "put", "new")], [RENEW], 30_000, "new"),
    Case("one end for all adds", STR, [], [Do(STR, "add", "1"), RENEW], [Do(STR, "add", "1")], 30_000, None),
    Case("what begins anew has no old end", STR, [Do(STR, "add", "1", 10_000)],
         [Do(STR, "delete"), Do(STR, "add", "5")], [], 30_000, "5"),
    Case("a touch moves the end of a number", STR, FIVE, [], [LATER], 30_000, "5"),
    Case("with what others add", STR, FIVE, [Do(STR, "add", "2")], [LATER], 30_000, "7"),
    Case("with what is added later", STR, FIVE, [], [LATER, Do(STR, "add", "2")], 30_000, "7"),
    Case("a touch moves the end of a map", Y, SESSION, [Do(Y, "put", "cart")], [TOUCH], 30_000, "cart"),
    Case("a field ends with its map", Y, SESSION, [Do(Y, "put", "cart")], [], 30_000, None),
    Case("a touch undoes no logout", X, SESSION, LOGOUT, [TOUCH], 0, None),
    Case("a logout takes what it has not seen", Y, SESSION,
         [Do(Y, "put", "cart"), TOUCH], [Do(MAP, "drop")], 0, None),
    Case("nor a delete of all", X, SESSION, [Do(MAP, "drop")], [Do(MAP, "wait", "", 20), TOUCH], 0, None),
    Case("an add behind a touch", STR, FIVE, [LATER], [Do(STR, "add", "2")], 30_000, "7"),
    Case("so does a renewed number", STR, [*FIVE, Do(STR, "add", "2")],
         [], [LATER, Do(STR, "wait", "", 40_000)], 0, "7"),
    Case("what is added later is there", Y, SESSION, [Do(MAP, "drop")],
         [Do(Y, "put", "late"), TOUCH], 0, "late"),
    Case("a renewed value comes back", STR, TEXT, [], [LATER, Do(STR, "wait", "", 40_000)], 0, "old"),
    Case("so does a renewed map", X, SESSION, [], [TOUCH, Do(MAP, "wait", "", 40_000)], 0, "ada"),
)  # fmt: skip


def run_case(case: Case, seed: int) -> None:
    """Raises ``Violation`` if a node shows something else."""
    trio = ThreeNodeCluster(seed)
    here, there, _ = trio.nodes
    _do(trio, here, case.before)
    trio.heal()
    trio.cut = frozenset((there,))
    _do(trio, here, case.here)
    _do(trio, there, case.there)
    trio.heal()
    trio.advance(case.later_ms)
    trio.heal()
    for node in trio.nodes:
        found = trio.read_text(node, case.key)
        if found != case.wanted:
            raise Violation("TwoSides", f"{case.name}: {node.address} shows {found}, not {case.wanted}")


def run(seed: int) -> int:
    """One case, by its number. Raises ``Violation``."""
    run_case(CASES[seed % len(CASES)], seed)
    return 1


def _do(trio: ThreeNodeCluster, node: Node, dos: Sequence[Do]) -> None:
    for do in dos:
        trio.advance(do.ttl_ms if do.op == "wait" else STEP_MS)
        if do.op != "wait":
            trio.change(node, _change(do, trio.wall_ms(node)))


def _change(do: Do, wall_ms: int) -> Change:
    key, op, value, ttl_ms = do
    expires_ms = wall_ms + ttl_ms if ttl_ms else 0
    match op:
        case "put":
            return Write(key, Value(value.encode(), "", expires_ms))
        case "delete":
            return Write(key, None)
        case "add":
            return Add(key, int(value), expires_ms)
        case "drop":
            return Drop(key)
        case _:
            return Touch(key, expires_ms)
