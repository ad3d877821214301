"""At the end no two nodes are one member or write under one id, whatever was copied.

``DurableBeforeSeen`` checks that no dot names two writes.
"""

from kvgossip.sim.world.checker import Checker, NodeState


class OneIdentityEach(Checker):
    def on_settled(self, states: list[NodeState]) -> None:
        for attribute in ("replica", "writer"):
            owners: dict[int, str] = {}
            for state in states:
                identity = getattr(state, attribute)
                other = owners.setdefault(identity, state.node)
                if other != state.node:
                    raise self.fail(f"{state.node} and {other} have one {attribute} id, {identity:016x}")
