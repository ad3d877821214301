"""Dividing the cases of an expensive test between ``make test``, the slow suites and ``extended``.

A parameter's value is an *amount* if it is a number or a sequence of numbers, such as a seed, a size or a
delay. Any other value is a *kind*, such as a fault, a scenario, a release or a mutant. CI runs each kind at
least once, but not with each amount or in each combination. ``kinds("name")`` marks a test whose parameter
has numbers that stand for kinds.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable
from hashlib import sha256
from random import Random

import pytest

CI_CASES_MIN = 2
"""CI runs at least this many cases of a test, including those of ``make test``."""


def long(*values: object) -> object:
    """A case for ``parametrize`` that only the slow suites run."""
    return pytest.param(*values, marks=pytest.mark.long)


def mark_unsampled_cases(items: Iterable[pytest.Item]) -> None:
    """Add the marker ``long`` to all but ``count`` cases of each test that is marked ``sampled(count)``.

    The sample is the same in every run. A fixed stride would miss whole columns of a parameter grid.
    """
    tests: dict[tuple[str, int], list[pytest.Item]] = defaultdict(list)
    for item in items:
        if (marker := item.get_closest_marker("sampled")) and not item.get_closest_marker("long"):
            tests[item.nodeid.partition("[")[0], marker.args[0]].append(item)
    for (_, count), cases in tests.items():
        Random(0).shuffle(cases)
        for case in cases[count:]:
            case.add_marker(pytest.mark.long)


def mark_surplus_cases(items: Iterable[pytest.Item]) -> None:
    """Add the marker ``extended`` to the ``long`` cases that add no kind to the other cases of their test.

    At least one ``long`` case of each test stays, and so does every case that is marked ``every_case``.
    """
    for cases in _group_by_test(item for item in items if not item.get_closest_marker("extended")):
        surplus = [case for case in cases if _is_long(case) and not case.get_closest_marker("every_case")]
        if not surplus:
            continue
        kinds = {case: _kinds_of(case) for case in cases}
        kept = set(cases).difference(surplus)
        missing = set().union(*kinds.values()).difference(*(kinds[case] for case in kept))
        while surplus and (missing or len(kept) < CI_CASES_MIN or not any(map(_is_long, kept))):
            best = max(surplus, key=lambda case: len(kinds[case] & missing))
            surplus.remove(best)
            kept.add(best)
            missing -= kinds[best]
        for case in surplus:
            case.add_marker(pytest.mark.extended)


def one_case_of_each_test(items: Iterable[pytest.Item]) -> set[pytest.Item]:
    return {cases[0] for cases in _group_by_test(items)}


def _group_by_test(items: Iterable[pytest.Item]) -> Iterable[list[pytest.Item]]:
    """Order each test's cases by a hash of their names, so that a new case does not reorder the others."""
    tests: dict[str, list[pytest.Item]] = defaultdict(list)
    for item in sorted(items, key=lambda item: sha256(item.name.encode()).digest()):
        tests[item.nodeid.partition("[")[0]].append(item)
    return tests.values()


def _is_long(case: pytest.Item) -> bool:
    return case.get_closest_marker("long") is not None


def _kinds_of(case: pytest.Item) -> set[tuple[str, Hashable]]:
    parameters = case.callspec.params if hasattr(case, "callspec") else {}
    declared = {name for marker in case.iter_markers("kinds") for name in marker.args}
    return {
        (
            name,
            value if isinstance(value, str | bytes | int | float) else id(value),
        )  # not every value is hashable
        for name, value in parameters.items()
        if name in declared or not _is_amount(value)
    }


def _is_amount(value: object) -> bool:
    if isinstance(value, tuple | list):
        return bool(value) and all(map(_is_amount, value))
    return type(value) in (int, float)  # bools and enums are kinds
