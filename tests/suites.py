"""Dividing the cases of an expensive test between ``make test`` and ``make test-long``."""

import pytest


def long(*values: object) -> object:
    """A case for ``parametrize`` that only ``make test-long`` runs."""
    return pytest.param(*values, marks=pytest.mark.long)
