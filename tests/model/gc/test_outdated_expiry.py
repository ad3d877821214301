"""A collected TTL is outdated only if merging it again could expire data."""

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.crdt.expiry import next_expiry
from kvgossip.model.gc.outdated_expiry import is_outdated
from kvgossip.model.ids import ReplicaId


@pytest.mark.parametrize(("ends_ms", "leaves_gap"), [(150, True), (250, False)])
def test_earlier_ttl_is_outdated_only_if_it_ends_before_the_current_one_begins(
    ends_ms: int, leaves_gap: bool
) -> None:
    earlier = next_expiry(None, Dot(ReplicaId(1), 1), timestamp_at(100), ends_ms, wall_ms=100)
    current = next_expiry(None, Dot(ReplicaId(2), 1), timestamp_at(200), 900, wall_ms=200)
    assert is_outdated(current, earlier, lambda dot: True) == leaves_gap
