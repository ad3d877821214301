"""The context manager that ``Client.keep_alive`` returns, which renews a key from a thread."""

import os
import threading
import time
from collections.abc import Callable
from typing import Any, Self

from kvgossip.client.errors import RequestError
from kvgossip.client.fork_guard import preload_modules
from kvgossip.client.keep_alive.keeper import Keeper
from kvgossip.client.keep_alive.steps import Send, Steps, resume

IN_FLIGHT_WAIT_S = 0.5
"""How long the withdrawal waits for a request in flight, which could otherwise overtake it."""


class KeepAlive:
    """Keeps a key alive inside its ``with`` block, which can be entered once.

    The key belongs to the process that has entered the block. A forked child neither renews nor deletes it.
    """

    def __init__(
        self,
        keeper: Keeper,
        send: Callable[[Send], Any],
        *,
        wait_s: float,
        before_retry: Callable[[], None] = lambda: None,
    ) -> None:
        self._keeper = keeper
        self._send = send
        self._wait_s = wait_s
        self._before_retry = before_retry
        self._pid: int | None = None
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    @property
    def is_replaced(self) -> bool:
        """Whether another client's value was in the key at the last renewal."""
        return self._keeper.is_replaced

    def __enter__(self) -> Self:
        """Write the value, and start renewing it. Raises ``RequestError``."""
        if self._pid is not None:
            raise RuntimeError("a keep-alive can be entered only once; call keep_alive() again")
        self._pid = os.getpid()
        preload_modules()
        try:
            self._perform(self._keeper.register(self._wait_s), self._stopped)
            arguments = (self._keeper.renew(), self._stopped)
            self._thread = threading.Thread(
                target=self._perform, args=arguments, name="kvgossip-keep-alive", daemon=True
            )
            self._thread.start()
        except RequestError:
            self._stopped.set()
            raise
        except BaseException:  # an interrupted write may have been applied
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Delete the key or hand it over. If no node responds within five seconds, log a warning."""
        if self._pid != os.getpid() or self._stopped.is_set():
            return
        self._stopped.set()
        if self._thread is not None and self._thread.is_alive():
            self._thread.join(IN_FLIGHT_WAIT_S)
        self._perform(self._keeper.withdraw(), None)

    def _perform(self, steps: Steps[None], stopped: threading.Event | None) -> None:
        outcome: object = None
        while not (stopped and stopped.is_set()) and (step := resume(steps, outcome)) is not None:
            outcome = None
            if isinstance(step, Send):
                try:
                    outcome = self._send(step)
                except RequestError as error:
                    outcome = error
            elif stopped is None:
                time.sleep(step.duration_s)
            elif not stopped.wait(min(step.duration_s, threading.TIMEOUT_MAX)) and step.is_retry:
                self._before_retry()
