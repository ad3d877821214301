"""The flags that a data directory remembers, so that a plain ``kvgossip serve`` restarts its node as it was.

Only flags are remembered. A variable or a file is there again at the next start, and removing it must take
effect. No flag that grants access is remembered.

A node's name and addresses are remembered only beside the cluster secret, because a node that lacks its
``--secret-file`` could not start on them. They also stay behind when the directory is copied: a copy that
advertised the original's address would take its links, and would not be recognized as a copy.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from socket import gethostname

from kvgossip.cli.flags.config_file import format_toml_value, read_config_file
from kvgossip.cli.flags.setting import TomlPath
from kvgossip.store.directory.files import FLAGS, SECRET

_PORTABLE = ("zone", "profile", "tag")
_LOCAL = (
    *("node", "listen", "peer_listen", "redis_listen"),
    *("advertise_api", "advertise_peer", "advertise_redis", "allow_host"),
)
_HEADER = "# Written by `kvgossip serve`. A new flag replaces a value. To clear one, delete its line."
_LOCATION = "location"


def keys_to_remember(directory: Path) -> tuple[str, ...]:
    return (*_PORTABLE, *_LOCAL) if os.path.exists(directory / SECRET) else _PORTABLE


def read_flags(directory: Path) -> dict[TomlPath, object]:
    """Return the remembered flags that apply where the directory is now. Raises ``CommandError``."""
    if not os.path.exists(directory / FLAGS):
        return {}
    values = read_config_file(directory / FLAGS)
    is_same = {key: values.pop((_LOCATION, key), now) == now for key, now in _location(directory).items()}
    # A directory that was moved keeps its inode, and one that was put back from a copy keeps its path.
    is_original = is_same["host"] and (is_same["inode"] or is_same["path"])
    keys = keys_to_remember(directory) if is_original else _PORTABLE
    return {path: value for path, value in values.items() if path[0] in keys or path[0] not in _LOCAL}


def write_flags(directory: Path, values: Mapping[TomlPath, object]) -> None:
    """Replace the remembered flags. Raises ``OSError`` or ``CommandError``, and then changes nothing."""
    from kvgossip.security.files import write_atomically

    file = directory / FLAGS
    if not values:
        if os.path.exists(file):
            file.unlink()
        return
    lines = [_HEADER, *(f"{'.'.join(path)} = {format_toml_value(value)}" for path, value in values.items())]
    lines += ["", f"[{_LOCATION}]  # a name and addresses apply only here"]
    lines += [f"{key} = {format_toml_value(value)}" for key, value in _location(directory).items()]
    content = "".join(f"{line}\n" for line in lines).encode()
    if not os.path.exists(file) or file.read_bytes() != content:
        write_atomically(file, content)


def _location(directory: Path) -> dict[str, str]:
    path = os.fsencode(os.path.realpath(directory)).decode(errors="backslashreplace")
    return {"host": gethostname(), "path": path, "inode": str(directory.stat().st_ino)}
