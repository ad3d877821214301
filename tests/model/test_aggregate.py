"""Push-sum mass: conservation, validation, and the estimates derived from it."""

from dataclasses import replace
from math import inf, nan

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import EncodingError
from kvgossip.model.aggregate import COUNT_MAX, MASS_MIN, METRICS, NO_MASS, Estimate, Mass, initial_mass
from kvgossip.model.member import METRIC_VALUE_MAX, Load
from tests.model.strategies import LAWS

numbers = st.sampled_from([0, 1, 2, 1_000, 1 << 53, METRIC_VALUE_MAX])
loads = st.builds(Load, *(numbers for _ in METRICS))
initial_masses = st.builds(
    lambda load, is_starter: initial_mass(load, is_starter=is_starter), loads, st.booleans()
)


def blend(masses: list[Mass], halvings: list[int]) -> Mass:
    """Mix masses as several gossip rounds would."""
    total = NO_MASS
    for mass, count in zip(masses, halvings, strict=False):
        for _ in range(count):
            mass = mass.halved()
        total = total.plus(mass)
    return total


blends = st.builds(
    blend,
    st.lists(initial_masses, min_size=1, max_size=5),
    st.lists(st.integers(0, 99), min_size=5, max_size=5),
)


@LAWS
@given(blends)
def test_halving_conserves_mass(mass: Mass) -> None:
    assert mass.halved().plus(mass.halved()) == mass


@LAWS
@given(blends, blends)
def test_addition_is_commutative_with_an_identity(one: Mass, two: Mass) -> None:
    assert one.plus(two) == two.plus(one)
    assert one.plus(NO_MASS) == one


@LAWS
@given(blends)
def test_mass_of_correct_nodes_is_always_valid(mass: Mass) -> None:
    mass.check()


BLEND = Mass(0.5, 2.0, (8.0,) * 5, (3,) * 5, (5,) * 5)


@pytest.mark.parametrize(
    "changed",
    [
        {"weight": nan},
        {"weight": inf},
        {"weight": -1.0},
        {"weight": COUNT_MAX * 2},
        {"weight": MASS_MIN / 2},
        {"count": 0.0},
        {"count": nan},
        {"count": -2.0},
        {"count": inf},
        {"count": COUNT_MAX * 2, "sums": (COUNT_MAX * 8,) * 5},
        {"count": MASS_MIN / 2},
        {"sums": (nan,) * 5},
        {"sums": (-8.0,) * 5},
        {"sums": (5.9,) * 5},
        {"sums": (10.1,) * 5},
        {"sums": (8.0, 8.0, 8.0, 8.0, 1e300)},
        {"least": (5,) * 5},
        {"least": (6,) * 5, "greatest": (5,) * 5},
        {"greatest": (3,) * 5},
    ],
    ids=str,
)
def test_impossible_mass_is_rejected(changed: dict[str, object]) -> None:
    BLEND.check()
    with pytest.raises(EncodingError):
        replace(BLEND, **changed).check()  # type: ignore[arg-type]


def estimate(mass: Mass, *seen: Mass, member_count: int = 4, changed_count: int = 0) -> Estimate:
    return Estimate(7, 1_000, mass, seen, member_count, changed_count)


def test_an_estimate_is_read_from_the_ratios() -> None:
    """A count of 2 at a weight of 0.5 means four nodes."""
    result = estimate(BLEND).aggregate("keys", 1_500)
    assert (result.count, result.sum, result.average, result.minimum, result.maximum) == (4, 16, 4, 3, 5)
    assert (result.metric, result.error, result.epoch, result.age_ms) == ("keys", 0, 7, 500)


def test_error_is_twice_the_spread_of_recent_estimates() -> None:
    seen = replace(BLEND, weight=0.4)
    assert estimate(BLEND, seen).aggregate("keys", 0).error == pytest.approx(0.5)
    assert estimate(BLEND, replace(BLEND, weight=0.0)).aggregate("keys", 0).error == 0


def test_error_assumes_the_maximum_for_each_uncertain_node() -> None:
    """One of four, whose value may be 5 where the average is 4."""
    assert estimate(BLEND, member_count=5).aggregate("keys", 0).error == pytest.approx(5 / 16)
    assert estimate(BLEND, member_count=3).aggregate("keys", 0).error == pytest.approx(5 / 16)
    assert estimate(BLEND, changed_count=2).aggregate("keys", 0).error == pytest.approx(10 / 16)
    nothing = replace(BLEND, sums=(0.0,) * 5, least=(0,) * 5)
    assert estimate(nothing, member_count=5).aggregate("keys", 0).error == pytest.approx(1 / 4)


def test_estimate_far_from_the_member_count_is_implausible() -> None:
    assert estimate(BLEND, member_count=7).is_plausible
    assert not estimate(BLEND, member_count=8).is_plausible
    assert not estimate(BLEND, member_count=2).is_plausible
    assert not estimate(replace(BLEND, weight=0.0)).is_plausible
    assert not estimate(replace(BLEND, weight=MASS_MIN)).is_plausible
