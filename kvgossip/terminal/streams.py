"""The rules for stdin and stderr that all commands share. ``stdout.py`` has those for stdout.

A closed stdin is not a terminal, and reading it is an error. It never counts as empty input, which would
erase a value. A message that cannot be written to stderr is dropped, and the command carries on.
"""

import os
import sys
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr
from io import BufferedReader, FileIO, RawIOBase, TextIOWrapper
from typing import TYPE_CHECKING, NoReturn

from kvgossip.terminal.exit_code import CommandError
lazy from kvgossip.terminal.output import print_note

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_STDERR = 2
STDIN_IS_CLOSED = "stdin is closed, so there is no input to read; pipe the input in, or name a file"


@contextmanager
def checked_stdin() -> Iterator[None]:
    """If stdin is closed, substitute a stream whose reads raise ``CommandError``."""
    with ExitStack() as cleanup:
        if not sys.stdin:
            from socket import socket

            # This takes descriptor 0, so that no file does. Unlike the null device, an unconnected socket
            # cannot be read through /dev/stdin either.
            cleanup.enter_context(socket())
            cleanup.callback(setattr, sys, "stdin", None)
            sys.stdin = TextIOWrapper(BufferedReader(_ClosedInput()), encoding="utf-8")
        yield


@contextmanager
def lossy_stderr() -> Iterator[None]:
    """Ignore failed writes to stderr. A stream that the caller has substituted for it is left alone."""
    original = sys.__stderr__
    if sys.stderr is not original or (os.name == "nt" and original and original.isatty()):
        yield  # a Windows console needs Python's own stream
        return
    if original is None:  # closed: ``print`` would send the messages to stdout instead
        descriptor = os.open(os.devnull, os.O_WRONLY)
        if descriptor != _STDERR:
            os.dup2(descriptor, _STDERR)
            os.close(descriptor)
    stream = TextIOWrapper(
        _LossyOutput(_STDERR, "w", closefd=False),  # a blocked thread would hold the lock of a buffer
        encoding=getattr(original, "encoding", "utf-8"),
        line_buffering=True,
    )
    with redirect_stderr(stream):
        try:
            yield
        finally:
            stream.flush()


@contextmanager
def warnings_as_notes() -> Iterator[None]:
    """Print each distinct Python warning once, as one line without a source location."""
    shown: set[str] = set()

    def show(message: Warning | str, *_details: object, **_named_details: object) -> None:
        if str(message) not in shown:
            shown.add(str(message))
            print_note(str(message))

    original, warnings.showwarning = warnings.showwarning, show
    try:
        yield
    finally:
        warnings.showwarning = original


class _ClosedInput(RawIOBase):
    def readable(self) -> bool:
        return True

    def readinto(self, buffer: object, /) -> NoReturn:
        raise CommandError(STDIN_IS_CLOSED)


class _LossyOutput(FileIO):
    def write(self, data: ReadableBuffer, /) -> int:
        try:
            return super().write(data)
        except OSError:
            return memoryview(data).nbytes
