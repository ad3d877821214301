"""No lost updates: only a client that has observed an ``mv`` value can overwrite it.

Whenever a row changes, every value that it contained or claims to have seen must still be present, or must
have been legitimately replaced (see ``sim/world/causality.py``).

For ``kv`` keys, one total order decides which write is lost, and a row may only move up in it. This checker
covers merges, and ``WritesSupersede`` covers local writes.

This is guarantee 4 in docs/start/concepts.md. An ``mv`` key is a multi-value register, and a ``kv`` key is a
last-write-wins register. A row has *seen* a write if its version vector covers the write's dot.
"""

from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key
from kvgossip.sim.world.checker import Checker, NodeState
from kvgossip.sim.world.history import WriteOutcome
from kvgossip.sim.world.lww_order import has_regressed
from kvgossip.sim.world.oracle.disk_oracle import DurableBatch


class NoUnseenLoss(Checker):
    """Checks that no sibling is dropped unobserved, and that no merge moves an LWW register backward."""

    def on_durable(self, durable: DurableBatch) -> None:
        # The logical rows include the key's garbage-collected tombstones, so that GC does not look like a
        # loss. ``with_collected`` does the same for the final rows.
        for change in durable.changes:
            key, old, new = change.key, change.logical_before, change.logical_after
            if isinstance(new, MvRegister):
                if isinstance(old, MvRegister):
                    self._check_change(durable.node, key, old, new)
                self._check_known(durable.node, key, new)
            elif has_regressed(old, new) and not self._oracle.is_issued_in(durable, new.dot):
                raise self.fail(f"{durable.node} merged {old} of {key!r} to a lesser {new}")

    def on_settled(self, states: list[NodeState]) -> None:
        for state in states:
            for key, entry in state.rows.items():
                merged = self._oracle.gc_log.with_collected(key, entry)
                if isinstance(merged, MvRegister):
                    self._check_known(state.node, key, merged)

    def _check_change(self, node: str, key: Key, old: MvRegister, new: MvRegister) -> None:
        if not new.version_vector.includes(old.version_vector):
            raise self.fail(f"what {node} has seen of {key!r} went back: {old} and then {new}")
        for sibling in old.siblings:
            dot, value = sibling.dot, sibling.value
            if self._causality.is_lost(key, dot, value, new):
                raise self.fail(f"{node} dropped {dot} of {key!r}, {value}: no observer overwrote it")

    def _check_known(self, node: str, key: Key, entry: MvRegister) -> None:
        """Check that every acknowledged write that the entry has seen is there, or was replaced."""
        for operation in self._history.of_key(key):
            if operation.outcome is not WriteOutcome.ACKED or not entry.version_vector.covers(operation.dot):
                continue
            if self._causality.is_lost(key, operation.dot, operation.value, entry):
                problem = f"{node} has seen {operation} and does not show it"
                raise self.fail(f"{problem}, and no observer overwrote it: {entry}")
