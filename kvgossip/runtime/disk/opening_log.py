"""Logs what the store is doing if it takes long to open."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvgossip.replica.interface.effects import Event
from kvgossip.store.directory.progress import ReportStep, Step

FIRST_LINE_S = 2.0
INTERVAL_S = 5.0


@contextmanager
def log_slow_opening(write: Callable[[Event], None]) -> Iterator[ReportStep]:
    """Provide the function to which the store reports its steps, and log the current one periodically."""
    started_s = time.monotonic()
    current = Step("opening the data directory")
    has_ended = threading.Event()

    def write_line() -> None:
        elapsed_ms = round(1_000 * (time.monotonic() - started_s))
        write(Event("store-opening", {"step": current.description, "elapsed_ms": elapsed_ms}))

    def report(step: Step) -> None:
        nonlocal current
        current = step
        if step.is_milestone:
            write_line()

    def write_periodically() -> None:
        delay_s = FIRST_LINE_S
        while not has_ended.wait(delay_s):
            write_line()
            delay_s = INTERVAL_S

    thread = threading.Thread(target=write_periodically, name="store-opening", daemon=True)
    thread.start()
    try:
        yield report
    finally:
        has_ended.set()
        thread.join()
