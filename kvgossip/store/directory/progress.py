"""The steps that a store reports while it opens, so that a slow start can say what it is doing."""

from collections.abc import Callable
from typing import NamedTuple


class Step(NamedTuple):
    description: str
    is_milestone: bool = False
    """True if the step must be logged however little time it takes."""


type ReportStep = Callable[[Step], None]


def ignore_step(step: Step) -> None:
    pass
