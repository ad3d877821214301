"""Zone-aware random peer selection: mostly from the local zone, with a bounded share from others.

Each pick goes to a random peer in another zone with probability ``CROSS_ZONE_SHARE``, regardless of the
zones' sizes. This bounds the share of probes and membership messages that cross zones, while every zone is
still reached by many paths. If the local zone has no eligible peer, one peer is picked from the others.
Without zones, all peers count as local. Writes cross zones through one receiver per zone instead
(``gossip/zones/``).

The cost depends on the number of peers drawn, not on the cluster size.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from random import Random

CROSS_ZONE_SHARE = 0.2


def choose_by_zone[T](
    rng: Random,
    same_zone: Sequence[T],
    other_zone: Sequence[T],
    *,
    count: int,
    is_eligible: Callable[[T], bool] = lambda _: True,
) -> list[T]:
    same_zone_picks = choose_at_random(rng, same_zone, count=count, is_eligible=is_eligible)
    if not other_zone:
        return same_zone_picks
    other_zone_count = sum(rng.random() < CROSS_ZONE_SHARE for _ in range(count)) if same_zone_picks else 1
    other_zone_picks = choose_at_random(rng, other_zone, count=other_zone_count, is_eligible=is_eligible)
    return same_zone_picks[: count - len(other_zone_picks)] + other_zone_picks


def choose_at_random[T](
    rng: Random, items: Sequence[T], *, count: int, is_eligible: Callable[[T], bool]
) -> list[T]:
    """Return up to ``count`` distinct eligible items, chosen uniformly."""
    return list(islice(filter(is_eligible, _in_random_order(rng, items)), count))


def _in_random_order[T](rng: Random, items: Sequence[T]) -> Iterator[T]:
    """Yield each item once, by a lazy Fisher-Yates shuffle that stores only the swaps."""
    moved: dict[int, int] = {}
    for last in range(len(items) - 1, -1, -1):
        index = rng.randrange(last + 1)
        yield items[moved.get(index, index)]
        moved[index] = moved.get(last, last)
