"""Prints a secret that is shown only once, and saves it to a private file if stdout does not accept it."""

import os
import sys
from contextlib import suppress
lazy from tempfile import mkstemp

from kvgossip.durable_sync import sync_durably
from kvgossip.terminal.output import escape
from kvgossip.terminal.stdout import StdoutError


def print_secret(secret: str, *, noun: str, introduction: str) -> None:
    """Print ``introduction`` to stderr, and ``secret`` to stdout.

    This returns even if stdout fails, so that the command can finish its report on stderr.
    ``checked_stdout`` then makes it fail.
    """
    _print_message(introduction)
    try:
        print(secret, flush=True)
    except StdoutError as error:
        path = _save(secret, noun)
        outcome = (
            f"so it was saved to {path}: move that file to a safe place"
            if path is not None
            else f"nor saved to a file, so here it is: {secret}"
        )
        _print_message(f"kvgossip: the new {noun} is valid, but could not be printed ({error}), {outcome}")
        with open(os.devnull, "wb") as null:  # later notes flush stdout first
            os.dup2(null.fileno(), sys.stdout.fileno())


def _print_message(text: str) -> None:
    with suppress(OSError):  # stderr may be the same closed pipe
        print(escape(text), file=sys.stderr, flush=True)


def _save(secret: str, noun: str) -> str | None:
    """Write a new file with mode 0600 to the temporary, home or working directory, and return its path."""
    for directory in (None, os.path.expanduser("~"), os.curdir):
        with suppress(OSError):
            descriptor, path = mkstemp(prefix=f"kvgossip-{noun}-", dir=directory)
            try:
                with open(descriptor, "w", encoding="utf-8") as file:
                    print(secret, file=file, flush=True)
                    sync_durably(descriptor)
            except OSError:
                os.unlink(path)
            else:
                return path
    return None
