"""Records when each write became readable on this node, for benchmarks (``--trace FILE``).

A line is ``dot monotonic_ns``, where the dot (writer ID and counter) identifies the write. The monotonic
clock is common to all processes of one machine, so traces of several nodes there can be compared.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from time import monotonic_ns

from kvgossip.model.causality.dot import Dot

_FLUSH_S = 1.0


class VisibilityTrace:
    """A buffered, append-only trace file. ``flush_periodically`` and ``close`` flush it."""

    def __init__(self, path: Path) -> None:
        """Raises ``OSError``."""
        self._file = path.open("a", buffering=1 << 16, encoding="ascii")

    def record_visible(self, dots: Iterable[Dot]) -> None:
        suffix = f" {monotonic_ns()}\n"
        self._file.write("".join([str(dot) + suffix for dot in dots]))

    async def flush_periodically(self) -> None:
        """Flush the buffer every second until canceled."""
        while True:
            await asyncio.sleep(_FLUSH_S)
            with suppress(OSError):
                self._file.flush()

    def close(self) -> None:
        self._file.close()
