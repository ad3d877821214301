"""Why a request is refused before anybody asks for its rights."""

from enum import StrEnum

from kvgossip.errors import LocalError


class AuthFailure(StrEnum):
    MISSING = "missing"
    """It has no ``Authorization`` header."""
    MALFORMED = "malformed"
    WRONG = "wrong"
    THROTTLED = "held"
    """Too many wrong guesses came from where it is."""
    BUSY = "busy"
    """Too many others prove themselves right now."""


class AuthenticationError(LocalError):
    """A request names no account, or does not prove that it may use it. The message says what is missing."""

    def __init__(
        self, reason: str, *, failure: AuthFailure = AuthFailure.WRONG, retry_after_s: int | None = None
    ) -> None:
        if retry_after_s is not None:
            reason += f": try again in {retry_after_s} second{'s' if retry_after_s > 1 else ''}"
        super().__init__(reason)
        self.failure = failure
        self.retry_after_s = retry_after_s
        """Set if the client must wait, because too many guesses came from its address, or at once."""
