"""Hands bytes to a library that reads only named files, without writing them to a file system."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from errno import EFBIG

FD_DIRECTORY = "/dev/fd"
"""The directory that exposes this process's file descriptors as paths."""


@contextmanager
def pipe_path(data: bytes) -> Iterator[str]:
    """Yield the path of a pipe that holds ``data``, which can be read once.

    Raises ``OSError`` if the data exceeds the pipe's capacity, 64 KiB on Linux.
    """
    reader, writer = os.pipe()
    try:
        try:
            os.set_blocking(writer, False)
            if os.write(writer, data) < len(data):
                raise OSError(EFBIG, "it is too large to convert: save it as UTF-8 with LF line endings")
        finally:
            os.close(writer)
        yield f"{FD_DIRECTORY}/{reader}"
    finally:
        os.close(reader)
