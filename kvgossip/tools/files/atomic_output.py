"""Atomic output files: an existing file is replaced only once the new one is complete."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import IO

from kvgossip.durable_sync import sync_durably
from kvgossip.store.directory.files import sync_directory
from kvgossip.terminal.exit_code import CommandError


@contextmanager
def atomic_output(name: str) -> Iterator[IO[bytes]]:
    """Yield a temporary file, which is synced and renamed to ``name`` if the block succeeds.

    Stdout (``-``), pipes and devices are written directly. Their names must not be resolved, because the name
    that a shell substitutes for ``>(zstd)`` does not lead to a real path.
    """
    target = Path(name)
    try:
        if name == "-":
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
            return
        if target.is_dir():
            raise CommandError(f"{name} is a directory; specify a file name")
        if name.endswith(("/", "/.")):  # ``Path`` drops this ending
            raise CommandError(f"{name} names a directory, which does not exist; specify a file name")
        if target.exists() and not target.is_file():
            with target.open("wb") as file:
                yield file
            return
        path = target.resolve()  # replace a symlink's target, not the symlink
        temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
        previous_handler = signal.signal(signal.SIGTERM, _exit_on_signal)
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                yield file
                file.flush()
                sync_durably(file.fileno())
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
    """Exit by raising, so that the temporary file is removed."""
    raise SystemExit(128 + signum)
