"""Maps the errors of operations to problem documents. Each ``Reason`` has a ``Problem`` of the same name."""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.service.errors import Reason, classify

_CLOSE_CONNECTION_REASONS = (Reason.NOT_READY, Reason.BAD_CONTENT_TYPE)
"""These errors close the connection, because they occur before the body is read."""


def problem_of(error: Exception, *, what: str = "a request") -> ProblemError:
    """Return the problem for any error. Unless the client is at fault, log that ``what`` failed."""
    if isinstance(error, ProblemError):
        return error
    cause = classify(error, what=what)
    headers = {"Kv-Context": cause.context} if cause.context else {}
    if cause.retry_after_s is not None:
        headers["Retry-After"] = str(cause.retry_after_s)
    return ProblemError(
        Problem[cause.reason.name],
        str(cause),
        headers=headers,
        limit=cause.limit,
        limit_value=cause.limit_value,
        must_close=cause.reason in _CLOSE_CONNECTION_REASONS,
    )


def drop_tracebacks(error: BaseException | None) -> None:
    """Release the frames of an error that has been handled, and of those that led to it.

    A frame that refers to the error forms a cycle with its traceback. Until the next full garbage collection
    that would keep the locals of all its frames alive, such as a request body of megabytes.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__
