"""Random choices of peers: most are of this node's zone, and a bounded share of other zones.

Each choice falls on another zone with the chance ``cross_zone_share``, whatever the sizes of the zones, and
there on a random peer. So a bounded share of probes and membership messages goes to other zones, and every
zone is reached by many paths. If no peer is near, one choice is made among the others. Without zones every
peer is near. Data takes a different route between zones (``protocol/cross_zone/``).

The cost of a choice depends on how many peers are drawn, not on how many there are. So passing on a rumor
that few nodes know takes no longer among a hundred thousand peers than among ten.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from random import Random
from typing import TypeVar

T = TypeVar("T")


def choose_by_zone(
    rng: Random,
    same_zone: Sequence[T],
    other_zone: Sequence[T],
    *,
    count: int,
    cross_zone_share: float,
    is_eligible: Callable[[T], bool] = lambda _: True,
) -> list[T]:
    """At most ``count`` items of ``near`` and ``far`` for which ``is_open`` is true, without repetition."""
    same_zone_picks = choose_at_random(rng, same_zone, count=count, is_eligible=is_eligible)
    if not other_zone:
        return same_zone_picks
    other_zone_count = sum(rng.random() < cross_zone_share for _ in range(count)) if same_zone_picks else 1
    other_zone_picks = choose_at_random(rng, other_zone, count=other_zone_count, is_eligible=is_eligible)
    return same_zone_picks[: count - len(other_zone_picks)] + other_zone_picks


def choose_at_random(
    rng: Random, items: Sequence[T], *, count: int, is_eligible: Callable[[T], bool]
) -> list[T]:
    """At most ``count`` items for which ``is_open`` is true, chosen uniformly and without repetition."""
    return list(islice(filter(is_eligible, _in_random_order(rng, items)), count))


def _in_random_order(rng: Random, items: Sequence[T]) -> Iterator[T]:
    """Each item once. Fisher and Yates' shuffle, of which only the moves are kept."""
    moved: dict[int, int] = {}
    for last in range(len(items) - 1, -1, -1):
        index = rng.randrange(last + 1)
        yield items[moved.get(index, index)]
        moved[index] = moved.get(last, last)
