"""Whoever reads what a command writes, such as ``head`` behind a pipe."""

import os
import select
import stat
from threading import Thread

from kvgossip.cli.terminal.exit_code import ExitCode


def exit_when_pipe_closes() -> None:
    """End this process once nobody reads its output any more, also while it has nothing to write.

    Else ``kvgossip watch --key KEY | head -n 1`` would go on until the next change. Only for commands that
    leave nothing behind.
    """
    try:
        is_pipe = stat.S_ISFIFO(os.fstat(1).st_mode)
    except OSError:  # there is no output at all
        return
    if is_pipe:
        Thread(target=_wait, daemon=True).start()


def _wait() -> None:
    poller = select.poll()
    poller.register(1, 0)  # the end of the reader is told without being asked for
    poller.poll()
    os._exit(ExitCode.FAILURE)  # as if the next line had failed
