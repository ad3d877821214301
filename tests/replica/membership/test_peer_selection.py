"""Peers are usually chosen within the zone, at a bounded rate across zones, and every zone by many paths."""

from collections import Counter
from collections.abc import Sequence
from random import Random

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.membership.peer_selection import CROSS_ZONE_SHARE, choose_by_zone

SAME_ZONE = tuple(Address(f"near{i}:1") for i in range(8))
OTHER_ZONE = tuple(Address(f"far{i}:1") for i in range(16))


def test_cross_zone_share_is_independent_of_the_zone_sizes() -> None:
    rng = Random(1)
    chosen = [c for _ in range(5_000) for c in choose_by_zone(rng, SAME_ZONE, OTHER_ZONE, count=4)]
    assert sum(c in OTHER_ZONE for c in chosen) / len(chosen) == pytest.approx(CROSS_ZONE_SHARE, abs=0.02)


def test_picks_are_distinct_and_cover_a_small_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvgossip.replica.membership.peer_selection.CROSS_ZONE_SHARE", 1.0)
    rng = Random(2)
    for _ in range(100):
        chosen = choose_by_zone(rng, SAME_ZONE[:2], OTHER_ZONE[:1], count=4)
        assert sorted(chosen) == sorted((*SAME_ZONE[:2], OTHER_ZONE[0]))


def test_without_zones_the_choice_is_uniform() -> None:
    rng = Random(3)
    counts = Counter(c for _ in range(8_000) for c in choose_by_zone(rng, SAME_ZONE, (), count=1))
    assert min(counts.values()) > 850
    assert max(counts.values()) < 1_150


def test_alone_in_its_zone_a_node_talks_to_the_others() -> None:
    assert len(choose_by_zone(Random(4), (), OTHER_ZONE, count=4)) == 1


def test_only_eligible_peers_are_chosen_and_uniformly() -> None:
    rng = Random(5)
    counts = Counter(
        c
        for _ in range(8_000)
        for c in choose_by_zone(rng, OTHER_ZONE, (), count=2, is_eligible=lambda a: a in OTHER_ZONE[:8])
    )
    assert set(counts) == set(OTHER_ZONE[:8])
    assert min(counts.values()) > 1_800
    assert max(counts.values()) < 2_200


class _CountingSequence(Sequence[int]):
    """A sequence of 100,000 numbers that counts its accesses."""

    access_count = 0

    def __len__(self) -> int:
        return 100_000

    def __getitem__(self, index: int) -> int:  # type: ignore[override]
        self.access_count += 1
        return index


def test_selection_reads_only_the_items_that_it_draws() -> None:
    numbers = _CountingSequence()
    for seed in range(20):
        choose_by_zone(Random(seed), numbers, (), count=4, is_eligible=lambda n: n % 2 == 0)
    assert numbers.access_count < 20 * 32
