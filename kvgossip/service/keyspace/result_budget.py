"""Limits the memory that the result of one Redis command may use.

A command such as HGETALL calls ``charge`` for each item that it collects. It fails once the result exceeds a
fixed limit, or no longer fits in the memory budget that all connections of the node share.
"""

from collections.abc import Callable

from kvgossip.service.errors import OperationError, Reason

RESULT_BYTES_MAX = 64 << 20
"""The size limit of one operation's result, including ``ITEM_BYTES`` of overhead per item."""
ITEM_BYTES = 64
RESERVATION_STEP_BYTES = 256 << 10
"""A result asks for memory each time that it has grown by this much."""


class NoMemoryError(OperationError):
    """The result does not fit in the memory budget at present."""

    def __init__(self) -> None:
        detail = "other clients' large commands and replies have used up this node's memory budget; try again"
        super().__init__(Reason.OVERLOADED, detail)


class ResultBudget:
    """The memory use of the current command's result. ``resp/pipeline.py`` resets it for each command."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self.reserved_bytes = 0
        """How much of the node's shared budget the result has been granted."""
        self.try_reserve: Callable[[int], bool] = lambda _extra_bytes: True
        """Asks for more of the shared budget. A connection installs its own function here."""

    def charge(self, size: int, count: int = 1) -> None:
        """Account for items added to the result. Raises ``OperationError`` if it gets too large."""
        self.size_bytes += size + count * ITEM_BYTES
        if self.size_bytes > RESULT_BYTES_MAX:
            detail = (
                f"the result is larger than the limit of {RESULT_BYTES_MAX >> 20} MiB; ask for less at a"
                " time, for example with SCAN, HSCAN or SSCAN"
            )
            raise OperationError(Reason.VALUE_TOO_LARGE, detail)
        extra_bytes = self.size_bytes - self.reserved_bytes
        if extra_bytes >= RESERVATION_STEP_BYTES:
            if not self.try_reserve(extra_bytes):
                raise NoMemoryError
            self.reserved_bytes = self.size_bytes
