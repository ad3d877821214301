"""Detects failed writes to stdout, so that every command reports them in the same way.

Python raises a plain ``OSError`` from whichever call flushes the buffer. A command would mistake it for an
error of its input file, ``argparse`` ignores it, and at shutdown it becomes exit code 120.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from io import BufferedWriter, TextIOWrapper
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_STDOUT, _STDERR = 1, 2


class StdoutError(Exception):
    """Output was lost. This is not an ``OSError``, so handlers for files and sockets do not catch it."""

    def __init__(self, cause: OSError) -> None:
        super().__init__(f"stdout: {cause.strerror}")
        self.is_broken_pipe = isinstance(cause, BrokenPipeError)


@contextmanager
def checked_stdout() -> Iterator[None]:
    """Make failed writes to stdout raise ``StdoutError``, and flush stdout when the block ends.

    After a failed write the block always ends with that error, even if it was caught or wrapped. A stream
    that the caller has substituted for the process's stdout is left alone.
    """
    original = sys.stdout
    if original is not sys.__stdout__:
        yield
        return
    if sys.__stdout__ is None:  # closed: a read-only descriptor fails every write, and reserves the number
        _redirect_to_null(os.O_RDONLY)
    is_unbuffered = getattr(original, "write_through", False)
    # If both streams go to one file, a buffered listing would appear after its summary on stderr.
    is_shared = sys.__stderr__ is not None and os.path.sameopenfile(_STDOUT, _STDERR)
    buffer = _CheckedBuffer(is_unbuffered=is_unbuffered or is_shared)
    sys.stdout = checked = TextIOWrapper(
        buffer,
        encoding=getattr(original, "encoding", "utf-8"),
        line_buffering=is_shared or buffer.isatty(),
        write_through=is_unbuffered,
    )
    try:
        yield
    finally:
        sys.stdout = original
        try:
            checked.flush()
        finally:
            if buffer.failure is not None:
                _redirect_to_null(os.O_WRONLY)  # so that the flush at shutdown succeeds
                raise StdoutError(buffer.failure)


def defer_stdout_errors() -> None:
    """Let a command that has files to save outlive its stdout. The failure is raised when it has ended."""
    buffer = getattr(sys.stdout, "buffer", None)
    if isinstance(buffer, _CheckedBuffer):
        buffer.defers_failure = True


class _CheckedBuffer(BufferedWriter):
    def __init__(self, *, is_unbuffered: bool) -> None:
        super().__init__(open(_STDOUT, "wb", buffering=0, closefd=False))  # noqa: SIM115
        self._is_unbuffered = is_unbuffered
        self.failure: OSError | None = None
        self.defers_failure = False

    def write(self, data: ReadableBuffer, /) -> int:
        try:
            count = super().write(data)
        except OSError as error:
            self._fail(error)
            count = memoryview(data).nbytes
        if self._is_unbuffered:
            self.flush()
        return count

    def flush(self) -> None:
        try:
            super().flush()
        except OSError as error:
            self._fail(error)

    def _fail(self, error: OSError) -> None:
        self.failure = error
        if not self.defers_failure:
            raise StdoutError(error) from error


def _redirect_to_null(flags: int) -> None:
    descriptor = os.open(os.devnull, flags)
    if descriptor != _STDOUT:
        os.dup2(descriptor, _STDOUT)
        os.close(descriptor)
