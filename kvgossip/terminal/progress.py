"""Tells the user what a command had changed when it stopped halfway, and how to finish.

The causes are Ctrl-C, lost output and errors. ``tools/remote/client.py`` records every write request here, so
a command gets a report without any code of its own, and one that has only read gets none. A command that can
count its keys or name a better remedy wraps its writes in ``reporting_progress``.
"""

import sys
from _thread import allocate_lock
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.stdout import StdoutError


class WriteProgress:
    """The write requests of the running command. Any thread may record them."""

    def __init__(self) -> None:
        self._lock = allocate_lock()
        self.reset()

    def reset(self) -> None:
        self._accepted_count = 0
        self._unconfirmed_count = 0
        self._is_last_accepted = True
        self.is_finished = False
        """True once the command has no more writes to make."""
        self.summary: str | None = None
        """The command's own report, which replaces the default one. It is empty if none is needed."""

    def begin_request(self) -> None:
        with self._lock:
            self._unconfirmed_count += 1
            self._is_last_accepted = False

    def end_request(self, *, is_accepted: bool) -> None:
        """Record the outcome of a request. Do not call this if the outcome is unknown."""
        with self._lock:
            self._unconfirmed_count -= 1
            self._accepted_count += is_accepted
            self._is_last_accepted = is_accepted

    def may_have_changed(self, cause: BaseException) -> bool:
        is_rejection = isinstance(cause, CommandError) and cause.code is not ExitCode.UNREACHABLE
        return bool(self._accepted_count or (self._unconfirmed_count and not is_rejection))

    def report(self, cause: BaseException) -> str:
        """Describe the work that ``cause`` has cut short, or return an empty string if there is none."""
        from kvgossip.formats.text import pluralize  # a node starts without this package

        if self.summary is not None:
            return self.summary
        if self.is_finished:
            is_reported = self._accepted_count and not isinstance(cause, CommandError)
            return "the command had already sent all its writes" if is_reported else ""
        # An error explains itself if it concerns the only write, or the result of writes that succeeded.
        if isinstance(cause, CommandError) and (self._is_last_accepted or not self._accepted_count):
            return ""
        if not self.may_have_changed(cause):
            return ""
        done = "the node may have applied the request"
        if self._accepted_count:
            done = f"the node had already accepted {pluralize(self._accepted_count, 'write request')}"
            if self._unconfirmed_count:
                done += f", and may have applied {self._unconfirmed_count:,} more"
        return f"{done}; check the result, and run the command again if it is incomplete"


PROGRESS = WriteProgress()


@contextmanager
def reporting_progress(describe: Callable[[], str]) -> Iterator[None]:
    """Have ``describe()`` reported if the block is cut short after it may have changed something.

    The block must contain all remaining writes of the command, which count as finished once it has ended.
    """
    PROGRESS.summary, PROGRESS.is_finished = None, False
    try:
        yield
    except BaseException as cause:
        if PROGRESS.summary is None:
            PROGRESS.summary = describe() if PROGRESS.may_have_changed(cause) else ""
        raise
    PROGRESS.summary, PROGRESS.is_finished = None, True


@contextmanager
def reporting_file_changes(describe: Callable[[], str]) -> Iterator[None]:
    """Have ``describe()`` reported if Ctrl-C or lost output stops a block that changes local files."""
    try:
        yield
        sys.stdout.flush()
    except KeyboardInterrupt, StdoutError:
        PROGRESS.summary = describe()
        raise
