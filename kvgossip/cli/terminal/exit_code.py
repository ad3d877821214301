"""How a command ends: an exit code that scripts can act on, and one line for people."""

from enum import IntEnum


class ExitCode(IntEnum):
    """The same for every command. ``argparse`` ends with USAGE by itself."""

    OK = 0
    FAILURE = 1
    USAGE = 2
    NOT_FOUND = 3
    UNREACHABLE = 4
    """No connection, or no answer in time."""
    UNHEALTHY = 5
    """The node cannot do its work, or the nodes are not converged."""
    CONFLICT = 6
    UNDER_REPLICATED = 7
    """Written, but not on as many nodes yet as ``--copies`` asks for, or as ``leave`` needs."""
    SKIPPED = 8
    """An import from Redis ran to its end, but there was data that it could not copy."""
    INTERRUPTED = 130
    """As shells report SIGINT."""


class CommandError(Exception):
    """Ends a command: the message is one line for stderr."""

    def __init__(self, message: str, code: ExitCode = ExitCode.FAILURE, *, status: int | None = None) -> None:
        """``status`` is that of the HTTP response that caused the error, if there was one."""
        super().__init__(message)
        self.code = code
        self.status = status
