"""``kv``: which of two writes wins, on every node and in either order of arrival."""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp, timestamp_at
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId

WALL_MS = 1_700_000_000_000


def test_the_greater_stamp_wins() -> None:
    earlier = LwwRegister(Dot(ReplicaId(2), 7), timestamp_at(WALL_MS), Value(b"z"))
    for later in (
        LwwRegister(Dot(ReplicaId(1), 1), Timestamp(timestamp_at(WALL_MS) + 1), Value(b"a")),
        LwwRegister(Dot(ReplicaId(1), 1), timestamp_at(WALL_MS + 1), None),
    ):
        assert earlier.merge(later) is later
        assert later.merge(earlier) is later


def test_equal_stamps_are_decided_by_replica_then_tombstone_then_value() -> None:
    """Compared by stamp alone the merge would not commute once a node reissues a stamp."""
    timestamp = timestamp_at(WALL_MS)
    rising = [
        LwwRegister(Dot(ReplicaId(1), 9), timestamp, None),
        LwwRegister(Dot(ReplicaId(2), 1), timestamp, Value(b"a")),
        LwwRegister(Dot(ReplicaId(2), 1), timestamp, Value(b"a", "text/plain")),
        LwwRegister(Dot(ReplicaId(2), 1), timestamp, Value(b"a", "text/plain", 5)),
        LwwRegister(Dot(ReplicaId(2), 1), timestamp, Value(b"b")),
        LwwRegister(Dot(ReplicaId(2), 1), timestamp, None),
        LwwRegister(Dot(ReplicaId(2), 2), timestamp, None),
        LwwRegister(Dot(ReplicaId(1), 1), Timestamp(timestamp + 1), Value(b"")),
    ]
    for i, low in enumerate(rising):
        for high in rising[i + 1 :]:
            assert low.merge(high) is high
            assert high.merge(low) is high
