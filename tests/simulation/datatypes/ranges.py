"""Checks the production scan and range-delete code against an in-memory model.

A scan continues on a random node after every page, and must return exactly the live keys. A range delete runs
while other clients write, on its own node and across a partition. It must remove everything that existed when
it began, and nothing else.
"""

from random import Random

from kvgossip.lab.sim.instant_cluster import InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, is_element, make_collection_key
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.writes.operations import Touch, Write
from tests.simulation.datatypes.cluster import ThreeNodeCluster
from tests.simulation.datatypes.reference_model import PROPAGATION_MS
from tests.simulation.world.checker import Violation

MAP = make_collection_key(Kind.MAP, b"m")
NAMESPACES = (bytes([Kind.KV]), bytes([Kind.MV]), MAP + b"\0")
"""The key prefixes of LWW registers, multi-value registers and the fields of one map."""
PREFIXES = (b"a/", b"a/x/", b"a0", b"b/")
TTL_MS = 1_000


def run(seed: int) -> dict[str, float]:
    """Run one random schedule, and return the initial number of live keys. Raises ``Violation``."""
    rng, cluster = Random(f"ranges {seed}"), ThreeNodeCluster(seed)
    namespace = NAMESPACES[seed % len(NAMESPACES)]
    keys = [Key(namespace + rng.choice(PREFIXES) + b"%d" % number) for number in range(rng.randint(5, 200))]
    live = _populate(cluster, rng, keys)
    for _ in range(4):
        _check_scan(cluster, rng, namespace, live)
    prefix = Key(namespace if is_element(keys[0]) else namespace + b"a/")
    rewritten = _delete_while_writing(cluster, rng, prefix, keys)
    expected = {key for key in live if not key.startswith(prefix)} | rewritten
    for node in cluster.nodes:
        actual = {key for key in keys if cluster.read(node, key) is not None}
        if actual != expected:
            raise Violation("RangeDeletes", f"{node.address} is wrong about {sorted(actual ^ expected)}")
    return {"live keys": len(live)}


def _populate(cluster: ThreeNodeCluster, rng: Random, keys: list[Key]) -> set[Key]:
    """Write all keys, let a third of them disappear again, and return the rest."""
    origin = cluster.nodes[0]
    live = set(rng.sample(keys, 2 * len(keys) // 3))
    for key in keys:
        expires_ms = cluster.wall_ms(origin) + TTL_MS if key not in live and rng.random() < 0.5 else 0
        cluster.change(origin, Write(key, Value(b"old", "", expires_ms)))
        if key not in live and not expires_ms:
            cluster.change(origin, Write(key, None))
    if is_element(keys[0]) and rng.random() < 0.5:
        # Give the map itself a TTL, long enough to outlast the run.
        cluster.change(origin, Touch(MAP, cluster.wall_ms(origin) + 1_000 * TTL_MS))
    cluster.advance(2 * TTL_MS)
    return live


def _check_scan(cluster: ThreeNodeCluster, rng: Random, namespace: bytes, live: set[Key]) -> None:
    prefix = Key(namespace + rng.choice((b"", b"a", b"a/")))
    reverse = rng.random() < 0.5
    allowed = rng.choice(([prefix], [prefix + b"/", prefix + b"1", prefix + b"x/"]))
    separator = b"" if is_element(prefix) else rng.choice((b"", b"/"))
    visible = sorted((key for key in live if key.startswith(tuple(allowed))), reverse=reverse)
    listed = [_listed_as(key, prefix, separator) for key in visible]
    expected = list(dict.fromkeys(listed))  # each group only once
    actual: list[bytes] = []
    scan = Scan(prefix, allowed, reverse=reverse, separator=separator)
    while not scan.is_done and len(actual) <= len(expected):
        node = rng.choice(cluster.nodes)
        # Cut the page short, then resume from a cursor in a new scan, as a paginating client would.
        page = scan.step(node.replica.rows, cluster.wall_ms(node)).views[: rng.randint(1, 80)]
        actual += [scan.group_of(view.key) or view.key for view in page]
        if page:
            cursor = scan.position_after(page[-1].key)
            scan = Scan(prefix, allowed, reverse=reverse, separator=separator)
            scan.seek(cursor)
    if actual != expected:
        raise Violation("ScansAreExact", f"a scan of {allowed} returns {actual}, not {expected}")


def _listed_as(key: Key, prefix: Key, separator: bytes) -> bytes:
    """Return the key or its group. Under the prefix ``a/``, the key ``a/x/7`` is listed as ``a/x/``."""
    if not separator:
        return key
    name, found_separator, _ = key.removeprefix(prefix).partition(separator)
    return prefix + name + found_separator


def _delete_while_writing(cluster: ThreeNodeCluster, rng: Random, prefix: Key, keys: list[Key]) -> set[Key]:
    """Delete ``prefix`` while all three nodes may write. Return the written keys, which must survive."""
    origin, peer, isolated = cluster.nodes
    rewritten: set[Key] = set()

    def write(node: InstantNode) -> None:
        for key in rng.sample(keys, 3):
            cluster.advance(1)
            cluster.change(node, Write(key, Value(b"new")))
            rewritten.add(key)
        cluster.advance(PROPAGATION_MS)

    cluster.isolated = frozenset((isolated,))
    cluster.delete_range(origin, prefix, lambda: write(rng.choice((origin, peer))))
    write(isolated)
    cluster.heal()
    return rewritten
