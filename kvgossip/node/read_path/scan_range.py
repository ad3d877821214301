"""The part of a key range that a scan has not read yet. ``scan.py`` adds the reading of rows.

A client may be allowed to read only some prefixes. If it lists all keys but may read only ``a/`` and ``x/``,
the scan has two subranges, and jumps from the first to the second. The keys in between cost nothing.
"""

from collections import deque
from collections.abc import Iterable

from kvgossip.model.ids import Key


class ScanRange:
    """The keys that start with ``prefix``, and are within ``start <= key < end``.

    ``allowed`` limits them to those that start with one of these prefixes, which are sorted and disjoint.
    """

    def __init__(
        self, prefix: Key, allowed: Iterable[bytes] | None, *, start: bytes, end: bytes | None, reverse: bool
    ) -> None:
        self.prefix = prefix
        # ``low <= key < high`` is still unread. A forward scan raises ``low``, and a reverse scan lowers
        # ``high``.
        self.low = Key(max(prefix, start))
        self.high = Key(upper_bound(prefix) if end is None else min(end, upper_bound(prefix)))
        self.reverse = reverse
        prefixes = [prefix] if allowed is None else list(allowed)
        if reverse:
            prefixes.reverse()
        # The allowed subranges that remain, as ``(start, end)`` in scan order.
        self._subranges = deque(
            (Key(allowed_prefix), upper_bound(allowed_prefix)) for allowed_prefix in prefixes
        )

    @property
    def position(self) -> Key:
        """Where the scan continues."""
        return self.high if self.reverse else self.low

    @property
    def is_done(self) -> bool:
        """True if nothing is left. Check it before each read, to move on to a subrange with unread keys."""
        while self._subranges:
            start, end = self._unread_range()
            if start < end:
                return False
            self._finish_subrange()
        return True

    def seek(self, position: Key) -> None:
        if self.reverse:
            self.high = position
        else:
            self.low = position

    def _unread_range(self) -> tuple[Key, Key]:
        """Return the unread part of the current subrange."""
        low, high = self._subranges[0]
        return max(low, self.low), min(high, self.high)

    def _finish_subrange(self) -> None:
        self._subranges.popleft()

    def _just_past(self, key: Key) -> Key:
        """Return the position that excludes ``key``. In reverse that is ``key``, as ``high`` is exclusive."""
        return key if self.reverse else Key(key + b"\0")


def upper_bound(prefix: bytes) -> Key:
    """The least key above all that start with ``prefix``. UTF-8 has no byte 0xff, so there is no carry."""
    return Key(prefix[:-1] + bytes([prefix[-1] + 1]))
