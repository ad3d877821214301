"""A node as a memoized state machine.

A ``View`` identifies a node's state. To apply an input to it, the inputs that first led to that view are
replayed on a new node, or just its startup if that has the same result.
"""

from functools import cache

from kvgossip.model.member import AccountMode
from tests.security.histories.node import Node, View
from tests.security.histories.product import Product
from tests.simulation.world.mutant import Mutant


class Machine:
    def __init__(self, mutant: Mutant | None = None) -> None:
        self.product = Product(mutant)
        self._inputs: dict[View, tuple] = {}
        self.call = cache(self._call)

    def apply(self, view: View | None, *step: object) -> View:
        return self.call(view, *step)[0]

    def _call(self, view: View | None, *step: object) -> tuple[View, object]:
        """Call the ``Node`` method that ``step`` names with its arguments. Return the view and the result."""
        inputs = (step,) if view is None else (*self._inputs[view], step)
        node = Node(self)
        for method, *arguments in inputs:
            result = getattr(node, method)(*arguments)
        after = node.view()
        if after not in self._inputs:
            self._inputs[after] = inputs
            if view is not None and after.mode is AccountMode.CLUSTER:
                shortcut = ("resume", after.file, after.cluster, after.rows, after.disk)
                if self.apply(None, *shortcut) == after:
                    self._inputs[after] = (shortcut,)
        return after, result
