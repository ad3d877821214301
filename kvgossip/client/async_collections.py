"""Counters, sets and maps of an ``AsyncClient``.

>>> await kv.counter("visits").add()
1
>>> await kv.sets["admins"].add("ada")
>>> await kv.maps["site"].set("theme", "dark")

They have the methods of their synchronous counterparts. Operators cannot be awaited, so ``in``, ``len`` and
``del`` are the methods ``has``, ``count`` and ``delete``, and assignment is ``replace``.
"""

from collections.abc import AsyncIterator, Callable
from typing import Any

from kvgossip.client import element_calls, listings, procedures
from kvgossip.client.arguments import Duration, check_not_text
from kvgossip.client.async_handles import (
    AsyncCounterHandle,
    AsyncMapHandle,
    AsyncSetHandle,
    Execute,
    Operand,
    as_iterable,
    iterate,
    run,
)
from kvgossip.client.procedures import MISSING


class AsyncCounter(AsyncCounterHandle):
    """A handle to a counter CRDT. Concurrent increments on different nodes all count."""

    def __repr__(self) -> str:
        return f"<async counter {self.key!r}>"


class AsyncNamed[CollectionT]:
    """All sets or all maps of a client, by name. A collection exists while it has an element."""

    __iter__ = None  # otherwise ``in`` and ``for`` would index it with 0, 1, 2, ... without end

    def __init__(
        self, execute: Execute, kind: str, make_handle: Callable[[Execute, str], CollectionT]
    ) -> None:
        self._execute = execute
        self._kind = kind
        self._make_handle = make_handle

    def __getitem__(self, name: str) -> CollectionT:
        return self._make_handle(self._execute, name)

    def __aiter__(self) -> AsyncIterator[str]:
        """Iterate over the names in order, a page at a time."""
        return iterate(self._execute, listings.keys(self._kind))

    async def has(self, name: str) -> bool:
        """Return whether the collection has an element."""
        return await run(self._execute, procedures.exists(self._kind, name))

    async def count(self) -> int:
        """Count the collections, which requires listing all their names."""
        return await run(self._execute, procedures.count_names(self._kind))

    async def delete(self, name: str) -> None:
        """Remove all elements of a collection, if it has any."""
        await self._execute(element_calls.clear(self._kind, name))


class AsyncSet(AsyncSetHandle):
    """A handle to a replicated set of strings. If an add and a remove are concurrent, the add wins.

    ``has`` and the methods that change the set convert numbers and UTF-8 bytes to strings. Comparisons, and
    the methods that return a new set, behave as on a built-in set of the stored strings.
    """

    def __repr__(self) -> str:
        return f"<async set {self.name!r}>"

    async def has(self, member: str) -> bool:
        """Return whether a member is present."""
        return await run(self._execute, procedures.has_member(self.name, member))

    async def count(self) -> int:
        """Return the number of members."""
        count: int = await self._execute(listings.aggregate("set", self.name, "count"))
        return count

    async def add(self, member: str, *, ttl: Duration | None = None) -> None:
        """Add a member, with an optional TTL. Adding it again replaces or clears its TTL."""
        await self.update([member], ttl=ttl)

    async def discard(self, member: str) -> None:
        """Remove a member if it is present."""
        await self.difference_update([member])

    async def remove(self, member: str) -> None:
        """Remove a member. Raises ``KeyError`` if it is not present."""
        await run(self._execute, procedures.remove_member(self.name, member))

    async def issubset(self, other: Operand) -> bool:
        """Return whether every member is in ``other``."""
        check_not_text(other)
        return (await self.copy()).issubset(await as_iterable(other))


class AsyncMap(AsyncMapHandle):
    """A handle to a replicated map from field names to strings, bytes or JSON values.

    A field that is not a string is named ``str(field)``. None is not a field: ``has``, ``get`` and ``pop``
    find nothing for it, and everything else raises ``TypeError``. Bytes, an ``Enum`` whose text is not its
    value, and objects that have only a ``repr`` always raise ``TypeError``.
    """

    def __aiter__(self) -> AsyncIterator[str]:
        return self.keys()

    def __repr__(self) -> str:
        return f"<async map {self.name!r}>"

    def keys(self) -> AsyncIterator[str]:
        """Iterate over the fields in order, a page at a time."""
        pairs = iterate(self._execute, listings.elements("map", self.name))
        return (field async for field, _ in pairs)

    def items(self) -> AsyncIterator[tuple[str, Any]]:
        """Iterate over the fields with their values, a page at a time."""
        return self._pairs()

    def values(self) -> AsyncIterator[Any]:
        """Iterate over the values, a page at a time."""
        return (value async for _, value in self.items())

    async def copy(self) -> dict[str, Any]:
        """Return all fields as a dict."""
        return {field: value async for field, value in self.items()}

    async def has(self, field: str) -> bool:
        """Return whether a field exists."""
        return await run(self._execute, procedures.find_field(self.name, field)) is not None

    async def get(self, field: str, default: Any = None) -> Any:
        """Return the value of a field, or ``default`` if it is missing."""
        entry = await run(self._execute, procedures.find_field(self.name, field))
        return default if entry is None else entry.value

    async def setdefault(self, field: str, default: Any = None) -> Any:
        """Return the value of a field, after storing ``default`` if it is missing."""
        return await run(self._execute, procedures.set_default(self.name, field, default))

    async def delete(self, field: str) -> None:
        """Remove a field if it exists."""
        await self._execute(element_calls.delete_field(self.name, field))

    async def pop(self, field: str, default: Any = MISSING) -> Any:
        """Remove a field and return its value. If it is missing, return ``default`` or raise ``KeyError``."""
        return await run(self._execute, procedures.pop_field(self.name, field, default))

    async def count(self) -> int:
        """Return the number of fields."""
        count: int = await self._execute(listings.aggregate("map", self.name, "count"))
        return count
