"""A simulation whose writes and faults the test chooses."""

from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.lab.sim.scheduler import MS, SECOND, Action
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.replica.interface.results import Written
from tests.simulation.case import Case
from tests.simulation.faults.network import NetworkFaults
from tests.simulation.run import Simulation
from tests.simulation.world.fault import Fault
from tests.simulation.world.node import SimNode


class World:
    """A cluster under all checkers, with only the writes and faults that a test adds."""

    def __init__(self, nodes: int) -> None:
        self.simulation = simulation = Simulation(Case(1, windows=(), clients=(), nodes=nodes))
        self.cluster, self.operator = simulation.cluster, simulation.operator
        self._bodies = 0
        for node in self.cluster.nodes:
            self.cluster.start(node)
        self.advance_s(10)

    def advance_s(self, seconds: float) -> None:
        scheduler = self.cluster.scheduler
        scheduler.run_until(scheduler.now_us + int(seconds * SECOND))
        self.cluster.check_invariants()

    @property
    def true_ms(self) -> int:
        """The true wall-clock time."""
        return EPOCH_MS + self.cluster.scheduler.now_us // MS

    def write(self, node: SimNode, key: Key) -> Written:
        self._bodies += 1
        value = Value(b"%d" % self._bodies)
        operation = self.cluster.requests.write(node, key, value, None, lambda _: None)
        self.advance_s(0.05)
        assert operation.written is not None
        return operation.written

    def correction_ms(self, node: SimNode) -> int:
        assert node.replica is not None
        return node.replica.status().clock_correction_ms

    def bodies(self, node: SimNode, key: Key) -> list[bytes]:
        assert node.replica is not None
        entry = node.replica.rows.get(key)
        if isinstance(entry, LwwRegister):
            return [entry.value.body] if entry.value else []
        return sorted(s.value.body for s in entry.siblings if s.value) if entry else []

    def isolate(self, node: SimNode) -> Action:
        return NetworkFaults(self.cluster, lambda: False).isolate(node, Fault.ISOLATE)

    def settle(self) -> None:
        """Run for a minute, then run the final checks."""
        self.advance_s(60)
        states = self.cluster.states()
        for checker in self.cluster.checkers:
            checker.on_settled(states)
