"""Authenticates HTTP requests, and aborts those whose permission is revoked while they run.

After a revocation, listings and backups end with a last part that says why. Whatever is still running
``GRACE_S`` later loses its connection.
"""

import asyncio
from functools import partial
from time import monotonic

from kvgossip.api.http.problem import Problem, ProblemError, problem_of
from kvgossip.api.http.request import Request
from kvgossip.service.access import AccessControl, Permit
from kvgossip.service.errors import OperationError

GRACE_S = 1.0
ACCESS_PROBLEMS = frozenset(
    {Problem.UNKNOWN_ACCOUNT, Problem.TOO_MANY_GUESSES, Problem.UNKNOWN_HOST, Problem.MISSING_RIGHT}
)
"""Problems that reject a request before its body is read."""


async def authenticate(access: AccessControl, request: Request) -> Permit:
    """Return the permit of a request.

    Pass it to ``access.release`` when the request ends. Raises 400, 401 or 429.
    """
    credentials = request.headers.getall("Authorization", [])
    if len(credentials) > 1:
        detail = "the request has several Authorization headers; send only one"
        raise ProblemError(Problem.BAD_REQUEST, detail)
    on_revoked, started_s = partial(_on_revoked, access, request), monotonic()
    permit = request.permit = await access.authenticate(
        credentials[0] if credentials else None, request.remote, on_revoked
    )
    request.connection.origin.record_wait(monotonic() - started_s)
    return permit


def _on_revoked(access: AccessControl, request: Request, permit: Permit, error: OperationError) -> None:
    def abort_if_active() -> None:
        if access.is_active(permit):
            request.connection.abort()

    if not request.content.at_eof():
        request.content.set_exception(problem_of(error))  # raised in the handler that reads the body
    asyncio.get_running_loop().call_later(GRACE_S, abort_if_active)
