"""The split of a zone into groups, and each member's relays and successors."""

from collections import Counter

import pytest

from kvgossip.model.ids import Address
from kvgossip.protocol.replication_log.groups import split_into_groups, successors_of


def members(count: int) -> list[Address]:
    return [Address(f"10.0.{number // 256}.{number % 256}:7701") for number in range(count)]


@pytest.mark.parametrize(
    ("count", "limit", "sizes"),
    [
        (1, 32, [1]),
        (33, 32, [33]),
        (34, 32, [5, 6, 6, 5, 6, 6]),
        (256, 32, [16] * 16),
        (289, 32, [17] * 17),
        (290, 32, None),
        (4, 2, [2, 2]),
        (5, 2, None),
    ],
)
def test_group_sizes(count: int, limit: int, sizes: list[int] | None) -> None:
    groups = split_into_groups(members(count), limit)
    assert (groups and [len(group) for group in groups]) == sizes


def test_groups_do_not_depend_on_the_order_in_which_members_became_known() -> None:
    assert split_into_groups(members(40), 32) == split_into_groups(members(40)[::-1], 32)


@pytest.mark.parametrize("count", [34, 50, 128, 200, 256, 289])
def test_two_hops_cover_the_zone_and_share_the_work(count: int) -> None:
    groups = split_into_groups(members(count), 32)
    assert groups is not None
    plans = {member: successors_of(member, groups) for member in members(count)}
    jobs: Counter[Address] = Counter()
    for writer, (in_group, other_groups) in plans.items():
        relays = [group[0] for group in other_groups]
        jobs.update(relays)
        assert len(in_group) + len(relays) <= 32
        second_hop = [member for relay in relays for member in plans[relay].in_group]
        assert sorted([writer, *in_group, *relays, *second_hop]) == sorted(plans)
    assert len(jobs) == count
    assert max(jobs.values()) <= 1.5 * min(jobs.values())


def test_every_member_is_the_first_successor_of_another() -> None:
    groups = split_into_groups(members(40), 32)
    assert groups is not None
    assert {successors_of(member, groups).in_group[0] for member in members(40)} == set(members(40))
