"""The base of the checkers whose invariants rely on the background cleanup of the version history.

The simulator gives a healed cluster time to clean up, and polls ``find_leftovers`` to see when it is done.
"""

from collections.abc import Iterator

from kvgossip.sim.world.checker import Checker, NodeState


class CleanupChecker(Checker):
    """Fails at the end of a run if ``find_leftovers`` finds anything on any disk.

    Disks are read through ``_oracle``, the simulator's own copy of everything that each node has committed.
    """

    def find_leftovers(self, node: str) -> Iterator[str]:
        """Describe each record on the disk of ``node`` that the cleanup has yet to deal with."""
        raise NotImplementedError

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            for leftover in self.find_leftovers(state.node):
                raise self.fail(f"at the end {state.node} still has {leftover}")
