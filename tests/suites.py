"""Puts single cases of a parametrized test into a later tier. CONTRIBUTING.md describes the tiers."""

from collections.abc import Iterable, Sequence

import pytest

_Case = type(pytest.param())


def slow(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.slow)


def nightly(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.nightly)


def cases(
    names: str | Sequence[str],
    values: Iterable[object],
    *,
    quick: int | None = None,
    ci: int | None = None,
    **options: object,
) -> pytest.MarkDecorator:
    """Like ``parametrize``, but only the first ``quick`` cases are quick, and the first ``ci`` run in CI."""
    has_one_name = isinstance(names, str) and "," not in names
    marked = []
    for index, value in enumerate(values):
        if not isinstance(value, _Case):
            value = pytest.param(value) if has_one_name else pytest.param(*value)
        tiers = [(pytest.mark.slow, quick), (pytest.mark.nightly, ci)]
        marks = [mark for mark, count in tiers if count is not None and index >= count]
        marked.append(pytest.param(*value.values, id=value.id, marks=[*value.marks, *marks]))
    return pytest.mark.parametrize(names, marked, **options)
