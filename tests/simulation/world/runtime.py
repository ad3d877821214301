"""The inputs that ``kvgossip/runtime`` gives a replica of its own accord, for a cluster that opts in.

A process begins a catch-up when it has started, reports its vitals, pings silent peers, samples its lag,
announces that it is stopping, and redials the addresses that it has recently needed. Member records then
change as often as on real nodes. Most scenarios omit this, because it costs time and does not affect their
data. The main cluster of a seed has only the vitals and the pings (``feed_periodic_inputs``).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random

from kvgossip.lab.sim.scheduler import MS, SECOND, Action, Scheduler
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Address
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.replica import Replica
from tests.simulation.world.node import Input, SimNode

REDIAL_WINDOW_US = 60 * SECOND
"""As in ``runtime/transport/peer_state.py``."""
EXIT_MS_MAX = 20
LOAD_CHANGE_SHARE = 0.15
"""The fraction of measurements that find another memory size."""


@dataclass(slots=True)
class _ProcessState:
    start_count: int
    memory_bytes: int = 60 << 20
    is_stopping: bool = False
    next_vitals_us: int = 0
    needed_until_us: dict[Address, int] = field(default_factory=dict)

    def measure_if_due(self, node: SimNode, now_us: int, rng: Random, *, is_steady: bool = False) -> bool:
        """Take a new measurement and return True, if the vitals are due."""
        if now_us < self.next_vitals_us:
            return False
        self.next_vitals_us = now_us + node.tuning.vitals_interval_ms * MS
        if not is_steady and rng.random() < LOAD_CHANGE_SHARE:
            self.memory_bytes = rng.randrange(60, 120) << 20
        return True

    def vitals_input(self) -> Input:
        """Return the input that reports the current measurements, even if it is applied later."""
        problems = (HealthProblem.STOPPING.value,) if self.is_stopping else ()
        vitals = Vitals(10, self.memory_bytes, 1 << 34, problems)
        return lambda replica, now: replica.handle_vitals(vitals, now)


def feed_periodic_inputs(
    node: SimNode, scheduler: Scheduler, rng: Random, feed: Callable[[SimNode, Input], None]
) -> None:
    """Make every process of ``node`` report its vitals and ping silent peers, as often as a real one."""
    state = _ProcessState(node.start_count)

    def tick() -> None:
        nonlocal state
        scheduler.after(SECOND, tick)
        if state.start_count != node.start_count:
            state = _ProcessState(node.start_count)
        if node.is_up and node.is_started and not node.is_frozen:
            feed(node, Replica.ping_if_silent)
            if state.measure_if_due(node, scheduler.now_us, rng):
                feed(node, state.vitals_input())

    scheduler.after(rng.randrange(SECOND), tick)


class SimRuntime:
    def __init__(
        self,
        scheduler: Scheduler,
        rng: Random,
        *,
        feed: Callable[[SimNode, Input], None],
        dial: Callable[[SimNode, Address], None],
    ) -> None:
        self.is_load_steady = False
        self._scheduler = scheduler
        self._rng = rng
        self._feed = feed
        self._dial = dial
        self._states: dict[SimNode, _ProcessState] = {}

    def is_stopping(self, node: SimNode) -> bool:
        return node.is_up and node.is_started and self._states[node].is_stopping

    def handle_started(self, node: SimNode) -> None:
        """Call this when the first commit of a process is durable, before the replica learns of that."""
        state = self._states[node] = _ProcessState(node.start_count)
        self._scheduler.after(0, partial(self._feed, node, _begin_catch_up))
        self._scheduler.after(self._rng.randrange(SECOND), partial(self._tick, node, state))

    def handle_sent(self, node: SimNode, address: Address, *, is_connected: bool) -> None:
        """As in the transport, a frame for a stopped or unwatched member causes no redials."""
        if is_connected or not node.running.is_dial_optional(address):
            self._states[node].needed_until_us[address] = self._scheduler.now_us + REDIAL_WINDOW_US

    def announce_stop(self, node: SimNode) -> None:
        self._states[node].is_stopping = True
        self._feed(node, self._states[node].vitals_input())

    def exit_soon(self, end_process: Action) -> None:
        """A process outlives its leave briefly, so nodes that stop together hear of each other's stop."""
        self._scheduler.after(self._rng.randrange(1, EXIT_MS_MAX) * MS, end_process)

    def _tick(self, node: SimNode, state: _ProcessState) -> None:
        if not node.is_up or node.start_count != state.start_count:
            return
        now_us = self._scheduler.now_us
        self._scheduler.after(SECOND, partial(self._tick, node, state))
        for address, until_us in list(state.needed_until_us.items()):
            if now_us < until_us:
                self._dial(node, address)
        node.running.lag.sample(node.now(now_us))
        self._feed(node, Replica.ping_if_silent)
        if state.measure_if_due(node, now_us, self._rng, is_steady=self.is_load_steady):
            self._feed(node, state.vitals_input())


def _begin_catch_up(replica: Replica, now: Now) -> None:
    replica.begin_catch_up(HealthProblem.CATCHING_UP, now)
