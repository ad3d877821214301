"""The file that a command reads, or stdin."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryFile
from typing import IO

from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.client.nodes.node_url import redact_secrets

COPY_BYTES = 1 << 20


@contextmanager
def open_input(name: str) -> Iterator[IO[bytes]]:
    """The file ``name``, or stdin for ``-``. If it cannot be read, that ends the command."""
    try:
        if name == "-":
            yield sys.stdin.buffer
        else:
            with open(name, "rb") as file:
                yield file
    except BrokenPipeError:  # whoever reads our output has seen enough
        raise
    except OSError as error:
        raise CommandError(f"{redact_secrets(str(error.filename or name))}: {error.strerror}") from None


@contextmanager
def seekable(file: IO[bytes]) -> Iterator[IO[bytes]]:
    """``file``, or a temporary copy of it if it is a pipe."""
    if file.seekable():
        yield file
    else:
        with TemporaryFile() as copy:
            while copy.write(file.read(COPY_BYTES)) == COPY_BYTES:  # a terminal tells its end only once
                pass
            copy.seek(0)
            yield copy
