"""Maps HTTP responses and client errors to ``CommandError`` and exit codes."""

from kvgossip.client.errors import (
    RejectedError,
    RequestError,
    SettingError,
    UnexpectedResponseError,
    UnreachableError,
)
from kvgossip.client.http import request
from kvgossip.terminal.exit_code import CommandError, ExitCode

_EXIT_CODES = {
    300: ExitCode.CONFLICT,
    404: ExitCode.NOT_FOUND,
    408: ExitCode.UNREACHABLE,
    409: ExitCode.CONFLICT,
    412: ExitCode.CONFLICT,
    502: ExitCode.UNREACHABLE,
    503: ExitCode.UNHEALTHY,
    504: ExitCode.UNREACHABLE,
    507: ExitCode.UNHEALTHY,
}


class Reply(request.HttpResponse):
    __slots__ = ()

    def to_command_error(self) -> CommandError:
        """Return the node's problem description as a one-line error."""
        return command_error(self.error())

    def check(self, *statuses: int) -> Reply:
        """Return this response if it has one of ``statuses``. Otherwise raise ``CommandError``."""
        if self.status not in statuses:
            raise self.to_command_error()
        return self


def exit_code_of(status: int) -> ExitCode:
    if status < 300:
        return ExitCode.OK
    return _EXIT_CODES.get(status, ExitCode.FAILURE)


def command_error(error: RequestError, hint: str = "") -> CommandError:
    """Convert a client error into a ``CommandError``, appending ``hint`` to its message.

    ``UnreachableError`` means that no node responded, ``UnexpectedResponseError`` that a proxy or another
    server responded instead, and ``RejectedError`` that a node rejected the request. The problem
    ``unknown-path`` is a plain failure, so that scripts do not mistake a missing endpoint for a missing key.
    """
    code = ExitCode.FAILURE
    if isinstance(error, SettingError):
        code = ExitCode.USAGE
    elif isinstance(error, UnreachableError) and not isinstance(error, UnexpectedResponseError):
        code = exit_code_of(error.status) if error.status else ExitCode.UNREACHABLE
    elif isinstance(
        error, UnexpectedResponseError
    ):  # a wrong address, like a wrong account, is for the user to correct
        code = ExitCode.USAGE if error.status in (401, 404) else exit_code_of(error.status)
    elif isinstance(error, RejectedError) and error.problem != "unknown-path":
        code = ExitCode.USAGE if error.status == 401 else exit_code_of(error.status)
    return CommandError(f"{error}{hint}", code, status=getattr(error, "status", None))
