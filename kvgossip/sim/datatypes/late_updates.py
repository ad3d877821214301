"""What comes late, from a wrong clock, or twice: cases that a cut alone does not show."""

from collections.abc import Callable

from kvgossip.model.crdt.value import Value
from kvgossip.model.idempotency_record import receipt_key
from kvgossip.model.ids import Key
from kvgossip.node.write_path.operations import Add, Drop, Touch, Write
from kvgossip.sim.datatypes.cluster import DOWN_MS, ThreeNodeCluster
from kvgossip.sim.datatypes.partition_cases import MAP, STR, X, Y
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.instant_cluster import Node

FORGOTTEN_MS = 120_000
"""After this time nobody holds a tombstone any more."""


def late_touch(seed: int) -> None:
    """A rumor of a touch, sent before its node knew of a delete, arrives when that delete is forgotten."""
    trio = ThreeNodeCluster(seed)
    here, there, other = trio.nodes
    trio.change(here, Write(STR, Value(b"text")))
    trio.heal()
    trio.cut = frozenset((here,))
    trio.change(there, Write(STR, None))
    trio.change(here, Touch(STR, 0))
    _deliver_late(trio, here, other, STR, None)


def forgotten_part(seed: int) -> None:
    """The same with an add: what the delete had seen does not come back with it."""
    trio = ThreeNodeCluster(seed)
    here, there, other = trio.nodes
    trio.change(here, Add(STR, 5))
    trio.heal()
    trio.cut = frozenset((here,))
    trio.change(there, Write(STR, None))
    trio.change(here, Add(STR, 1))
    _deliver_late(trio, here, other, STR, "1")


def forgotten_delete(seed: int) -> None:
    """The news of a delete that is forgotten takes nothing from what was added later."""
    trio = ThreeNodeCluster(seed)
    here, there, other = trio.nodes
    trio.change(here, Add(STR, 5))
    trio.heal()
    trio.cut = frozenset((other,))
    trio.change(there, Write(STR, None))
    trio.advance(1_000)
    late = [frame for source, target, frame in trio.lost if (source, target) == (there, other)]
    assert late, "nothing was sent"
    trio.heal()
    trio.advance(FORGOTTEN_MS)
    trio.change(here, Add(STR, 1))
    trio.heal()
    for frame in late:
        trio.deliver_late(there, other, frame)
    _expect(trio, STR, "1")


def unseen_add(seed: int) -> None:
    """A later PUT does not take away an add that it had not seen, not even until the nodes have met."""
    trio = ThreeNodeCluster(seed)
    here, there, _ = trio.nodes
    trio.change(here, Write(STR, Value(b"1")))
    trio.heal()
    trio.cut = frozenset((here,))
    trio.change(here, Add(STR, 2))
    trio.advance(10)
    trio.change(there, Write(STR, Value(b"5")))
    trio.advance(1_000)
    for source, target, frame in list(trio.lost):
        if (source, target) == (there, here):
            trio.deliver_late(there, here, frame)
    shown = trio.read(here, STR)
    if shown is None or shown.body != b"7":
        raise Violation("LateNews", f"{here.address} shows {shown}, not 5 and the 2 that it has added")


def wrong_clock(seed: int) -> None:
    """A node whose clock is ahead deletes a map. What others add to it afterwards is there."""
    trio = ThreeNodeCluster(seed, skews_ms=(20_000, 0))
    ahead, other = trio.nodes
    trio.change(ahead, Write(X, Value(b"old")))
    trio.change(ahead, Touch(MAP, 0))
    trio.change(ahead, Drop(MAP))
    trio.heal()
    trio.change(other, Write(Y, Value(b"new")))
    trio.change(other, Add(X, 1))
    trio.heal()
    _expect(trio, X, "1")
    _expect(trio, Y, "new")


def passed_end(seed: int) -> None:
    """The stamps of a node are ahead of its clock. What it writes to a map ends with that all the same."""
    trio = ThreeNodeCluster(seed, skews_ms=(450, 0, 0))
    ahead, other, _ = trio.nodes
    for key in (X, Y):
        trio.change(other, Write(key, Value(b"1")))
        trio.change(other, Touch(MAP, trio.wall_ms(other) + 200))
        trio.change(ahead, Write(STR, Value(b"raises the stamps of all")))
        trio.advance(50)
        trio.change(other, Add(Y if key == X else X, 1))
        trio.advance(2_000)
        _expect(trio, X, None)
        _expect(trio, Y, None)


