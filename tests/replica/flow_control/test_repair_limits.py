"""What an exchange may use on the link to a peer."""

import pytest

from kvgossip.replica.flow_control.repair_limits import RepairLimits
from kvgossip.wire import messages
from tests.replica.manual_replica import ManualReplica


@pytest.mark.parametrize("obstacle", [None, "other zone", "own limit", "peer's limit"])
def test_leaf_ranges_need_a_current_peer_in_the_same_zone_without_a_limit(obstacle: str | None) -> None:
    peer = ManualReplica()
    limits = RepairLimits(
        10_000 if obstacle == "own limit" else 0,
        shares_zone=lambda _: False,
        is_cross_zone=lambda _: obstacle == "other zone",
    )
    assert not limits.link_to(peer.address).uses_leaf_ranges, "its bandwidth limit is unknown"
    info, cluster = peer.replica.local_member.replica_info(), peer.replica.peers.local_cluster.identity
    hello = messages.Hello(
        *(info, info, True, info.start_number, cluster.id, cluster.digest_seed),
        repair_bytes_per_s=10_000 if obstacle == "peer's limit" else 0,
    )
    limits.handle_hello(peer.address, hello)
    assert limits.link_to(peer.address).uses_leaf_ranges == (obstacle is None)
