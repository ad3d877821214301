"""Decides where ``serve`` keeps its data: in ``--data-dir``, in memory, or in its default directory.

``in_memory`` and ``data_dir`` are two answers to one question, so the one from the source with the higher
precedence wins. With neither, a node uses ``kvgossip-data/NAME``. Only a node on port 0 stays in memory,
because any number of those can run side by side, and nobody looks for one again at its address.

A node without ``--node`` uses the name ``default`` here. Its host name may change, as on a laptop or in a
container, and it would then start empty. Nothing here creates a file.
"""

import argparse
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from kvgossip.cli.flags.setting import COMPUTED_DEFAULT, ResolvedSetting, Setting
from kvgossip.cli.terminal.exit_code import CommandError, usage_error
from kvgossip.errors import DirectoryInUseError, KvGossipError
from kvgossip.store.directory.files import DEFAULT_PARENT, JOINED, SECRET

UNNAMED = "default"
ALTERNATIVES = "name a directory with --data-dir DIR, or keep no data with --in-memory"


def choose_data_dir(
    arguments: argparse.Namespace, resolved: Mapping[Setting, ResolvedSetting]
) -> dict[Setting, ResolvedSetting]:
    """Set ``arguments.data_dir``, or remove it for a node in memory. Return the settings that change.

    Raises ``CommandError`` if one source has both settings, or if the default directory cannot be trusted.
    """
    settings = {setting.key: setting for setting in resolved}
    data_dir, in_memory = resolved[settings["data_dir"]], resolved[settings["in_memory"]]
    if in_memory.value is True:
        if in_memory.rank == data_dir.rank:
            raise usage_error(
                f"in_memory ({in_memory.source}) and data_dir ({data_dir.source}) exclude each other:"
                " remove one of them"
            )
        if data_dir.rank < in_memory.rank:
            arguments.in_memory = False
            return {settings["in_memory"]: ResolvedSetting(False, data_dir.source)}
        vars(arguments).pop("data_dir", None)
        return {settings["data_dir"]: ResolvedSetting(None, in_memory.source)}
    if data_dir.value is not COMPUTED_DEFAULT or re.search(r":0+\s*$", getattr(arguments, "listen", "")):
        return {}
    arguments.data_dir = Path(DEFAULT_PARENT, _file_name(getattr(arguments, "node", UNNAMED)))
    _check_trusted(arguments.data_dir)
    return {settings["data_dir"]: ResolvedSetting(arguments.data_dir, "default")}


def directory_error(path: Path | None, error: KvGossipError) -> CommandError:
    """Report a failed start, with the alternatives if ``path`` is in use or could not be created."""
    is_unavailable = isinstance(error, DirectoryInUseError) or (path is not None and not os.path.isdir(path))
    return CommandError(f"{error}; {ALTERNATIVES}" if is_unavailable else str(error))


def _file_name(node: str) -> str:
    """Percent-encode what would leave the parent directory or hide the name. No two names collide."""
    return re.sub(r"^\.|[%/\0]", lambda match: f"%{ord(match[0]):02X}", node)


def _check_trusted(path: Path) -> None:
    """Refuse a directory that somebody else may have prepared, since it can supply seeds and a secret.

    That is possible in a shared working directory such as ``/tmp``, and in a checkout. A node makes its own
    directory private, and git does not record that.
    """
    with suppress(OSError):  # if it is missing or unreadable, it supplies nothing
        owners = (os.geteuid(), os.stat(".").st_uid) if hasattr(os, "geteuid") else None
        for directory in (path.parent, path):
            if owners is not None and directory.lstat().st_uid not in owners:
                raise CommandError(f"{directory} belongs to another user: {ALTERNATIVES}")
        if path.stat().st_mode & 0o007 and any(os.path.exists(path / name) for name in (JOINED, SECRET)):
            raise CommandError(
                f"{path} holds a cluster's settings, but is not private: if it is yours, run chmod 700 on it;"
                f" otherwise, {ALTERNATIVES}"
            )
