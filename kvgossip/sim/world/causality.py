"""Decides whether a value of a multi-value register was legitimately overwritten or was lost.

Causal contexts and version vectors are under test, so they cannot serve as evidence. Instead, each operation
records the values that its client had observed (``ClientWrite.observed``). An entry has *seen* a value if its
version vector covers the value's dot. The entry may then lack the value only if a client observed that value,
directly or transitively, and then wrote. For example, a client reads X and writes Y, so Y may replace X.
Another client reads Y and writes Z, so Z may replace both.

There are three exceptions: a delete without a context removes whatever its node stored, a value may expire,
and a value may be replaced by an equal one. If the outcome of a write is unknown, both outcomes are allowed.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.sim.world.history import ClientWrite, History, WriteOutcome, content_of
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle
from kvgossip.sim.world.registers import Register

EXPIRY_SLACK_MS = 6_000
"""How far a node's clock may differ from the others' without being corrected."""


class Causality:
    """Detects lost updates in a run, using the client history and the disk oracle.

    The disk oracle is the simulator's own record of what became durable (``sim/world/oracle``).
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        self._history = history
        self._oracle = oracle
        self._replaced_by: dict[tuple[Key, Dot], ClientWrite] = {}
        """Caches the operation that was last found to have replaced each dot."""

    def is_lost(self, key: Key, dot: Dot, value: Value | None, entry: Register) -> bool:
        """Return True if ``entry`` has neither the value of ``dot`` nor a legitimate replacement.

        ``entry`` must have seen ``dot``. A delete has no value to lose; ``NoResurrection`` checks deletes.
        """
        if value is None or not isinstance(entry, MvRegister):
            return False
        for sibling in entry.siblings:
            if sibling.dot == dot:
                return False
            # An equal value that expires no earlier may have taken its place.
            if sibling.value is not None and sibling.value.subsumes(value):
                return False
        # The value may have expired on some node's clock. An ``expires_ms`` of 0 means no TTL.
        if 0 < value.expires_ms <= self._history.wall_ms() + EXPIRY_SLACK_MS:
            return False
        cached = self._replaced_by.get((key, dot))
        if cached is not None and self._has_replaced(cached, dot, value, entry):
            return False
        for operation in self._history.of_key(key):
            if self._has_replaced(operation, dot, value, entry):
                self._replaced_by[key, dot] = operation
                return False
        return True

    def _has_replaced(self, operation: ClientWrite, dot: Dot, value: Value, entry: MvRegister) -> bool:
        """Return True if ``operation`` justifies that ``entry`` lacks ``value``, the write of ``dot``."""
        if operation.outcome is WriteOutcome.REJECTED:
            return False
        if operation.is_blind_delete:
            return self._may_have_deleted(operation, dot, entry)
        return content_of(value) in operation.observed and self._may_be_applied(operation, entry)

    def _may_be_applied(self, operation: ClientWrite, entry: MvRegister) -> bool:
        """Return True if ``entry`` has, or may have, the effect of ``operation``.

        Only an acknowledgment reveals the operation's dot. Without one, the operation is matched by value
        against the writes that became durable.
        """
        if operation.was_acked:
            return entry.version_vector.covers(operation.dot)
        if operation.value is None:
            return True  # a delete leaves no trace once another write has replaced it
        return any(
            write.value == operation.value and entry.version_vector.covers(write.dot)
            for write in self._oracle.of_key(operation.key)
        )

    def _may_have_deleted(self, operation: ClientWrite, dot: Dot, entry: MvRegister) -> bool:
        """Return True if a delete without a context may have removed ``dot``.

        Such a delete covers whatever its node stored. If it was never acknowledged, it may have left no
        trace, because a later write on that node replaces the tombstone.
        """
        # ``written`` is the acknowledgment. Its causal context shows what the delete covered.
        if operation.written is not None:
            assert operation.written.context is not None
            return operation.written.context.covers(dot) and entry.version_vector.covers(operation.dot)
        # Without a response, the delete's dot is unknown. Assume that ``entry`` includes the delete if the
        # deleting node has written the key since the request was sent, when it held ``operation.before``.
        before = VersionVector()
        if isinstance(operation.before, MvRegister):
            before = operation.before.version_vector
        now = entry.version_vector
        own_writers = [writer for writer in now.intervals if self._oracle.is_issuer(operation.node, writer)]
        return any(now.max_counter(writer) > before.max_counter(writer) for writer in own_writers)
