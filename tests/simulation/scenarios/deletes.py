"""Scenarios in which keys are deleted or expire, and their tombstones are collected.

``simulation check`` judges these situations only at the end of a long run, or meets them in few seeds. Each
scenario raises ``Violation``.
"""

from collections.abc import Sequence
from functools import partial
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.wire.codec import decode
from kvgossip.wire.messages import ExchangeMessage, ExchangeOpened, HorizonDraft, RumorPush
from tests.simulation.checkers.counter_semantics import ChangesAddUp
from tests.simulation.checkers.deletes import LiveValuesStay, NoResurrection
from tests.simulation.checkers.sessions import WatchersSeeAll
from tests.simulation.clients.counter_clients import COUNTER_KEYS, FIELDS, submit_recorded
from tests.simulation.clients.watch_clients import WatchClients
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import make_operator
from tests.simulation.scenarios.script import Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.history import Op
from tests.simulation.world.node import SimNode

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


def gc_round_awaits_writes(seed: int) -> None:
    """A GC round proposes writes that its members still lack, and must go on as soon as they arrive."""
    harness = Harness(2, seed, TUNING)
    script = Script(harness)
    resume = script.lose(RumorPush | ExchangeMessage)
    keys = [script.write(node) for node in harness.nodes]
    for node, key in zip(harness.nodes, keys, strict=True):
        harness.cluster.requests.write(node, key, None, None, lambda _: None)
    harness.run(REPLICATION_MS)
    script.sent.clear()
    script.wait("a horizon is proposed", lambda: script.has_sent(HorizonDraft, *harness.nodes))
    harness.run(REPLICATION_MS)
    resume()

    def are_collected() -> bool:
        harness.cluster.check_components()  # at every step, because a retry would hide a stalled round
        return not _holders(harness.nodes, keys)

    script.wait("the tombstones are collected", are_collected, "SpaceComesBack")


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
    _wait_for_collection(harness, others, keys)
    heal()
    harness.run_and_check(SETTLE_MS)


def stale_backup(seed: int) -> None:
    """A node is restored with keys that were deleted and collected since.

    Its first exchanges are lost, so it hears of the GC horizon before it has the writes that this covers.
    """
    harness = Harness(NODE_COUNT, seed, TUNING, checkers=[NoResurrection])
    operator = make_operator(harness)
    restored, *others = harness.rng.sample(harness.nodes, NODE_COUNT)
    keys = [make_key(kind, b"k") for kind in (Kind.KV, Kind.MV)]
    _write(harness, others[0], keys, Value(b"v"))
    backup = operator.back_up(restored)
    _write(harness, others[0], keys, None)
    _wait_for_collection(harness, harness.nodes, keys)
    operator.restore(backup)
    harness.network.intercept = lambda _, __, data: None if isinstance(decode(data), ExchangeOpened) else data
    harness.cluster.start(restored)
    harness.run(3 * TUNING.frontier_interval_ms)
    harness.cluster.check_invariants()
    if not restored.running.gc_coordinator.status().is_behind or not _holders([restored], keys):
        raise Violation("Shape", "the restored node is not behind, or has no deleted key")
    harness.network.intercept = None
    harness.run_and_check(SETTLE_MS)


def collected_counter(seed: int) -> None:
    """A counter is deleted and collected without a node, which adds to its old total and then returns."""
    harness = Harness(NODE_COUNT, seed, TUNING, checkers=[ChangesAddUp])
    cluster, rng = harness.cluster, harness.rng
    isolated, *others = rng.sample(harness.nodes, NODE_COUNT)
    key = rng.choice((*COUNTER_KEYS, *FIELDS))

    def submit(node: SimNode, op: Op) -> None:
        cluster.feed(node, partial(submit_recorded, cluster, node, key, op, rng.randint(1, 1_000)))
        harness.run(REPLICATION_MS)

    submit(isolated, Op.INCREMENT)
    if len(_holders(harness.nodes, [key])) < NODE_COUNT:
        raise Violation("Shape", "the first increment was not replicated")
    heal = harness.partition([isolated], others)
    harness.run(SETTLE_MS)
    if not make_operator(harness).forget(others[0], isolated.running.status().replica):
        raise Violation("Shape", "the isolated node is not down")
    submit(others[0], Op.DELETE)
    _wait_for_collection(harness, others, [key])
    submit(isolated, Op.INCREMENT)
    heal()
    harness.run_and_check(SETTLE_MS)


def _wait_for_collection(harness: Harness, nodes: Sequence[SimNode], keys: Sequence[Key]) -> None:
    if harness.wait(lambda: not _holders(nodes, keys), SETTLE_MS, step_ms=REPLICATION_MS) is None:
        raise Violation("Shape", "the tombstones were not collected")


def _write(harness: Harness, node: SimNode, keys: Sequence[Key], value: Value | None) -> None:
    """Put ``value`` into each key, or delete the keys if it is None, and let that replicate."""
    for key in keys:
        harness.cluster.requests.write(node, key, value, None, lambda _: None)
    harness.run(REPLICATION_MS)


def _holders(nodes: Sequence[SimNode], keys: Sequence[Key]) -> list[str]:
    return [node.name for node in nodes if any(node.disk.store.get(key) is not None for key in keys)]
