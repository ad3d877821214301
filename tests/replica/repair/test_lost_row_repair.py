"""A row that is missing although the node clock covers it was lost, unless the peer is behind."""

import pytest

from tests.replica.manual_replica import kv
from tests.replica.repair.exchanges import exchange, two_nodes


@pytest.mark.parametrize("is_pushed", [True, False])
def test_lost_row_is_repaired_and_not_taken_for_a_collected_delete(is_pushed: bool) -> None:
    holder, damaged = two_nodes()
    dot = holder.write(kv("k"), b"v").dot
    damaged.replica.group_commit.stage_clock(holder.replica.group_commit.committed_clock)
    damaged.perform_effects()
    damaged.commit()
    assert damaged.replica.group_commit.committed_clock.covers(dot)
    assert damaged.bodies(kv("k")) == []
    exchange(*((holder, damaged) if is_pushed else (damaged, holder)))
    assert holder.bodies(kv("k")) == damaged.bodies(kv("k")) == [b"v"]