def quick_touch(seed: int) -> None:
    """A touch travels as fast as any write."""
    trio = ThreeNodeCluster(seed)
    here, there, _ = trio.nodes
    trio.change(here, Write(STR, Value(b"text", "", trio.wall_ms(here) + 1_000)))
    trio.advance(100)
    trio.change(there, Touch(STR, 0))
    trio.advance(1_500)
    _expect(trio, STR, "text")


def repeats(seed: int) -> None:
    """A repeat counts nothing where the receipt is known, and once more on the other side of a cut."""
    trio = ThreeNodeCluster(seed)
    here, there, _ = trio.nodes
    add = Add(STR, 3, receipt=receipt_key("order", STR))
    for node in (here, here, there):
        trio.change(node, add)
        trio.heal()
    _expect(trio, STR, "3")
    other = Add(STR, 4, receipt=receipt_key("other order", STR))
    trio.cut = frozenset((here,))
    trio.change(here, other)
    trio.change(there, other)
    trio.heal()
    _expect(trio, STR, "11")


def ended_while_forgotten(seed: int) -> None:
    """A counter and a map expire while a member is forgotten. What it held and wrote is gone with them."""
    trio = ThreeNodeCluster(seed)
    here, _, away = trio.nodes
    ends_ms = trio.wall_ms(here) + 60_000
    for change in (Add(STR, 1, ends_ms), Write(X, Value(b"ada")), Touch(MAP, ends_ms)):
        trio.change(here, change)
    trio.cut_off_and_forget(away)
    trio.change(away, Add(STR, 1))
    trio.change(away, Write(Y, Value(b"cart")))
    if seed // len(CASES) % 2:  # then it has missed a write that is forgotten, and is behind when it is back
        trio.change(here, Write(Key(STR + b" too"), None))
    trio.advance(FORGOTTEN_MS)
    trio.cut = frozenset()
    trio.advance(DOWN_MS)
    for key in (STR, X, Y):
        _expect(trio, key, None)


def kept_while_forgotten(seed: int) -> None:
    """The TTL of a map is removed while a member is forgotten, and then passes. Its writes stay."""
    trio = ThreeNodeCluster(seed)
    here, _, away = trio.nodes
    trio.change(here, Write(X, Value(b"ada")))
    trio.change(here, Touch(MAP, trio.wall_ms(here) + 60_000))
    trio.cut_off_and_forget(away)
    trio.change(away, Write(Y, Value(b"cart")))
    trio.change(here, Touch(MAP, 0))
    for _ in range(6):  # other deletes keep the frontiers coming
        trio.change(here, Write(STR, None))
        trio.advance(FORGOTTEN_MS // 6)
    trio.cut = frozenset()
    trio.advance(DOWN_MS)
    _expect(trio, X, "ada")
    _expect(trio, Y, "cart")


CASES: tuple[Callable[[int], None], ...] = (
    late_touch,
    forgotten_part,
    forgotten_delete,
    unseen_add,
    wrong_clock,
    passed_end,
    quick_touch,
    repeats,
    ended_while_forgotten,
    kept_while_forgotten,
)


def run(seed: int) -> int:
    """One case, by its number. Raises ``Violation``."""
    CASES[seed % len(CASES)](seed)
    return 1


def _deliver_late(trio: ThreeNodeCluster, sender: Node, to: Node, key: Key, wanted: str | None) -> None:
    """Heal the cut, wait until all is forgotten, and deliver what ``sender`` had sent to ``to`` meanwhile."""
    late = [frame for source, target, frame in trio.lost if (source, target) == (sender, to)]
    trio.advance(1_000)
    late += [frame for source, target, frame in trio.lost if (source, target) == (sender, to)]
    assert late, "nothing was sent"
    trio.heal()
    trio.advance(FORGOTTEN_MS)
    for frame in late:
        trio.deliver_late(sender, to, frame)
    _expect(trio, key, wanted)
    trio.heal()
    _expect(trio, key, wanted)


def _expect(trio: ThreeNodeCluster, key: Key, wanted: str | None) -> None:
    for node in trio.nodes:
        shown = trio.read(node, key)
        found = None if shown is None else shown.body.decode()
        if found != wanted:
            raise Violation("LateNews", f"{node.address} shows {found} of {key!r}, not {wanted}")
