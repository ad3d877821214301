"""Scenarios in which keys are deleted or expire, and their tombstones are collected.

``sim check`` judges these situations only at the end of a long run, or meets them in few seeds. Each scenario
raises ``Violation``.
"""

from collections.abc import Sequence
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.sim.checkers.deletes import LiveValuesStay
from kvgossip.sim.checkers.sessions import WatchersSeeAll
from kvgossip.sim.clients.watch_clients import WatchClients
from kvgossip.sim.experiments.harness import Harness
from kvgossip.sim.world.checker import Violation
from kvgossip.sim.world.node import SimNode

NODE_COUNT = 3
TUNING = Tuning(expired_kept_ms=1_000, frontier_interval_ms=1_000)
REPLICATION_MS = 500
SETTLE_MS = 30_000
"""Enough time to declare an unreachable node down, to repair one that has returned, or to collect garbage."""
HOUR_MS = 3_600_000
WATCHER_COUNT = 48
"""So many that some are interrupted during their first scan, and some are offline during a collection."""


def idle_expiry(seed: int) -> None:
    """One value expires, one is deleted and one lasts, at two nodes that receive no further writes."""
    harness = Harness(2, seed, TUNING, checkers=[LiveValuesStay])
    writer, wall_ms = harness.rng.choice(harness.nodes), harness.cluster.history.wall_ms()
    expiring, deleted, lasting = (make_key(Kind.KV, name) for name in (b"expiring", b"deleted", b"lasting"))
    _write(harness, writer, [lasting], Value(b"v", expires_ms=wall_ms + HOUR_MS))
    _write(harness, writer, [expiring], Value(b"v", expires_ms=wall_ms + 2_000))
    _write(harness, writer, [deleted], Value(b"v"))
    # Two nodes cannot correct a clock, and the peer does not follow a timestamp that is this far ahead.
    writer.clock.wall_offset_ms += 2 * TUNING.clock_drift_ms_max
    _write(harness, writer, [deleted], None)
    harness.run_and_check(SETTLE_MS)
    if holders := _holders(harness.nodes, [expiring, deleted]):
        raise Violation("SpaceComesBack", f"{holders} keep an expired value or a tombstone")


def roaming_watchers(seed: int) -> None:
    """Watchers come and go while keys are deleted and collected without a node, which then returns."""
    harness = Harness(NODE_COUNT, seed, TUNING, checkers=[WatchersSeeAll])
    isolated, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    keys = [make_key(kind, b"k%d" % number) for kind in (Kind.KV, Kind.MV) for number in range(4)]
    _write(harness, isolated, keys, Value(b"v"))
    heal = harness.partition([isolated], others)
    WatchClients(
        harness.cluster, isolated.secret, lambda name: Random(f"{seed} {name}"), WATCHER_COUNT
    ).start()
    harness.run(SETTLE_MS)
    now = others[0].now(harness.scheduler.now_us)
    is_forgotten = others[0].running.forget(isolated.running.status().replica, now)
    assert is_forgotten, "the isolated node is not down"
    _write(harness, others[0], keys, None)
    if harness.wait(lambda: not _holders(others, keys), SETTLE_MS, step_ms=REPLICATION_MS) is None:
        raise Violation("Shape", "the tombstones were not collected")
    heal()
    harness.run_and_check(SETTLE_MS)


def _write(harness: Harness, node: SimNode, keys: Sequence[Key], value: Value | None) -> None:
    """Put ``value`` into each key, or delete the keys if it is None, and let that replicate."""
    for key in keys:
        harness.cluster.requests.write(node, key, value, None, lambda _: None)
    harness.run(REPLICATION_MS)


def _holders(nodes: Sequence[SimNode], keys: Sequence[Key]) -> list[str]:
    return [node.name for node in nodes if any(node.disk.store.get(key) is not None for key in keys)]
