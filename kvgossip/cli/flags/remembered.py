"""The flags that a data directory remembers, so that a plain ``kvgossip serve`` restarts its node as it was.

Only flags are remembered. A variable or a file is there again at the next start, and removing it must take
effect. No flag that grants access is remembered.

A node's name and addresses are remembered only beside the cluster secret, because a node that lacks its
``--secret-file`` could not start on them. They also stay behind when the directory is copied: a copy that
advertised the original's address would take its links, and would not be recognized as a copy.

Under another host name, the host was either renamed or cloned. It counts as renamed if it still has one of
the remembered IP addresses. Even a clone keeps the listening addresses that it can use, because the defaults
would open its ports to more networks.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from socket import getaddrinfo, gethostname

from kvgossip.cli.flags.config_file import format_toml_value, read_config_file
from kvgossip.cli.flags.setting import ResolvedSetting, TomlPath
from kvgossip.errors import LocalError
from kvgossip.store.directory.files import FLAGS, SECRET
lazy from kvgossip.runtime.addresses.endpoint import Endpoint

_PORTABLE = ("zone", "profile", "tag")
_ADVERTISED_BY_LISTEN = {
    "listen": "advertise_api",
    "peer_listen": "advertise_peer",
    "redis_listen": "advertise_redis",
}
_LOCAL = ("node", *_ADVERTISED_BY_LISTEN, *_ADVERTISED_BY_LISTEN.values(), "allow_host")
_HEADER = "# Written by `kvgossip serve`. A new flag replaces a value. To clear one, delete its line."
_LOCATION = "location"


def keys_to_remember(directory: Path) -> tuple[str, ...]:
    return (*_PORTABLE, *_LOCAL) if os.path.exists(directory / SECRET) else _PORTABLE


def read_flags(directory: Path, given: Mapping[str, ResolvedSetting] | None = None) -> dict[TomlPath, object]:
    """Return the remembered flags that still apply. Raises ``CommandError``.

    ``given`` has the settings from the flags, variables and file of this start, by key.
    """
    values, reasons = _read(directory, given or {})
    return {path: value for path, value in values.items() if path[0] not in reasons}


def dropped_flags(directory: Path, given: Mapping[str, ResolvedSetting]) -> dict[str, dict[str, object]]:
    """Return the flags that neither apply nor are replaced, grouped by reason. Raises ``CommandError``."""
    values, reasons = _read(directory, given)
    dropped: dict[str, dict[str, object]] = {}
    for (key, *_), value in values.items():
        if key in reasons and key not in given:
            dropped.setdefault(reasons[key], {})[key] = value
    return dropped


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


def _read(
    directory: Path, given: Mapping[str, ResolvedSetting]
) -> tuple[dict[TomlPath, object], dict[str, str]]:
    """Return all remembered flags, and for each key that does not apply, the reason."""
    if not os.path.exists(directory / FLAGS):
        return {}, {}
    values, now = read_config_file(directory / FLAGS), _location(directory)
    before = {key: values.pop((_LOCATION, key), now[key]) for key in now}
    if not os.path.exists(directory / SECRET):
        return values, dict.fromkeys(_LOCAL, "the directory has no secret")
    # A directory that was moved keeps its inode, and one that was put back from a copy keeps its path.
    if before["inode"] != now["inode"] and before["path"] != now["path"]:
        return values, dict.fromkeys(_LOCAL, f"the directory is a copy of {before['path']}")
    reasons = {}
    if before["host"] != now["host"] and not any(_identifies_host(values.get((key,))) for key in _LOCAL):
        usable = [key for key in _ADVERTISED_BY_LISTEN if _can_listen_on(values.get((key,)))]
        reason = f"the host name has changed from {before['host']}, so this may be another host"
        reasons = {key: reason for key in _LOCAL if key not in usable}
    for listen, advertised in _ADVERTISED_BY_LISTEN.items():
        if listen in given:
            value, source = given[listen]
            # A variable is never remembered, so that alone does not make it a change.
            if value != values.get((listen,), None if source.startswith("flag") else value):
                reasons[advertised] = f"--{listen.replace('_', '-')} has changed"
    return values, reasons


def _identifies_host(address: object) -> bool:
    """True for an IP address, other than a loopback or wildcard, that this host has."""
    from kvgossip.runtime.addresses.address_discovery import is_local_address

    with suppress(LocalError):
        endpoint = Endpoint.parse(str(address))
        return endpoint.is_numeric and not endpoint.is_loopback and is_local_address(endpoint.host)
    return False


def _can_listen_on(address: object) -> bool:
    from kvgossip.runtime.addresses.address_discovery import is_local_address, resolve_interface_or_subnet

    with suppress(LocalError, OSError, UnicodeError):
        endpoint = Endpoint.parse(str(address))
        if endpoint.is_wildcard or resolve_interface_or_subnet(endpoint.host) is not None:
            return True
        return any(is_local_address(str(info[4][0])) for info in getaddrinfo(endpoint.host, None))
    return False


def _location(directory: Path) -> dict[str, str]:
    path = os.fsencode(os.path.realpath(directory)).decode(errors="backslashreplace")
    return {"host": gethostname(), "path": path, "inode": str(directory.stat().st_ino)}
