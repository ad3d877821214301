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
lazy from shlex import quote
lazy from urllib.parse import unquote

from kvgossip.cli.flags.setting import COMPUTED_DEFAULT, ResolvedSetting, Setting
from kvgossip.errors import DirectoryInUseError, KvGossipError
from kvgossip.store.directory.files import (
    ACCOUNTS,
    CA_CERT,
    DEFAULT_PARENT,
    FLAGS,
    JOINED,
    NODE_CERT,
    NODE_KEY,
    SECRET,
    SECURITY,
    SETTINGS,
)
from kvgossip.terminal.exit_code import CommandError, usage_error

UNNAMED = "default"
ALTERNATIVES = "name a directory with --data-dir DIR, or keep no data with --in-memory"
SECURED_LISTEN = ":7700"
_SETTING_FILES = (FLAGS, JOINED, SECRET, SECURITY, SETTINGS)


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
    arguments.data_dir = default_data_dir(getattr(arguments, "node", None))
    if not any(getattr(arguments, key, None) for key in ("node", "seeds", "invitation", "invitation_file")):
        _check_no_named_node(arguments.data_dir)
    return {settings["data_dir"]: ResolvedSetting(arguments.data_dir, "default")}


def default_data_dir(node: str | None) -> Path:
    """Return the directory of a node without ``--data-dir``. Raises ``CommandError`` if it is untrusted."""
    path = Path(DEFAULT_PARENT, _file_name(UNNAMED if node is None else node))
    _check_trusted(path)
    return path


def make_private(path: Path) -> None:
    """Prepare an existing directory for a secret or settings, so that the next start will accept them.

    Raises ``CommandError`` for a default directory that stays open to others, as on a shared folder.
    """
    if Path(os.path.abspath(path)).parent.name != DEFAULT_PARENT or not path.stat().st_mode & 0o007:
        return
    with suppress(OSError):
        path.chmod(0o700)
    if path.stat().st_mode & 0o007:
        raise usage_error(
            f"{path} cannot be made private, so a node would not trust a secret or settings in it: work on"
            f" another file system, or accept the risk with a --data-dir outside {DEFAULT_PARENT}"
        )


def is_secured(path: Path) -> bool:
    """Return True if ``kvgossip init`` has set up the data directory, or the cluster that invited it."""
    return os.path.exists(path / CA_CERT)


def implied_settings(path: Path, *, has_certificate: bool) -> dict[str, str]:
    """Return the ``serve`` settings that follow from the files in a data directory.

    ``has_certificate`` means that the user has named one, which then replaces the node's own.
    """
    implied = {"secret_file": str(path / SECRET)} if os.path.exists(path / SECRET) else {}
    if is_secured(path):
        # Name the secret even if it is lost, so that the node does not start without it.
        implied = {"secret_file": str(path / SECRET), "listen": SECURED_LISTEN}
        if not has_certificate:
            implied |= {"tls_cert": str(path / NODE_CERT), "tls_key": str(path / NODE_KEY)}
        if os.path.exists(path / ACCOUNTS):
            implied["accounts"] = str(path / ACCOUNTS)
    return implied


def directory_error(path: Path | None, error: KvGossipError) -> CommandError:
    """Report a failed start, with the alternatives if ``path`` is in use or could not be created."""
    is_unavailable = isinstance(error, DirectoryInUseError) or (path is not None and not os.path.isdir(path))
    return CommandError(f"{error}; {ALTERNATIVES}" if is_unavailable else str(error))


def _check_no_named_node(path: Path) -> None:
    """Refuse to create an empty, open node where the user probably means to restart one that has a secret."""
    if os.path.exists(path):
        return
    names = [unquote(secret.parent.name) for secret in sorted(path.parent.glob(f"*/{SECRET}"))]
    if names:
        raise usage_error(
            f"{path.parent} already has a node with a cluster secret: restart it with"
            f" {' or '.join(f'--node {quote(name)}' for name in names)}, or start a new, empty node with"
            f" --data-dir {path}"
        )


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
        if path.stat().st_mode & 0o007 and any(os.path.exists(path / name) for name in _SETTING_FILES):
            raise CommandError(
                f"{path} holds a cluster's settings, but is not private: if it is yours, run chmod 700 on it;"
                f" otherwise, {ALTERNATIVES}"
            )
