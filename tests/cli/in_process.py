"""Runs a command in the test's own process, which saves the start of an interpreter."""

import os
from collections.abc import Mapping
from contextlib import redirect_stderr, redirect_stdout
from subprocess import CompletedProcess
from tempfile import TemporaryFile
from unittest.mock import patch

from kvgossip.cli.main import main


def run_in_process(*argv: object, env: Mapping[str, str] | None = None) -> CompletedProcess[str]:
    """Return the exit code and the output. ``serve`` must fail before it takes over the process's signals."""
    words = [str(word) for word in argv]
    with (
        TemporaryFile("w+", encoding="utf-8") as out,
        TemporaryFile("w+", encoding="utf-8") as err,
        redirect_stdout(out),
        redirect_stderr(err),
        patch.dict(os.environ, env or {}),
        patch("kvgossip.cli.host.serve.ShutdownController", side_effect=AssertionError("a node starts")),
    ):
        try:
            code = main(words)
        except SystemExit as error:  # from argparse
            code = error.code
        out.seek(0)
        err.seek(0)
        return CompletedProcess(words, code, out.read(), err.read())
