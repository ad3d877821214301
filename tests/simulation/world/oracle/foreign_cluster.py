"""Records which simulated nodes are outside the cluster under test.

A fault stops a node and starts an unrelated cluster at its address, to test that the two clusters share no
data (``faults/operator.py``). The checkers tell from a write's writer ID which cluster it came from.
"""

from kvgossip.model.ids import ReplicaId


class ForeignCluster:
    def __init__(self) -> None:
        self.nodes: set[str] = set()
        self.undecided_nodes: set[str] = set()
        """Those of ``nodes`` that know nodes of both clusters, and may legitimately join either."""
        self.writers: set[ReplicaId] = set()
        """The writer IDs whose writes must stay out of the cluster under test."""
        self.undecided_writers: set[ReplicaId] = set()
        """The writer IDs of undecided nodes, whose writes may appear in either cluster."""

    def record_writer(self, writer: ReplicaId, node: str) -> None:
        if node in self.undecided_nodes:
            self.undecided_writers.add(writer)
        elif node in self.nodes:
            self.writers.add(writer)

    def must_stay_apart(self, node: str) -> bool:
        return node in self.nodes and node not in self.undecided_nodes
