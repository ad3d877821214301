"""Explains a name that was not found, if it exists as another data type.

Each kind has its own namespace, so ``get online`` does not find the set ``online``. Lookups are best effort:
after an error, such as a missing permission, there is no hint. Commands import this module only when they
need a lookup, which keeps their start-up short.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from shlex import quote

from kvgossip.cli.flags.arguments import KINDS
from kvgossip.client import listings
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.client import Client, key_target, raw
from kvgossip.tools.remote.nodes import Nodes

TIMEOUT_S = 2.0

_TYPES = {"kv": "a key", "mv": "a multi-value key", "set": "a set", "map": "a map"}
_READ = {"kv": "get {}", "mv": "get --mv {}", "set": "set-list {}", "map": "map-get {}"}
COMMANDS_BY_ACTION = {
    "read": _READ,
    "trace": _READ | {"kv": "trace {}", "mv": "trace --mv {}"},
    "touch": {
        "kv": "touch --ttl DURATION {}",
        "mv": "set --mv --ttl DURATION {} TEXT",
        "set": "touch --kind set --ttl DURATION {}",
        "map": "touch --kind map --ttl DURATION {}",
    },
}
"""The command that performs an action on each type, or comes closest to it."""


def wrong_type_hint(nodes: Nodes, name: str, kind: str, action: str) -> str | None:
    """Return a hint if ``name`` exists as another data type, but not as ``kind``."""
    others = [other for other in KINDS if other != kind]
    found = []
    # For a set or map, "not found" may refer to one element, so first check the collection itself.
    for existing in _existing_kinds(nodes, name, [kind, *others] if kind in ("set", "map") else others):
        if existing == kind:  # only a member or a field was missing
            return None
        found.append(existing)
    if not found:
        return None
    expected = "a plain key" if kind == "kv" and "mv" in found else _TYPES[kind]
    actual = " and ".join(
        "a plain key" if (other_kind, kind) == ("kv", "mv") else _TYPES[other_kind] for other_kind in found
    )
    return f"{quote(name)} is {actual}, not {expected}: use {_commands(action, found, name)}"


def explain_missing(error: CommandError, nodes: Nodes, name: str, kind: str, action: str) -> CommandError:
    """Replace a not-found error with a hint about ``name``, if there is one. The exit code is preserved."""
    if error.code is not ExitCode.NOT_FOUND:
        return error
    hint = wrong_type_hint(nodes, name, kind, action)
    if hint is None and kind in ("kv", "mv") and action == "read":
        hint = _prefix_hint(name, kind)
    # The node's own hint about ``/v1/mv`` is for HTTP clients, and the lookup above has superseded it.
    message = hint or str(error).partition("; if it is a multi-value key")[0]
    return CommandError(message, error.code, status=error.status)


def _prefix_hint(key: str, kind: str) -> str | None:
    """Suggest ``--prefix`` for a missing key that looks like a directory or pattern. Sends no request."""
    prefix = key.partition("*")[0]
    if not prefix or (prefix == key and not key.endswith("/")):
        return None
    flags = f"{'--mv ' if kind == 'mv' else ''}--prefix{'=' if prefix.startswith('-') else ' '}"
    advice = f"for all keys under a prefix, use `kvgossip get {flags}{quote(prefix)}`"
    return f"there is no key {quote(key)}; {advice}"


def _existing_kinds(nodes: Nodes, name: str, kinds: list[str]) -> Iterator[str]:
    """Yield the kinds that have live data under ``name``, stopping at the first error."""
    with suppress(CommandError, ValueError), closing(_client(nodes)) as client:
        for kind in kinds:
            if kind in ("kv", "mv"):
                status = client.request("HEAD", key_target(kind, name)).status
                if status not in (200, 300, 404):
                    return
                exists = status != 404
            else:
                exists = bool(client.call(next(listings.elements(kind, raw(name), limit=1))))
            if exists:
                yield kind


def _client(nodes: Nodes) -> Client:
    return Client(nodes.with_timeout(min(nodes.timeout_s, TIMEOUT_S)))


def _commands(action: str, kinds: list[str], name: str) -> str:
    argument = f"-- {quote(name)}" if name.startswith("-") else quote(name)
    templates = (COMMANDS_BY_ACTION[action][kind] for kind in kinds)
    return " or ".join(f"`kvgossip {template.format(argument)}`" for template in templates)
