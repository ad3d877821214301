"""The trace of a run: one line for each event, hashed, and printed on demand.

Two runs are the same exactly if their traces have the same hash. That is how a test finds code that iterates
over a set of strings, whose order differs from process to process.
"""

from collections.abc import Callable
from hashlib import blake2b


class Trace:
    """A running hash of all events. Each line is also passed to ``write``, if given."""

    def __init__(self, write: Callable[[str], None] | None = None) -> None:
        self._write = write
        self._hash = blake2b(digest_size=16)

    def record(self, now_us: int, source: str, message: str, data: bytes = b"") -> None:
        """Record an event. ``data`` is hashed in full, but only its length is printed."""
        line = f"{now_us / 1_000_000:12.6f} {source} {message}"
        self._hash.update(line.encode())
        self._hash.update(data)
        if self._write is not None:
            self._write(f"{line} ({len(data)} bytes)" if data else line)

    def digest(self) -> str:
        """32 hexadecimal digits over all events so far."""
        return self._hash.hexdigest()
