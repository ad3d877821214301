"""Writers that keep running during kills, restarts and partitions, and record acknowledged writes."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from tests.docker.api import Api, NoResponse
from tests.waiting import DEADLINE_S, until

WRITERS = 4
PAUSE_S = 0.02
"""Without a pause between their writes, the writers take the CPU from the containers that are starting."""
_TRIES_MAX = 100
"""How often a client tries the nodes in turn before the request counts as an error."""


@dataclass(slots=True)
class Load:
    """The results of a load. ``acknowledged`` has the last value of each key, which has a single writer."""

    acknowledged: dict[str, str] = field(default_factory=dict)
    writes: int = 0
    """The number of acknowledged writes."""
    retried: int = 0
    """The number of requests that failed on the first node and succeeded on another."""
    errors: list[str] = field(default_factory=list)
    unknown: dict[str, set[str]] = field(default_factory=dict)
    """Values whose writes got no response, and may have taken effect."""
    stop: threading.Event = field(default_factory=threading.Event)

    def wait_writes(self, more: int) -> None:
        """Wait until ``more`` additional writes are acknowledged."""
        count = self.writes + more
        until(lambda: self.writes >= count, f"{more} more writes are acknowledged")

    def expect(self, key: str, found: str | None) -> None:
        """Raise unless ``found`` was acknowledged last, or came later and may have taken effect."""
        allowed = {self.acknowledged[key], *self.unknown.get(key, ())}
        assert found in allowed, f"{key}: read {found}, acknowledged {self.acknowledged[key]}"


@contextmanager
def load(
    apis: Sequence[Api],
    prefix: str,
    *,
    retries: bool = True,
    pause_s: float = PAUSE_S,
    overwrites: bool = True,
) -> Iterator[Load]:
    """Write to the nodes in turn while the block runs. With ``retries``, fail over to another node.

    Without ``overwrites``, each write has its own key, so that no later write can hide its loss.
    """
    state = Load()
    threads = [
        threading.Thread(
            target=_write,
            args=(state, apis, f"{prefix}/{number}", number, retries, pause_s),
            kwargs={"overwrites": overwrites},
            daemon=True,
        )
        for number in range(WRITERS)
    ]
    for thread in threads:
        thread.start()
    try:
        yield state
    finally:
        state.stop.set()
        for thread in threads:
            thread.join(DEADLINE_S)


def _write(
    state: Load,
    apis: Sequence[Api],
    prefix: str,
    number: int,
    retries: bool,
    pause_s: float,
    *,
    overwrites: bool,
) -> None:
    count = 0
    while not state.stop.wait(pause_s):
        key, value = f"{prefix}/{count % 200 if overwrites else count}", f"v{count}"
        begin = (count + number) % len(apis)
        if _put(state, [*apis[begin:], *apis[:begin]], key, value, retries):
            state.acknowledged[key] = value
            state.writes += 1
            state.unknown.pop(
                key, None
            )  # a write supersedes what its node had seen, and each key has one writer
        count += 1


def _put(state: Load, apis: Sequence[Api], key: str, value: str, retries: bool) -> bool:
    """True if a node acknowledged it."""
    last_error = ""
    for attempt in range(_TRIES_MAX if retries else 1):
        try:
            reply = apis[attempt % len(apis)].request("PUT", f"/v1/kv/{key}", body=value.encode())
            if reply.status in (201, 204):
                state.retried += attempt > 0
                return True
            last_error = f"{reply.status} {reply.body[:100]!r}"
        except NoResponse as error:
            last_error = str(error)
            state.unknown.setdefault(key, set()).add(value)
    state.errors.append(last_error)
    return False
