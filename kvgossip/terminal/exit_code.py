"""Exit codes for scripts, and the exception that ends a command with a one-line message."""

from enum import IntEnum


class ExitCode(IntEnum):
    """The exit codes that all commands share. ``argparse`` also exits with USAGE."""

    OK = 0
    FAILURE = 1
    USAGE = 2
    NOT_FOUND = 3
    UNREACHABLE = 4
    """The connection failed, or the request timed out."""
    UNHEALTHY = 5
    """The node cannot do its work, or the nodes are not converged."""
    CONFLICT = 6
    """The current state is in the way: a precondition failed, a key has siblings, or ``diff`` found changes.
    """
    UNDER_REPLICATED = 7
    """The write is stored, but on fewer nodes than ``--replicas`` or ``leave`` requires."""
    SKIPPED = 8
    """An import from Redis ran to its end, but there was data that it could not copy."""
    INTERRUPTED = 130
    """As shells report SIGINT."""


class CommandError(Exception):
    """Ends a command: the message is one line for stderr."""

    def __init__(self, message: str, code: ExitCode = ExitCode.FAILURE, *, status: int | None = None) -> None:
        """``status`` is the HTTP status that caused the error, if there was a response."""
        super().__init__(message)
        self.code = code
        self.status = status


def usage_error(message: str) -> CommandError:
    return CommandError(message, ExitCode.USAGE)
