"""Points in time that lie strictly between two writes, for tests of the history."""

from datetime import UTC, datetime, timedelta
from time import time_ns


def moment() -> datetime:
    """A millisecond after all earlier writes on this machine, and before all later ones."""
    at_ms = time_ns() // 1_000_000 + 1
    while time_ns() // 1_000_000 <= at_ms:
        pass
    return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=at_ms)
