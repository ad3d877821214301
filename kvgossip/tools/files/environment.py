"""Keeps someone else's file from reading the user's environment through a link."""

import os
import re
from pathlib import Path

_ENVIRONMENT_FILE = re.compile(r"/proc/.+/environ")


def check_not_environment(path: str | Path) -> None:
    """Raise ``OSError`` if ``path`` is a link to the file in which Linux shows a process's variables."""
    if _ENVIRONMENT_FILE.fullmatch(os.path.realpath(path)) and not _ENVIRONMENT_FILE.fullmatch(str(path)):
        raise OSError(None, "it links to the environment of a process; remove the link")
