"""Nodes and clusters keep their identities apart."""

from kvgossip.model.crdt.lww_register import LwwRegister
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.oracle.disk_oracle import DurableBatch
from tests.simulation.world.registers import Register


class OneIdentityEach(Checker):
    """At the end, no two nodes share a replica ID or writer ID, although a clone starts with both.

    ``DurableBeforeSeen`` checks that no dot identifies two different writes.
    """

    def on_settled(self, states: list[NodeState]) -> None:
        for attribute in ("replica", "writer"):
            owners: dict[int, str] = {}
            for state in states:
                identity = getattr(state, attribute)
                other = owners.setdefault(identity, state.node)
                if other != state.node:
                    raise self.fail(f"{state.node} and {other} have one {attribute} id, {identity:016x}")


class ClustersStayApart(Checker):
    """Independently created clusters share no data unless an operator joins them.

    This must hold even if they have the same name and secret, and one uses the address of a former member of
    the other. A third node may also have seeds in both. Each stored value is traced to a cluster by its
    writer ID. Undecided nodes and writers are not checked.
    """

    def on_durable(self, durable: DurableBatch) -> None:
        if durable.node in self._oracle.foreign.undecided_nodes:
            return
        is_foreign = durable.node in self._oracle.foreign.nodes
        for change in durable.changes:
            for writer in _writers(change.stored_after):
                if writer in self._oracle.foreign.undecided_writers:
                    continue
                if (writer in self._oracle.foreign.writers) != is_foreign:
                    raise self.fail(
                        f"{durable.node} holds {change.stored_after} of {change.key!r} from another cluster"
                    )


def _writers(entry: Register) -> list[int]:
    """Return the writers of the values. A client's causal context may legitimately name others."""
    return [entry.dot.writer] if isinstance(entry, LwwRegister) else [s.dot.writer for s in entry.siblings]
