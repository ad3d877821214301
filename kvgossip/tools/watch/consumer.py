"""The main loop of the commands that act on changes, such as ``kvgossip run``.

One thread per watch reads its events into a queue. The main thread passes each event to that watch's handler,
and then lets the ``Consumer`` react, for example by restarting a child process.
"""

import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from typing import NoReturn, Protocol

from kvgossip.client.following.subscription import Event
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.watch.event_stream import OutageReporter, follow

Handler = Callable[[Event], None]


class Consumer(Protocol):
    """Acts on watch events. Every method except ``wait_s`` may raise ``CommandError``."""

    def wait_s(self) -> float | None:
        """Return the seconds until ``react`` is due even without an event, or None for no deadline."""
        ...

    def react(self) -> None:
        """Called after each event, when ``wait_s`` has elapsed, and when a child process exits."""
        ...

    def stop(self) -> None: ...


def run_consumer(
    consumer: Consumer, nodes: Nodes, handlers: Mapping[str, Handler], *, only_new: bool = False
) -> NoReturn:
    """Watch each target of ``handlers`` until this process is stopped. Raises ``CommandError``."""
    # An item is an event with its handler, the error of a reader thread, or None if a child has exited.
    queue: SimpleQueue[tuple[Handler, Event] | Exception | None] = SimpleQueue()
    outage = OutageReporter()

    def read(client: Client, target: str) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # leave signals to the main thread
        try:
            for event in follow(client, target, only_new=only_new, outage=outage, is_copied=True):
                queue.put((handlers[target], event))
        except Exception as error:
            queue.put(error)

    exit_cleanly_on_signals()
    signal.signal(signal.SIGCHLD, lambda *_: queue.put(None))
    for target in handlers:
        Thread(target=read, args=(Client(nodes), target), daemon=True).start()
    try:
        while True:
            item = None
            with suppress(Empty):
                item = queue.get(timeout=consumer.wait_s())
            if isinstance(item, Exception):
                raise item
            if item is not None:
                handle, event = item
                handle(event)
            consumer.react()
    finally:
        consumer.stop()


def exit_cleanly_on_signals() -> None:
    """Turn SIGTERM and SIGHUP into ``SystemExit``, so that child processes are stopped too.

    Only the first signal counts, since a closing terminal may send several. A signal that is ignored, as
    under nohup, or forwarded to a child process keeps its disposition.
    """
    signums = [
        signum for signum in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(signum) is signal.SIG_DFL
    ]

    def handle_signal(signum: int, _: object) -> NoReturn:
        for other in signums:
            signal.signal(other, signal.SIG_IGN)
        sys.exit(128 + signum)

    for signum in signums:
        signal.signal(signum, handle_signal)
