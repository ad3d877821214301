"""The reasons for which authentication fails, and the error that reports them."""

from enum import StrEnum

from kvgossip.errors import LocalError


class AuthFailure(StrEnum):
    MISSING = "missing"
    """The request has no ``Authorization`` header."""
    MALFORMED = "malformed"
    """The header cannot be parsed, or its scheme is neither Basic nor Bearer."""
    WRONG = "wrong"
    """No account has this token, or this name and password."""
    THROTTLED = "held"
    """Too many failed logins have come from the client's address."""
    BUSY = "busy"
    """Too many password checks are queued."""


class AuthenticationError(LocalError):
    """A request has missing or invalid credentials, or they cannot be checked now."""

    def __init__(
        self, reason: str, *, failure: AuthFailure = AuthFailure.WRONG, retry_after_s: int | None = None
    ) -> None:
        if retry_after_s is not None:
            reason += f": try again in {retry_after_s} second{'s' if retry_after_s > 1 else ''}"
        super().__init__(reason)
        self.failure = failure
        self.retry_after_s = retry_after_s
        """How long the client must wait. Set only for ``THROTTLED`` and ``BUSY``."""
