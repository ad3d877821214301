"""Patient timers, which keep a delay of a busy host from looking like a pause or a stalled loop.

They are module constants that have no setting. ``conftest.py`` raises them in the test's process, and
``forked_process.py`` passes the values of that process on to each child node. A test that is about one of
them uses the fixture ``default_timers``, or gives a single ``ForkedNode`` the ``DEFAULT_TIMERS``.
"""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib import import_module
from unittest.mock import patch

from tests.waiting import DEADLINE_S

PATIENT_TIMERS = {
    "kvgossip.runtime.pause_detector.PAUSE_MS": round(1_000 * DEADLINE_S),
    "kvgossip.runtime.telemetry.watchdog.STALL_S": DEADLINE_S,
    "kvgossip.store.sqlite.transfer.SLOW_SYNC_S": DEADLINE_S,
}


def read_timers() -> dict[str, float]:
    """Return the values that the timers have in this process."""
    paths = (path.rpartition(".") for path in PATIENT_TIMERS)
    return {f"{module}.{name}": getattr(import_module(module), name) for module, _, name in paths}


DEFAULT_TIMERS = read_timers()


@contextmanager
def using_timers(timers: Mapping[str, float]) -> Iterator[None]:
    with ExitStack() as patches:
        for path, value in timers.items():
            patches.enter_context(patch(path, value))
        yield
