"""The exception to the normal route that lets a node fetch the GC horizon of a new zone."""

from random import Random
from unittest.mock import Mock

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.membership.zone_map import ZoneMap, ZoneMember
from kvgossip.replica.repair.zones.router import ZoneRouter


@pytest.mark.parametrize("is_zone_new", [True, False])
def test_newer_horizon_bypasses_the_gateway_once_and_only_for_a_new_zone(is_zone_new: bool) -> None:
    gateway = ZoneMember(Address("b1:1"), "b", is_bootstrapped=not is_zone_new)
    peer = ZoneMember(Address("b2:1"), "b", is_bootstrapped=False)
    router = ZoneRouter(Tuning(), Random(0), Mock(), lambda: ZoneMember(Address("a1:1"), "a"), Mock())
    router.set_map(ZoneMap("a", [gateway, peer]), 0)
    router.handle_newer_horizon(peer.address)
    assert router.approve_outgoing(peer.address, 0) == is_zone_new
    assert not router.approve_outgoing(peer.address, 0)
