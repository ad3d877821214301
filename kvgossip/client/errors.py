"""The exceptions that the client raises. Each message says what happened and what to do."""

from kvgossip.errors import KvGossipError


class RequestError(KvGossipError):
    """The base class of all errors that a request to a node can raise."""


class SettingError(RequestError, ValueError):
    """A URL, a token or a CA file is invalid or cannot be used. Nothing was sent."""


class NotReached(RequestError, ConnectionError):
    """No node responded. ``may_be_done`` tells whether a write may have been applied anyway."""

    def __init__(self, message: str, *, may_be_done: bool = False, status: int = 0) -> None:
        super().__init__(message)
        self.may_be_done = may_be_done
        """True if a node may have applied the request. Check before you retry it."""
        self.status = status
        """The HTTP status from a proxy that could not reach a node, or 0 if nothing responded."""


class NoNode(RequestError):
    """A proxy or another server responded instead of a node. ``status`` is its HTTP status."""

    def __init__(self, message: str, *, status: int) -> None:
        super().__init__(message)
        self.status = status


class Refused(RequestError):
    """A node rejected the request. Nothing was stored, unless this is an ``OutcomeUnknown``."""

    def __init__(self, message: str, *, status: int, problem: str = "") -> None:
        super().__init__(message)
        self.status = status
        """The HTTP status code."""
        self.problem = problem
        """The problem type, such as ``value-too-large``. docs/HTTP.md lists them all."""


class InvalidArgument(Refused, ValueError):
    """An argument is invalid or exceeds a limit, so nothing was sent.

    ``status`` and ``problem`` are what a node would have returned.
    """


class Conflict(Refused):
    """The request conflicts with the key's current value.

    For example, ``if_match`` or ``if_absent`` failed, an ``mv`` key has too many siblings, or a counter's key
    does not hold an integer.
    """


class NotAllowed(Refused):
    """The credentials are missing or wrong, or the account lacks permission for this key."""


class Unavailable(Refused):
    """No node can serve the request at the moment. Retry later."""

    may_be_done = False
    """Whether a write may have been applied despite the error, as on ``NotReached``."""


class OutcomeUnknown(Unavailable):
    """The node's disk failed during a write, which may or may not have been stored."""

    may_be_done = True


class TooFewCopies(RequestError):
    """Fewer nodes than ``copies`` acknowledged a write in time. It is stored, and replication continues."""

    def __init__(self, message: str, *, copies: int, members: int) -> None:
        super().__init__(message)
        self.copies = copies
        """The number of nodes that acknowledged the write."""
        self.members = members
        """The number of nodes in the cluster."""


_ERROR_CLASS_BY_STATUS: dict[int, type[Refused]] = {
    401: NotAllowed,
    403: NotAllowed,
    409: Conflict,
    412: Conflict,
    429: Unavailable,
    503: Unavailable,
    507: Unavailable,
}


def rejection_error(message: str, *, status: int, problem: str) -> Refused:
    """Build the matching subclass of ``Refused`` for an HTTP status and a problem type."""
    error_class = (
        OutcomeUnknown if problem == "outcome-unknown" else _ERROR_CLASS_BY_STATUS.get(status, Refused)
    )
    return error_class(message, status=status, problem=problem)
