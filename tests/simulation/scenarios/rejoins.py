"""Scenarios in which a node returns with values whose tombstones were collected, and its first repair fails.

The node must stay behind until it has dropped them all, because no peer checks its entries afterward. Each
scenario raises ``Violation``.
"""

from msgspec import structs

from kvgossip.model.crdt.value import Value
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Kind, make_key
from kvgossip.replica.health.reporter import Vitals
from kvgossip.wire.messages import Chunk, ExchangeOpen, Give, Given, MemberMessage
from tests.simulation.checkers.deletes import NoResurrection
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.deletes import REPLICATION_MS, TUNING
from tests.simulation.scenarios.replication import LARGE_BYTES, SLOW_LINK_US
from tests.simulation.scenarios.script import Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault
from tests.simulation.world.node import SimNode


def delete_survives_failed_removal(seed: int) -> None:
    """The disk rejects the commit that drops the deleted values, and then works again."""
    script = _Rejoin(seed, value_bytes=1)
    script.allow_exchanges()
    script.wait("the peer finds stale rows", lambda: any(any(g.stale_decisions) for g in script.responses()))
    script.stale.disk.rejection_rate = 1.0
    script.wait("the removal fails", lambda: script.harness.injected[Fault.COMMIT_REFUSED])
    script.stale.disk.rejection_rate = 0.0
    script.check_deletes()


def delete_survives_rejected_push(seed: int) -> None:
    """The transfer of large entries breaks off, so the peer cannot check them."""
    script = _Rejoin(seed, value_bytes=LARGE_BYTES)
    script.rewrite = lambda _, message: (
        structs.replace(message, data=b"") if isinstance(message, Chunk) else message
    )
    script.allow_exchanges()
    script.wait("the peer rejects a push", lambda: any(given.rejected_count for given in script.responses()))
    script.rewrite = lambda _, message: message
    script.check_deletes()


def delete_survives_withheld_push(seed: int) -> None:
    """The node withholds its values, because it has not heard that the peer's disk has space again."""
    script = _Rejoin(seed, value_bytes=1)
    stale, peer = script.stale, script.peer
    script.report_problems(peer, HealthProblem.DISK_FULL.value)
    script.wait("the full disk is known", lambda: script.sees_problem(stale, peer, HealthProblem.DISK_FULL))
    allow_records = script.lose(MemberMessage)
    script.report_problems(peer)
    script.allow_exchanges()
    script.wait("the peer responds to a push", script.responses)
    if sum(len(message.entries) for _, _, message in script.sent if isinstance(message, Give)) != 1:
        raise Violation("Shape", "the node has withheld no value")
    allow_records()
    script.check_deletes()


class _Rejoin(Script):
    """``stale`` has just returned to ``peer`` with deleted keys. No exchange can begin yet."""

    def __init__(self, seed: int, *, value_bytes: int) -> None:
        harness = Harness(2, seed, TUNING, checkers=[NoResurrection])
        super().__init__(harness)
        self.stale, self.peer = harness.rng.sample(harness.nodes, 2)
        self._keys = [make_key(kind, b"k") for kind in (Kind.KV, Kind.MV)]
        self._write_keys(Value(bytes(value_bytes)))
        self.wait("the values are replicated", lambda: self._row_count(self.stale) == len(self._keys))
        heal = harness.partition([self.stale], [self.peer])
        self.forget(self.peer, absent=self.stale)
        self._write_keys(None)
        self.wait("the tombstones are collected", lambda: not self._row_count(self.peer))
        harness.network.quality.delay_us = SLOW_LINK_US  # so that a commit ends within a round trip
        self.allow_exchanges = self.lose(ExchangeOpen)
        heal()
        self.wait("the node has returned", harness.all_alive)
        self.sent.clear()

    def report_problems(self, node: SimNode, *problems: str) -> None:
        self.harness.cluster.feed(
            node, lambda replica, now: replica.handle_vitals(Vitals(0, 0, 0, problems), now)
        )

    def responses(self) -> list[Given]:
        return [message for _, _, message in self.sent if isinstance(message, Given)]

    def check_deletes(self) -> None:
        replica = self.stale.running
        if not replica.gc_coordinator.status().is_behind or not self._row_count(self.stale):
            raise Violation("Shape", "the returning node is not behind, or has no deleted value")
        self.wait(
            "the node has caught up", lambda: not replica.gc_coordinator.status().is_behind, "Convergence"
        )
        self.harness.run_and_check(REPLICATION_MS)

    def _write_keys(self, value: Value | None) -> None:
        for key in self._keys:
            self.harness.cluster.requests.write(self.peer, key, value, None, lambda _: None)

    def _row_count(self, node: SimNode) -> int:
        return sum(node.disk.store.get(key) is not None for key in self._keys)
