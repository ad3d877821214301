"""The reasons why a key's version history may be unable to tell its value at an earlier time."""

from enum import Enum


class UnknownReason(Enum):
    RECORD_MISSING = "not-reached"
    """A change that decides the value was never recorded, or its record is gone."""
    INCREMENTED = "incremented"
    """The value depends on increments, which are not recorded one by one."""
