"""Temporary files, whose errors name the temporary directory and not the command's input."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import IO
lazy from tempfile import TemporaryFile

from kvgossip.terminal.exit_code import CommandError


def temporary_file_error(error: OSError) -> CommandError:
    return CommandError(
        f"a temporary file cannot be written ({error.strerror}): set TMPDIR to a writable directory with"
        " free space"
    )


@contextmanager
def temporary_copy(chunks: Iterable[bytes]) -> Iterator[IO[bytes]]:
    """Yield an unnamed file that holds ``chunks``, positioned at its start.

    Raises ``CommandError`` if it cannot be written. An error of ``chunks`` is passed on unchanged.
    """
    try:
        file = TemporaryFile()  # noqa: SIM115
    except OSError as error:
        raise temporary_file_error(error) from None
    try:
        for chunk in chunks:
            try:
                file.write(chunk)
            except OSError as error:
                raise temporary_file_error(error) from None
        try:
            file.seek(0)  # this also flushes
        except OSError as error:
            raise temporary_file_error(error) from None
        yield file
    finally:
        with suppress(OSError):  # closing repeats a flush that has failed
            file.close()
