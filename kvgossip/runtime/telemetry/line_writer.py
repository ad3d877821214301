"""Writes lines to a stream so that a failed write can be repeated without garbling the output.

A full disk may take only the start of a line. Python's streams do not tell how much they have written, and
either keep the rest or drop it, depending on ``PYTHONUNBUFFERED``. Files are therefore written through their
descriptors.
"""

import io
import os
import select
from contextlib import suppress
from typing import TextIO


class LineWriter:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._unwritten = b""
        """The rest of a line that was written in part."""
        self._file_bytes: int | None = None
        """The size of the file after that part."""

    def write(self, line: str) -> None:
        """Write one line, which may block. After an ``OSError``, the next call must pass the same line."""
        descriptor = self._find_descriptor()
        if descriptor is None:
            self._stream.write(line + "\n")
            self._stream.flush()
            return
        data = (line + "\n").encode(self._stream.encoding, "backslashreplace")
        if self._unwritten:
            # If the file was truncated or appended to meanwhile, the rest would no longer follow the start.
            data = self._unwritten if _size_of(descriptor) == self._file_bytes else b"\n" + data
        while data:
            try:
                data = self._unwritten = data[os.write(descriptor, data) :]
            except BlockingIOError:  # another process has made the pipe non-blocking
                poller = select.poll()
                poller.register(descriptor, select.POLLOUT)
                poller.poll()
            if data:
                self._file_bytes = _size_of(descriptor)

    def _find_descriptor(self) -> int | None:
        if isinstance(self._stream, io.TextIOWrapper):
            with suppress(io.UnsupportedOperation):
                return self._stream.fileno()
        return None


def _size_of(descriptor: int) -> int | None:
    try:
        return os.fstat(descriptor).st_size
    except OSError:
        return None
