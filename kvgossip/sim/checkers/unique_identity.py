"""At the end, no two nodes share a replica ID or writer ID, even if disks were cloned.

``DurableBeforeSeen`` checks that no dot identifies two different writes.

The replica ID identifies a node's data directory, and the writer ID is the actor in the dots that it issues.
A clone starts with both IDs of the original on its disk, and must replace them.
"""

from kvgossip.sim.world.checker import Checker, NodeState


class OneIdentityEach(Checker):
    """Checks that replica IDs and writer IDs are unique at the end of a run."""

    def on_settled(self, states: list[NodeState]) -> None:
        for attribute in ("replica", "writer"):
            owners: dict[int, str] = {}
            for state in states:
                identity = getattr(state, attribute)
                other = owners.setdefault(identity, state.node)
                if other != state.node:
                    raise self.fail(f"{state.node} and {other} have one {attribute} id, {identity:016x}")
