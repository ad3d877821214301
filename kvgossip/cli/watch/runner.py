"""Keeps the program of ``kvgossip run`` running with the environment that the watched keys define."""

import os
import signal
import sys
from collections.abc import Sequence
from subprocess import DEVNULL

from kvgossip.cli.watch.consumer import Handler
from kvgossip.cli.watch.environment import EnvironmentBuilder
from kvgossip.cli.watch.pending_changes import ChangeTracker
from kvgossip.cli.watch.supervisor import Supervisor


class ProgramRunner:
    """Consumes one watch per prefix. The program is only started when all of them have caught up.

    A watch has caught up once it has received all current keys. ``run_consumer``
    (``cli/watch/consumer.py``) passes each event to a ``handler``, and then calls ``react``.
    """

    def __init__(
        self,
        executable: str,
        argv: Sequence[str],
        prefixes: Sequence[str],
        builder: EnvironmentBuilder,
        *,
        forwards_hup: bool,
    ) -> None:
        self._executable = executable
        self._argv = argv
        self._builder = builder
        self._trackers = {prefix: ChangeTracker(keeps_events=True) for prefix in prefixes}
        self._environment: dict[bytes, bytes] | None = None
        self._supervisor = Supervisor()
        self._supervisor.forward_signals([signal.SIGHUP] if forwards_hup else [])

    def handler(self, prefix: str) -> Handler:
        """Return the event handler for the watch of ``prefix``."""
        return lambda event: self._trackers[prefix].handle_event(event["event"], event)

    def wait_s(self) -> float | None:
        """Return the seconds left of the debounce delay, or 0.0 if changes are due to be applied.

        Return None if no change is pending, or if a watch has not caught up.
        """
        if not all(tracker.is_caught_up for tracker in self._trackers.values()):
            return None
        waits_s = [tracker.wait_s() for tracker in self._trackers.values()]
        return min((wait_s for wait_s in waits_s if wait_s is not None), default=None)

    def react(self) -> None:
        """Start or restart the program if its environment has changed.

        Raises ``SystemExit`` if the program has exited, and ``CommandError`` if it cannot be run.
        """
        code = self._supervisor.poll()
        if code is not None:
            sys.exit(code)
        if self.wait_s() != 0.0:
            return
        items = {}
        for prefix, tracker in self._trackers.items():
            tracker.mark_reported()
            items[prefix] = [event for _, event in sorted((tracker.events or {}).items())]
        environment = self._builder.build(items)
        if environment == self._environment:
            return  # only a content type or an overridden key has changed
        self.stop()
        self._environment = environment
        # The program runs in a background process group, where reading the terminal would suspend it.
        stdin = DEVNULL if os.isatty(0) else None
        self._supervisor.start(self._argv, environment, stdin=stdin, executable=self._executable)

    def stop(self) -> None:
        self._supervisor.stop()
