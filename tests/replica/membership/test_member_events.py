"""``member-changed`` says what has changed."""

from dataclasses import replace

import pytest

from kvgossip.model.ids import Address
from kvgossip.model.member import STOP_INCARNATION_STEP, Member
from kvgossip.model.redis_offer import RedisOffer, RedisRole
from kvgossip.replica.membership.peer_registry import member_event
from tests.replica.membership.swim.tables import LEFT, SwimNode, claim, member, record

OFFER = RedisOffer(1, RedisRole.STANDBY, 0, is_shared=False, listener=Address("n2:3"))
OLD = replace(member(2), tags=(("rack", "a"),), redis=OFFER)


def changes(node: SwimNode) -> list[str | int | None]:
    return [member_event(change).fields.get("changes") for change in node.take_changes()]


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (replace(OLD, health_problems=("disk-full",), entries=5), "troubles: none -> disk-full"),
        (replace(OLD, tags=(("spare", ""),)), "tags.rack: 'a' -> none; tags.spare: none -> ''"),
        (replace(OLD, peer=Address("x:1"), api="x:2"), "peer: n2:1 -> x:1; api: n2:2 -> x:2"),
        (replace(OLD, redis=OFFER._replace(role=RedisRole.MASTER)), "redis.role: standby -> master"),
        (replace(OLD, redis=OFFER._replace(version=2)), "redis: announced again"),
    ],
)
def test_only_the_differences_are_listed(new: Member, expected: str) -> None:
    node = SwimNode(1, OLD)
    node.table.merge_record(record(replace(new, version=2)), 0)
    assert changes(node) == [expected]


def test_a_change_between_left_and_stopped_is_described() -> None:
    node = SwimNode(1, OLD)
    for incarnation in (0, STOP_INCARNATION_STEP, STOP_INCARNATION_STEP + 1):
        node.table.merge_claim(claim(2, LEFT, incarnation=incarnation), 0)
    assert changes(node) == [None, "stopped: false -> true", "stopped: true -> false"]
