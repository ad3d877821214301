"""Admits and authenticates HTTP requests, and aborts those whose permission is revoked while they run.

After a revocation, listings and backups end with a last part that says why. Whatever is still running
``GRACE_S`` later loses its connection.
"""

import asyncio
from functools import partial
from time import monotonic

from kvgossip.api.http.problem import Problem, ProblemError, problem_of
from kvgossip.api.http.request import Request
from kvgossip.runtime.admission import ClientAdmission, ClientRefusal
from kvgossip.service.access import AccessControl, Permit
from kvgossip.service.errors import OperationError

GRACE_S = 1.0
ACCESS_PROBLEMS = frozenset(
    {Problem.UNKNOWN_ACCOUNT, Problem.TOO_MANY_GUESSES, Problem.UNKNOWN_HOST, Problem.MISSING_RIGHT}
)
"""Problems that reject a request before its body is read."""
_REFUSAL_PROBLEMS = {
    ClientRefusal.OTHER_HOST: Problem.OTHER_HOST,
    ClientRefusal.ACCOUNTS_PENDING: Problem.NOT_READY,
    ClientRefusal.PLAINTEXT: Problem.PLAINTEXT_CREDENTIALS,
}


def check_admission(admission: ClientAdmission, request: Request) -> None:
    """Raise 403, or 503 while the node may yet get accounts, if the request's connection rules it out."""
    has_credentials = "Authorization" in request.headers
    refusal = admission.refuse_client(request.connection.restrictions, has_credentials=has_credentials)
    if refusal is not None:
        raise ProblemError(_REFUSAL_PROBLEMS[refusal], refusal.value, must_close=True)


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
