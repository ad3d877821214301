"""Logs what the store is doing if it takes long to open, and what its recovery cuts from files."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvgossip.node.interface.effects import Event
from kvgossip.store.rocks.progress import ReportStep, Step
from kvgossip.store.rocks.tails import ForeignLog, Tail

FIRST_LINE_S = 2.0
INTERVAL_S = 5.0
HANDOVER_S = 0.02
"""How long the log's thread gets to write a line before RocksDB takes the GIL."""


def describe_tail(tail: Tail | ForeignLog) -> Event:
    if isinstance(tail, ForeignLog):
        reason = "RocksDB deletes files with such names: keep other logs outside the data directory"
        return Event(
            "foreign-log-kept", {"file": str(tail.file), "copy": str(tail.kept_path), "reason": reason}
        )
    outcome = {"copy_error": tail.copy_error} if tail.copy_error else {"copy": str(tail.copy_path)}
    return Event(
        "log-truncated", {"file": str(tail.file), "offset": tail.offset, "bytes": tail.size, **outcome}
    )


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
        if step.blocks_threads:
            write_line()
            time.sleep(HANDOVER_S)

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
