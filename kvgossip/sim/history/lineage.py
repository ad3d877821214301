"""The true parent of every ``kv`` write, taken from its node's staged state and never from a record."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.record import VersionId
from kvgossip.model.ids import Key, Kind
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Outcomes, Ticket, Written
from kvgossip.node.replica import Replica
from kvgossip.node.write_path.operations import Write
from kvgossip.sim.world.history import Operation, Outcome


class TrueWrite(NamedTuple):
    """If the key had no row, ``parent`` is the latest write of it that the node had seen."""

    operation: Operation
    parent: VersionId | None
    had_row: bool


class Lineage:
    def __init__(self) -> None:
        self._writes: defaultdict[Key, dict[VersionId, TrueWrite]] = defaultdict(dict)

    def write(
        self, replica: Replica, operations: Sequence[Operation], writes: Sequence[Write], now: Now
    ) -> Ticket:
        """Submit writes, each under the number of its operation as the account, and note their parents."""
        staging, held = replica._staging, dict[Key, VersionId]()
        seen = staging.clock
        for key in [write.key for write in writes if write.key[0] == Kind.KV]:
            if (data := staging.find(key)) is not None:
                entry = decode_entry(key, data)
                assert isinstance(entry, LwwRegister)
                held[key] = VersionId(entry.stamp, entry.dot)
        named = [
            write._replace(account=str(one.number)) for write, one in zip(writes, operations, strict=True)
        ]
        ticket = replica.write(named, now)
        result = dict(staging._gathering.results[-1:]).get(ticket)
        outcomes = result.of_each if isinstance(result, Outcomes) else ()
        for operation, outcome in zip(operations, outcomes, strict=False):
            key = operation.key
            if isinstance(outcome, Written) and key[0] == Kind.KV:
                version = VersionId(outcome.stamp, outcome.dot)
                parent = held.get(key) or max(
                    (one for one in self.of_key(key) if one < version and seen.covers(one.dot)), default=None
                )
                self._writes[key][version] = TrueWrite(operation, parent, key in held)
                held[key] = version
        return ticket

    def of_key(self, key: Key) -> dict[VersionId, TrueWrite]:
        """The writes of a key that were not refused, whether they became durable or not."""
        writes = self._writes[key].items()
        return {version: one for version, one in writes if one.operation.outcome is not Outcome.REFUSED}

    def line_of(self, key: Key, version: VersionId | None) -> Iterator[VersionId]:
        """A write and its ancestors, latest first."""
        while version is not None:
            yield version
            version = self._writes[key][version].parent
