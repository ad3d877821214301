"""Why a request is refused before anybody asks for its rights."""

from enum import StrEnum

from kvgossip.errors import LocalError


class Refusal(StrEnum):
    MISSING = "missing"
    """It has no ``Authorization`` header."""
    MALFORMED = "malformed"
    WRONG = "wrong"
    HELD = "held"
    """Too many wrong guesses came from where it is."""
    BUSY = "busy"
    """Too many others prove themselves right now."""


class UnknownClientError(LocalError):
    """A request names no account, or does not prove that it may use it. The message says what is missing."""

    def __init__(self, reason: str, *, why: Refusal = Refusal.WRONG, wait_s: int | None = None) -> None:
        if wait_s is not None:
            reason += f": try again in {wait_s} second{'s' if wait_s > 1 else ''}"
        super().__init__(reason)
        self.why = why
        self.wait_s = wait_s
        """Set if the client must wait, because too many guesses came from its address, or at once."""
