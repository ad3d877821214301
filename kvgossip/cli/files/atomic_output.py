"""A file that a command writes whole or not at all: until then an older one of its name stays."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import IO

from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.store.rocks.repair_swap import sync_directory


@contextmanager
def atomic_output(name: str) -> Iterator[IO[bytes]]:
    """The file to write. It has its name only after the block has ended without an error.

    Stdout (``-``), a pipe or a device is written directly. It must not be resolved: the name that a shell
    makes for ``>(zstd)`` leads to no path.
    """
    target = Path(name)
    try:
        if name == "-":
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
            return
        if target.is_dir():
            raise CommandError(f"{name} is a directory; specify a file name")
        if target.exists() and not target.is_file():
            with target.open("wb") as file:
                yield file
            return
        path = target.resolve()  # so that a link stays one
        temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
        previous_handler = signal.signal(signal.SIGTERM, _exit_on_signal)
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                yield file
                file.flush()
                os.fsync(file.fileno())
            temporary.rename(path)
            sync_directory(path.parent)
        finally:
            with suppress(FileNotFoundError):
                temporary.unlink()
            signal.signal(signal.SIGTERM, previous_handler)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CommandError(f"{'stdout' if name == '-' else name}: {error.strerror}") from None


def _exit_on_signal(signum: int, frame: FrameType | None) -> None:
    """End by an exception, so that no part of a backup is left behind."""
    raise SystemExit(128 + signum)
