"""A conditional write succeeds if and only if its precondition holds when its node evaluates it.

The node evaluates preconditions against its latest state, including uncommitted writes. A *version* is
identified by its ETag, the digest of the row, and never returns once it has been replaced. Therefore:

* Of several writes on one node that require the same version of a key, at most one succeeds.
* A successful write that requires the key to be absent must have created it.
* A write must not be rejected if the required version was on disk from invocation to response.

If the required version arrived from a peer only after the invocation, a rejection is allowed, because the
node may have evaluated the precondition first.
"""

from typing import NamedTuple

from kvgossip.node.interface.results import RejectReason
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.history import ClientWrite, History
from kvgossip.sim.world.oracle.disk_oracle import DiskOracle
from kvgossip.sim.world.oracle.disk_view import writes_in


class _Version(NamedTuple):
    node: str
    key: bytes
    etag: str


class PreconditionsHold(Checker):
    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._replaced_by: dict[_Version, ClientWrite] = {}

    def on_disk_replaced(self, node: str) -> None:
        """Forget the node's writes, because a restored disk can bring a replaced version back."""
        for version in [version for version in self._replaced_by if version.node == node]:
            del self._replaced_by[version]

    def on_acked(self, operation: ClientWrite) -> None:
        condition = operation.condition
        if condition is None:
            return
        assert operation.written is not None
        if condition.if_none_match == ("*",) and not operation.written.created:
            raise self.fail(f"{operation} required that there be no value, and replaced one")
        for etag in condition.if_match or ():
            version = _Version(operation.node, operation.key, etag)
            first = self._replaced_by.setdefault(version, operation)
            if first is not operation:
                raise self.fail(f"{operation} and {first} both replaced the same version {etag}")

    def on_rejected(self, operation: ClientWrite) -> None:
        if operation.rejection is not RejectReason.PRECONDITION_FAILED:
            return
        condition = operation.condition
        if condition is None:
            raise self.fail(f"{operation} had no precondition, and was rejected for one")
        disk = self._oracle.disks[operation.node]
        row = disk.rows.get(operation.key)
        if row is None:
            return
        values = [write.value for write in writes_in(operation.key, row) if write.value]
        if not values or any(value.expires_ms for value in values):
            return  # there may be no live value, in which case no ETag matches
        stored_etag = f"{disk.row_digests[operation.key]:032x}"
        # ``version_before`` is the ETag at invocation. If it is unchanged, that version was stored
        # throughout.
        if stored_etag == operation.version_before and stored_etag in (condition.if_match or ()):
            raise self.fail(f"{operation} was rejected, although {stored_etag} is what its node holds")
