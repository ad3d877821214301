"""Scans and range deletes, as the product runs them, checked against a dictionary.

A scan continues at another node after every page, and must return exactly the live keys. A range delete runs
while other clients write, at its own node and across a partition. It must remove all that was there when it
began, and nothing else.
"""

from random import Random

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, is_element, make_collection_key
from kvgossip.node.read_path.scan import Scan
from kvgossip.node.write_path.operations import Touch, Write
from kvgossip.sim.datatypes.cluster import ThreeNodeCluster
from kvgossip.sim.datatypes.reference_model import HEARD_MS
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.instant_cluster import Node

MAP = make_collection_key(Kind.MAP, b"m")
HEADS = (b"\1", b"\2", MAP + b"\0")
"""What the keys of registers, of multi-value registers and of the fields of one map start with."""
FOLDERS = (b"a/", b"a/x/", b"a0", b"b/")
TTL_MS = 1_000


def run(seed: int) -> int:
    """One schedule. Returns the number of keys that were live at first. Raises ``Violation``."""
    rng, trio = Random(f"ranges {seed}"), ThreeNodeCluster(seed)
    head, here = HEADS[seed % len(HEADS)], trio.nodes[0]
    keys = [Key(head + rng.choice(FOLDERS) + b"%d" % number) for number in range(rng.randint(5, 200))]
    live = set(rng.sample(keys, 2 * len(keys) // 3))
    for key in keys:
        expires_ms = trio.wall_ms(here) + TTL_MS if key not in live and rng.random() < 0.5 else 0
        trio.change(here, Write(key, Value(b"old", "", expires_ms)))
        if key not in live and not expires_ms:
            trio.change(here, Write(key, None))
    if is_element(keys[0]) and rng.random() < 0.5:
        trio.change(here, Touch(MAP, trio.wall_ms(here) + 1_000 * TTL_MS))
    trio.advance(2 * TTL_MS)
    for _ in range(4):
        _check_scan(trio, rng, head, live)
    prefix = Key(head if is_element(keys[0]) else head + b"a/")
    later = _delete_while_writing(trio, rng, prefix, keys)
    wanted = sorted({key for key in live if not key.startswith(prefix)} | later)
    for node in trio.nodes:
        if (found := [key for key in sorted(keys) if trio.read(node, key) is not None]) != wanted:
            raise Violation("RangeDeletes", f"{node.address} is wrong about {sorted({*found} ^ {*wanted})}")
    return len(live)


def _check_scan(trio: ThreeNodeCluster, rng: Random, head: bytes, live: set[Key]) -> None:
    prefix, reverse = Key(head + rng.choice((b"", b"a", b"a/"))), rng.random() < 0.5
    allowed = rng.choice(([prefix], [prefix + b"/", prefix + b"1", prefix + b"x/"]))
    separator = b"" if is_element(prefix) else rng.choice((b"", b"/"))
    wanted: dict[bytes, None] = {}
    for key in sorted((key for key in live if key.startswith(tuple(allowed))), reverse=reverse):
        name, slash, _ = key[len(prefix) :].partition(separator or b"\xff")
        wanted[prefix + name + slash] = None
    found: list[bytes] = []
    scan = Scan(prefix, allowed, reverse=reverse, separator=separator)
    while not scan.is_done and len(found) <= len(wanted):
        node = rng.choice(trio.nodes)
        page = scan.step(node.replica, trio.wall_ms(node)).views[: rng.randint(1, 80)]
        found += [scan.group_of(view.key) or view.key for view in page]
        if page:
            cursor = scan.position_after(page[-1].key)
            scan = Scan(prefix, allowed, reverse=reverse, separator=separator)
            scan.seek(cursor)
    if found != list(wanted):
        raise Violation("ScansAreExact", f"a scan of {allowed} returns {found}, not {list(wanted)}")


def _delete_while_writing(trio: ThreeNodeCluster, rng: Random, prefix: Key, keys: list[Key]) -> set[Key]:
    """Return the keys that were written after the deletion had begun."""
    here, near, far = trio.nodes
    later: set[Key] = set()

    def write(node: Node) -> None:
        for key in rng.sample(keys, 3):
            trio.advance(1)
            trio.change(node, Write(key, Value(b"new")))
            later.add(key)
        trio.advance(HEARD_MS)

    trio.cut = frozenset((far,))
    trio.delete_range(here, prefix, lambda: write(rng.choice((here, near))))
    write(far)
    trio.heal()
    return later
