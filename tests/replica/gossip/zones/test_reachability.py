"""Which member of another zone a node chooses for anti-entropy."""

from random import Random

from kvgossip.model.ids import Address
from kvgossip.replica.membership.zone_map import Reachability, ZoneMap, ZoneMember

MEMBERS = [ZoneMember(Address(f"n{number}:1"), "west") for number in range(4)]


def test_a_member_that_was_heard_recently_is_preferred_but_not_required() -> None:
    reachability = Reachability(1_000, Random(1))
    reachability.set_map(ZoneMap("east", MEMBERS))
    reachability.record_heard(MEMBERS[2].address, 0)
    assert {reachability.choose(MEMBERS, 999) for _ in range(40)} == {MEMBERS[2].address}
    assert {reachability.choose(MEMBERS, 1_000) for _ in range(40)} == {peer.address for peer in MEMBERS}
