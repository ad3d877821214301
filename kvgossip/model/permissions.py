"""What an account may do.

A right is a line: ``read PREFIX``, ``write PREFIX``, ``observe`` or ``operate``. The prefix is that of a key,
of either kind; without one it means every key. A right includes what its answers would tell anyway: ``write``
includes ``read``, and ``operate`` includes ``observe``.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum

from kvgossip.errors import LocalError


class RightError(LocalError):
    """A text is not a right. State is unchanged."""


class Act(StrEnum):
    """What a right is about: the values of keys, the state of the cluster, or its running."""

    READ = "read"
    WRITE = "write"
    OBSERVE = "observe"
    OPERATE = "operate"


_KEYED = (Act.READ, Act.WRITE)


@dataclass(frozen=True, slots=True, order=True)
class Permission:
    """One right. ``prefix`` is empty unless ``act`` is about keys."""

    act: Act
    prefix: str = ""

    @staticmethod
    def parse(line: str) -> "Permission":
        """A prefix with a space at an end or a line break is written as JSON. Raises ``RightError``."""
        word, _, rest = line.strip().partition(" ")
        try:
            act = Act(word)
        except ValueError:
            raise RightError(
                f"{line.strip()!r} is not a permission; use 'read PREFIX', 'write PREFIX', 'observe' or"
                " 'operate'"
            ) from None
        prefix = rest.strip()
        if prefix and act not in _KEYED:
            raise RightError(
                f"{line.strip()!r} is invalid, because {act} does not apply to keys and takes no prefix"
            )
        if prefix.startswith('"'):
            try:
                prefix = json.loads(prefix)
            except ValueError:
                raise RightError(
                    f"{line.strip()!r} has a prefix that starts with a quotation mark but is not a valid"
                    " JSON string"
                ) from None
        return Permission(act, prefix)

    def __str__(self) -> str:
        prefix = self.prefix
        is_plain = prefix.isprintable() and prefix == prefix.strip() and not prefix.startswith('"')
        return (
            f"{self.act} {prefix if is_plain else json.dumps(prefix)}".rstrip() if prefix else str(self.act)
        )


def _shortest(prefixes: Iterable[str]) -> tuple[bytes, ...]:
    """The prefixes that are not within another one, sorted."""
    kept: list[bytes] = []
    for prefix in sorted(prefix.encode() for prefix in prefixes):
        if not (kept and prefix.startswith(kept[-1])):
            kept.append(prefix)
    return tuple(kept)


class Permissions:
    """All rights of one account."""

    __slots__ = ("_lines", "may_observe", "may_operate", "readable", "writable")

    def __init__(self, rights: Iterable[Permission]) -> None:
        self._lines = tuple(sorted(set(rights)))
        acts = {right.act for right in self._lines}
        self.may_operate = Act.OPERATE in acts
        self.may_observe = self.may_operate or Act.OBSERVE in acts
        self.writable = _shortest(right.prefix for right in self._lines if right.act is Act.WRITE)
        """The prefixes of the keys that may be written, sorted, none of them within another."""
        self.readable = _shortest(right.prefix for right in self._lines if right.act in _KEYED)
        """The prefixes of the keys that may be read, in the same form. ``(b"",)`` means all keys."""

    def __iter__(self) -> Iterator[Permission]:
        return iter(self._lines)

    def allows(self, needed: Permission) -> bool:
        """True if every act of ``needed`` is allowed; for a prefix: that on every key that starts with it."""
        match needed.act:
            case Act.READ:
                return needed.prefix.encode().startswith(self.readable)
            case Act.WRITE:
                return needed.prefix.encode().startswith(self.writable)
            case Act.OBSERVE:
                return self.may_observe
            case Act.OPERATE:
                return self.may_operate

    def may_read(self, name: bytes) -> bool:
        """``name`` is that of a key, without its kind."""
        return name.startswith(self.readable)

    def may_write(self, name: bytes) -> bool:
        return name.startswith(self.writable)


EVERYTHING = Permissions((Permission(Act.WRITE), Permission(Act.OPERATE)))
"""What everybody may do on a node without accounts."""
