"""Account permissions: an access control list based on key prefixes.

A permission is written as ``read PREFIX``, ``write PREFIX``, ``observe``, ``backup`` or ``operate``. A prefix
applies to keys of every data type, and an omitted prefix matches all keys. ``write`` implies ``read``, and
``operate`` implies ``observe``, because their responses reveal that information anyway. A backup holds all
keys and the hashes of the replicated accounts, so only ``operate`` together with ``read`` on all keys
implies ``backup``.

Prefixes match keys as they are stored (``model/database_names.py``). The keys of Redis database 1 are stored
under ``@kvgossip-db/1/``, so ``write @kvgossip-db/1/`` grants that database. Database 0 uses such a prefix
only for binary keys. Those keep the permissions of their original names.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum

from kvgossip.errors import LocalError
from kvgossip.model.database_names import with_binary_prefix


class InvalidPermissionError(LocalError):
    """A string cannot be parsed as a permission. State is unchanged."""


class Action(StrEnum):
    READ = "read"
    WRITE = "write"
    OBSERVE = "observe"
    BACKUP = "backup"
    OPERATE = "operate"


_KEY_ACTIONS = (Action.READ, Action.WRITE)


@dataclass(frozen=True, slots=True, order=True)
class Permission:
    """One granted or required action. ``prefix`` is empty unless the action applies to keys."""

    action: Action
    prefix: str = ""

    @staticmethod
    def parse(line: str) -> Permission:
        """Parse one line. Raises ``InvalidPermissionError``.

        A prefix with leading or trailing spaces, or with a line break, must be written as a JSON string.
        """
        word, _, rest = line.strip().partition(" ")
        try:
            action = Action(word)
        except ValueError:
            raise InvalidPermissionError(
                f"{line.strip()!r} is not a permission; use 'read PREFIX', 'write PREFIX', 'observe',"
                " 'backup' or 'operate'"
            ) from None
        prefix = rest.strip()
        if prefix and action not in _KEY_ACTIONS:
            raise InvalidPermissionError(
                f"{line.strip()!r} is invalid, because {action} does not apply to keys and takes no prefix"
            )
        if prefix.startswith('"'):
            try:
                prefix = json.loads(prefix)
            except ValueError:
                raise InvalidPermissionError(
                    f"{line.strip()!r} has a prefix that starts with a quotation mark but is not a valid"
                    " JSON string"
                ) from None
        return Permission(action, prefix)

    def __str__(self) -> str:
        prefix = self.prefix
        is_bare = prefix.isprintable() and prefix == prefix.strip() and not prefix.startswith('"')
        return f"{self.action} {prefix if is_bare else json.dumps(prefix)}".rstrip()


def _minimal_prefixes(prefixes: Iterable[bytes]) -> tuple[bytes, ...]:
    """Sort the prefixes and drop those that a shorter one already covers."""
    kept: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (kept and prefix.startswith(kept[-1])):
            kept.append(prefix)
    return tuple(kept)


def _with_binary_keys(prefixes: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Add the prefixes under which database 0 stores the binary keys that start with one of ``prefixes``."""
    return _minimal_prefixes(stored for prefix in prefixes for stored in with_binary_prefix(prefix))


class Permissions:
    __slots__ = (
        "_permissions",
        "_stored_readable",
        "_stored_writable",
        "may_observe",
        "may_operate",
        "readable",
        "writable",
    )

    def __init__(self, permissions: Iterable[Permission]) -> None:
        self._permissions = tuple(sorted(set(permissions)))
        actions = {permission.action for permission in self._permissions}
        self.may_operate = Action.OPERATE in actions
        self.may_observe = self.may_operate or Action.OBSERVE in actions
        self.writable = self._prefixes_for(Action.WRITE)
        """The prefixes of the keys that may be written, sorted, none of them within another."""
        self.readable = self._prefixes_for(Action.READ, Action.WRITE)
        """The prefixes of the keys that may be read, in the same form. ``(b"",)`` means all keys."""
        self._stored_writable = _with_binary_keys(self.writable)
        self._stored_readable = _with_binary_keys(self.readable)

    def __iter__(self) -> Iterator[Permission]:
        return iter(self._permissions)

    def allows(self, required: Permission) -> bool:
        """Return True if ``required`` is granted, for every key under its prefix."""
        match required.action:
            case Action.READ:
                return required.prefix.encode().startswith(self._stored_readable)
            case Action.WRITE:
                return required.prefix.encode().startswith(self._stored_writable)
            case Action.OBSERVE:
                return self.may_observe
            case Action.BACKUP:
                return required in self._permissions or (self.may_operate and self.readable == (b"",))
            case Action.OPERATE:
                return self.may_operate

    def stored_prefixes(self, action: Action) -> tuple[bytes, ...]:
        """Return ``writable`` or ``readable``, extended by the stored forms of their binary keys."""
        return self._stored_writable if action is Action.WRITE else self._stored_readable

    def may_read(self, name: bytes) -> bool:
        """Return True if the key ``name``, given without its kind byte, is readable."""
        return name.startswith(self._stored_readable)

    def may_write(self, name: bytes) -> bool:
        return name.startswith(self._stored_writable)

    def _prefixes_for(self, *actions: Action) -> tuple[bytes, ...]:
        return _minimal_prefixes(granted.prefix.encode() for granted in self if granted.action in actions)


ALL_PERMISSIONS = Permissions((Permission(Action.WRITE), Permission(Action.OPERATE)))
"""The permissions of every client on a node without accounts."""
