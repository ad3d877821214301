"""Exits a streaming command when the reader of its output, such as ``head``, closes the pipe."""

import os
import select
import stat
from threading import Thread

from kvgossip.terminal.exit_code import ExitCode


def exit_when_pipe_closes() -> None:
    """Exit as soon as the stdout pipe is closed, even while there is nothing to write.

    Otherwise ``kvgossip watch --key KEY | head -n 1`` would run until the next change. Use this only in
    commands that need no cleanup.
    """
    try:
        is_pipe = stat.S_ISFIFO(os.fstat(1).st_mode)
    except OSError:  # stdout is closed
        return
    if is_pipe:
        Thread(target=_wait, daemon=True).start()


def _wait() -> None:
    poller = select.poll()
    poller.register(1, 0)  # poll reports errors and hangups even with an empty event mask
    poller.poll()
    os._exit(ExitCode.FAILURE)  # as if the next line had failed
