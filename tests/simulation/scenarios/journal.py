"""Scenarios in which the Merkle tree's journal misses differences, or suggests rows that were deleted.

Each has two nodes whose gossip is lost, and requires that their journals are compared. It raises
``Violation``.
"""

from collections.abc import Callable, Iterable

from msgspec import structs

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Kind, make_key
from kvgossip.store.merkle_journal import JOURNAL_DEPTH
from kvgossip.wire.messages import Compare, Compared, ExchangeOpen, Message, RumorPush
from tests.simulation.checkers.deletes import NoResurrection
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.deletes import REPLICATION_MS, TUNING
from tests.simulation.scenarios.script import Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

KEY_COUNT = 40
COMMIT_MS = 10


def unreliable_journal(seed: int) -> None:
    """A journal is wrong, then both overflow, and then both are lost in a restart."""
    script = _Journals(seed)
    first, second = script.nodes

    script.hold_exchanges()
    script.write_keys(first, range(5), b"first")
    script.write_keys(second, range(5, 10), b"second")
    script.rewrite = _garble_changes
    script.repair()
    script.rewrite = lambda _, message: message

    script.hold_exchanges()
    for number in range(JOURNAL_DEPTH + 20):
        script.write_keys(first, [0], b"%d" % number)
        script.write_keys(second, [1], b"%d" % number)
    script.repair()

    script.hold_exchanges()
    for number, node in enumerate(script.nodes):
        script.write_keys(node, [number, 2 + number], b"before the restart")
        script.harness.cluster.crash(node, is_power_loss=False)
        script.harness.cluster.start(node)
    script.repair()


def journal_across_gc(seed: int) -> None:
    """A node returns with new writes, and with values that its peer's journal shows as removed."""
    script = _Journals(seed)
    stale, peer = script.nodes
    script.hold_exchanges()
    heal = script.harness.partition([stale], [peer])
    script.forget(peer, absent=stale)
    script.write_keys(stale, range(10, 15), b"while away")
    script.write_keys(peer, range(10), None)
    script.wait("the tombstones are collected", lambda: _row_count(peer) == KEY_COUNT - 10)
    heal()
    script.repair()
    if _row_count(stale) != KEY_COUNT - 10:
        raise Violation("NoResurrection", "the deleted keys have come back")


class _Journals(Script):
    def __init__(self, seed: int) -> None:
        harness = Harness(2, seed, TUNING, checkers=[NodeClockIsHonest, NoResurrection])
        super().__init__(harness)
        self.nodes = harness.rng.sample(harness.nodes, 2)
        self._allow_exchanges: Callable[[], None] = lambda: None
        for node in self.nodes:
            node.delta_dots_min = KEY_COUNT // 4
            harness.cluster.crash(node, is_power_loss=False)
            harness.cluster.start(node)
        self.wait("the nodes have restarted", lambda: all(node.is_started for node in self.nodes))
        self.write_keys(self.nodes[0], range(KEY_COUNT), b"old")
        self.wait("the keys are replicated", self._has_converged)
        harness.run(REPLICATION_MS)
        self.lose(RumorPush)

    def hold_exchanges(self) -> None:
        self._allow_exchanges = self.lose(ExchangeOpen)
        self.harness.run(REPLICATION_MS)

    def write_keys(self, node: SimNode, numbers: Iterable[int], body: bytes | None) -> None:
        for number in numbers:
            key, value = make_key(Kind.KV, b"%d" % number), None if body is None else Value(body)
            self.harness.cluster.requests.write(node, key, value, None, lambda _: None)
        self.harness.run(COMMIT_MS)

    def repair(self) -> None:
        self.sent.clear()
        self._allow_exchanges()
        self.wait("the nodes agree", self._has_converged, "Convergence")
        self.harness.run_and_check(REPLICATION_MS)
        if not any(isinstance(message, Compare) and message.sums for _, _, message in self.sent):
            raise Violation("Shape", "the journals were not compared")

    def _has_converged(self) -> bool:
        return len({node.disk.store.tree.root for node in self.nodes}) == 1


def _garble_changes(_sender: Address, message: Message) -> Message:
    """Reverse the bytes of the changes, so that they name other hashes."""
    if not isinstance(message, Compared):
        return message
    return structs.replace(
        message, changes=tuple(structs.replace(each, added=each.added[::-1]) for each in message.changes)
    )


def _row_count(node: SimNode) -> int:
    return node.disk.store.tree.root.row_count
