"""Keeps someone else's file from reading the user's environment, unless ``--from-env`` names the variable."""

import argparse
import os
import re
from pathlib import Path

from kvgossip.cli.flags.arguments import Extend, comma_separated

_ENVIRONMENT_FILE = re.compile(r"/proc/.+/environ")


def add_from_env(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--from-env",
        metavar="NAME",
        type=comma_separated,
        action=Extend,
        default=(),
        help="if an .env file has this name without a value, take it from the environment; may be repeated",
    )


def check_not_environment(path: str | Path) -> None:
    """Raise ``OSError`` if ``path`` is a link to the file in which Linux shows a process's variables."""
    if _ENVIRONMENT_FILE.fullmatch(os.path.realpath(path)) and not _ENVIRONMENT_FILE.fullmatch(str(path)):
        raise OSError(None, "it links to the environment of a process; remove the link")
