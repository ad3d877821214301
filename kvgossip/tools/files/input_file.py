"""Opens a command's input, which is a file or stdin."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from kvgossip.client.nodes.node_url import redact_secrets
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import escape
from kvgossip.tools.files.environment import check_not_environment
from kvgossip.tools.files.temporary import temporary_copy

COPY_BYTES = 1 << 20


@contextmanager
def open_input(name: str) -> Iterator[IO[bytes]]:
    """Open ``name``, or stdin for ``-``. Raises ``CommandError`` if it cannot be read."""
    try:
        if name == "-":
            yield sys.stdin.buffer
        else:
            check_not_environment(name)
            with open(name, "rb") as file:
                yield file
    except BrokenPipeError:  # stdout was closed, which is not an input error
        raise
    except OSError as error:
        raise CommandError(
            f"{escape(redact_secrets(str(error.filename or name)))}: {error.strerror}"
        ) from None


@contextmanager
def seekable(file: IO[bytes]) -> Iterator[IO[bytes]]:
    """Yield ``file``, or a seekable temporary copy if it is a pipe."""
    if file.seekable():
        yield file
    else:
        with temporary_copy(_chunks(file)) as copy:
            yield copy


def _chunks(file: IO[bytes]) -> Iterator[bytes]:
    while len(chunk := file.read(COPY_BYTES)) == COPY_BYTES:  # a terminal reports EOF only once
        yield chunk
    yield chunk
