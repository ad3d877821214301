"""Bootstrap safety: a node that knows of existing data serves only once it has a complete copy.

Otherwise clients would find existing keys missing, and overwrite real values with defaults. The checker does
not know which peer a node copies from, so it accepts any. Suppose that node N starts while peer A stores the
keys {x, y} and peer B stores {x, z}.

1. When N starts to serve, it must have all keys of one peer: {x, y} or {x, z} (``Baselines``). N is exempt if
   it logs that it cannot reach a complete source, but must then keep reporting itself as incomplete.
2. Whenever N reports itself as complete, it must have the keys that all sources share: {x}
   (``RequiredKeys``). This weaker rule does not rely on N's log, and applies even if N gave up or restarted.

A normal bootstrap calls ``on_started``, then ``on_event`` and ``on_bootstrap_state`` both when the copy
starts and when it completes, and finally ``on_serving``.
"""

from kvgossip.node.interface.effects import Event
from kvgossip.sim.checkers.bootstrap.baselines import Baselines
from kvgossip.sim.checkers.bootstrap.required_keys import RequiredKeys
from kvgossip.sim.world.checker import BootstrapState, Checker
from kvgossip.sim.world.history import History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle

# Names of the events that a node logs.
BOOTSTRAP_STARTED = "catching-up"
BOOTSTRAP_COMPLETED = "caught-up"
BOOTSTRAP_GIVEN_UP = "copy-incomplete"
MEMBER_REMOVED = "member-forgotten"


class WholeBeforeServing(Checker):
    """Checks that a node's copy of the data is complete before the node serves clients."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._baselines = Baselines(oracle)
        self._required = RequiredKeys(oracle)

    def on_started(self, node: str) -> None:
        self._baselines.start_node(node)

    def on_event(self, node: str, event: Event) -> None:
        if event.name == BOOTSTRAP_STARTED:
            self._baselines.start_copy(node)
        elif event.name == BOOTSTRAP_COMPLETED:
            self._baselines.complete_copy(node)
        elif event.name == BOOTSTRAP_GIVEN_UP:
            self._baselines.give_up(node)
        elif event.name == MEMBER_REMOVED:
            # The removed member may have had the only copy of some keys.
            self._required.limit_to_keys_of(node)

    def on_serving(self, node: str, known: set[str]) -> None:
        """Check rule 1. ``known`` names the node's seeds and the members that it knows."""
        missing = self._baselines.start_serving(node, known)
        if missing:
            raise self.fail(f"{node} serves, and lacks {len(missing)} keys that others held: {missing[:3]}")

    def on_bootstrap_state(self, node: str, state: BootstrapState) -> None:
        """Check rule 2."""
        self._required.update(node, state)
        if state.is_incomplete:
            return
        missing = self._oracle.missing_keys(node, self._required.complete(node))
        if missing:
            raise self.fail(f"{node} claims a complete copy, and lacks {len(missing)} keys: {missing[:3]}")

    def on_disk_replaced(self, node: str) -> None:
        self._required.handle_disk_replaced(node)
        self._baselines.handle_disk_replaced(node)

    def on_disk_damaged(self, node: str) -> None:
        self._baselines.handle_disk_damaged(node)
