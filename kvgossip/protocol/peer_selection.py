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
    near: Sequence[T],
    far: Sequence[T],
    *,
    count: int,
    far_share: float,
    is_open: Callable[[T], bool] = lambda _: True,
) -> list[T]:
    """At most ``count`` items of ``near`` and ``far`` for which ``is_open`` is true, without repetition."""
    near_drawn = choose_at_random(rng, near, count=count, is_open=is_open)
    if not far:
        return near_drawn
    far_count = sum(rng.random() < far_share for _ in range(count)) if near_drawn else 1
    far_drawn = choose_at_random(rng, far, count=far_count, is_open=is_open)
    return near_drawn[: count - len(far_drawn)] + far_drawn


def choose_at_random(rng: Random, items: Sequence[T], *, count: int, is_open: Callable[[T], bool]) -> list[T]:
    """At most ``count`` items for which ``is_open`` is true, chosen uniformly and without repetition."""
    return list(islice(filter(is_open, _in_random_order(rng, items)), count))


def _in_random_order(rng: Random, items: Sequence[T]) -> Iterator[T]:
    """Each item once. Fisher and Yates' shuffle, of which only the moves are kept."""
    moved: dict[int, int] = {}
    for last in range(len(items) - 1, -1, -1):
        index = rng.randrange(last + 1)
        yield items[moved.get(index, index)]
        moved[index] = moved.get(last, last)
