"""A tombstone that is due for GC overrides the writes of its horizon, and no later ones."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.merging.stale_filter import _would_delete_newer_write

OLD_NODE, NEW_NODE = ReplicaId(1), ReplicaId(2)
DELETED = LwwRegister(Dot(OLD_NODE, 1), timestamp_at(1_000), Value(b"1"))
TOMBSTONE = LwwRegister(Dot(OLD_NODE, 3), timestamp_at(2_000), None)
RESET = CounterShard(OLD_NODE, 2, 5, timestamp_at(1_500), 0, 0).after_reset()
SLOW = LwwRegister(Dot(NEW_NODE, 1), timestamp_at(500), Value(b"2"))
INCREMENT = CounterShard(NEW_NODE, 2, 1, timestamp_at(600), 0, 0)
HORIZON = GcHorizon(2, NodeClock().with_dots([DELETED.dot, RESET.dot, TOMBSTONE.dot]), timestamp_at(3_000))
CASES = {
    "slow-put": (SLOW, TOMBSTONE, True),
    "slow-delete": (SLOW.without_value(), TOMBSTONE, True),
    "slow-put-and-increment": (CounterEntry(SLOW, (INCREMENT,), None), TOMBSTONE, True),
    "deleted-counter": (SLOW, CounterEntry(TOMBSTONE, (RESET,), None), True),
    "value-that-the-delete-saw": (DELETED, TOMBSTONE, False),
    "expired-copy-of-the-value": (DELETED, DELETED.without_value(), False),
    "winner-that-the-sender-needs": (SLOW._replace(timestamp=timestamp_at(4_000)), TOMBSTONE, False),
}


@pytest.mark.parametrize(("local", "tombstone", "is_skipped"), CASES.values(), ids=list(CASES))
def test_leftover_tombstone_is_skipped_only_for_a_write_after_its_horizon(
    local: Entry, tombstone: Entry, is_skipped: bool
) -> None:
    assert HORIZON.can_collect(tombstone)
    assert _would_delete_newer_write(local, tombstone, HORIZON) == is_skipped
