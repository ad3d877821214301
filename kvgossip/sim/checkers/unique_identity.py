"""At the end no two nodes are one member or write under one id, whatever was copied.

``DurableBeforeSeen`` checks that no dot names two writes.
"""

from kvgossip.sim.world.checker import Checker, NodeState


class OneIdentityEach(Checker):
    def on_settled(self, states: list[NodeState]) -> None:
        for what in ("replica", "writer"):
            owners: dict[int, str] = {}
            for state in states:
                found = getattr(state, what)
                other = owners.setdefault(found, state.node)
                if other != state.node:
                    raise self.fail(f"{state.node} and {other} have one {what} id, {found:016x}")
