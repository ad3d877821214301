"""Counters, sets and maps of an ``AsyncClient``.

>>> await kv.counter("visits").add()
1
>>> await kv.sets["admins"].add("ada")
>>> await kv.maps["site"].set("theme", "dark")

They have the methods of their synchronous counterparts. Operators cannot be awaited, so ``in``, ``len`` and
``del`` are the methods ``has``, ``count`` and ``delete``, and assignment is ``replace``.
"""

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Generic, TypeVar

from kvgossip.client import element_calls, listings, procedures
from kvgossip.client.asking.request import Call
from kvgossip.client.durations import Duration
from kvgossip.client.procedures import MISSING, joined, run_async, send_all

Do = Callable[[Call[Any]], Awaitable[Any]]
"""Sends a call to a node, and returns its result."""
Of = TypeVar("Of")
Operand = Iterable[Any] | AsyncIterable[Any]
"""The other side of a set operation, which may be another ``AsyncSet``."""


class AsyncCounter:
    """A handle to a counter CRDT. Concurrent increments on different nodes all count."""

    def __init__(self, do: Do, key: str) -> None:
        self._do = do
        self.key = key

    async def add(self, amount: int = 1, *, ttl: Duration | None = None, name: str | None = None) -> int:
        """Increment the counter by ``amount``, which may be negative, and return the node's new value.

        ``ttl`` applies only if this call creates the counter. ``name`` is an idempotency key: a node applies
        an increment with the same name only once, so it is safe to retry.
        """
        added: int = await self._do(element_calls.add("kv", self.key, amount, ttl=ttl, name=name))
        return added

    async def get(self) -> int:
        """Return the value, or 0 if the key is missing. Raises ``Conflict`` if it is not an integer."""
        number: int = await self._do(element_calls.get_number(self.key))
        return number

    def __repr__(self) -> str:
        return f"<async counter {self.key!r}>"


class AsyncNamed(Generic[Of]):
    """All sets or all maps of a client, by name. A collection exists while it has an element."""

    __iter__ = None  # otherwise ``in`` and ``for`` would index it with 0, 1, 2, ... without end

    def __init__(self, do: Do, kind: str, make: Callable[[Do, str], Of]) -> None:
        self._do = do
        self._kind = kind
        self._make = make

    def __getitem__(self, name: str) -> Of:
        return self._make(self._do, name)

    def __aiter__(self) -> AsyncIterator[str]:
        """Iterate over the names in order, a page at a time."""
        return _all(self._do, listings.keys(self._kind))

    async def has(self, name: str) -> bool:
        """Return whether the collection has an element."""
        return await run_async(self._do, procedures.exists(self._kind, name))

    async def count(self) -> int:
        """Count the collections, which requires listing all their names."""
        return await run_async(self._do, procedures.count_names(self._kind))

    async def delete(self, name: str) -> None:
        """Remove all elements of a collection, if it has any."""
        await self._do(element_calls.clear(self._kind, name))


class AsyncSet:
    """A handle to a replicated set of strings. If an add and a remove are concurrent, the add wins.

    ``has`` and the methods that change the set convert numbers and UTF-8 bytes to strings. Comparisons, and
    the methods that return a new set, behave as on a built-in set of the stored strings.
    """

    def __init__(self, do: Do, name: str) -> None:
        self._do = do
        self.name = name

    def __aiter__(self) -> AsyncIterator[str]:
        """Iterate over the members in order, a page at a time."""
        return _all(self._do, listings.elements("set", self.name))

    def __repr__(self) -> str:
        return f"<async set {self.name!r}>"

    async def has(self, member: str) -> bool:
        """Return whether a member is present."""
        return await run_async(self._do, procedures.has_member(self.name, member))

    async def count(self) -> int:
        """Return the number of members."""
        count: int = await self._do(element_calls.number("set", self.name, "count"))
        return count

    # -- changes

    async def add(self, member: str, *, ttl: Duration | None = None) -> None:
        """Add a member, with an optional TTL. Adding it again replaces or clears its TTL."""
        await self.update([member], ttl=ttl)

    async def discard(self, member: str) -> None:
        """Remove a member if it is present."""
        await self.difference_update([member])

    async def remove(self, member: str) -> None:
        """Remove a member. Raises ``KeyError`` if it is not present."""
        await run_async(self._do, procedures.remove_member(self.name, member))

    async def pop(self) -> str:
        """Remove and return the first member. Raises ``KeyError`` if the set is empty."""
        return await run_async(self._do, procedures.pop_member(self.name))

    async def update(self, members: Operand = (), *others: Operand, ttl: Duration | None = None) -> int:
        """Add the members of all iterables, each with the TTL ``ttl``, and return how many were new."""
        calls = element_calls.add_members(self.name, joined(await _read_all(members, *others)), ttl)
        return await run_async(self._do, send_all(calls))

    async def difference_update(self, members: Operand = (), *others: Operand) -> int:
        """Remove the members of all iterables, and return how many were present."""
        calls = element_calls.remove_members(self.name, joined(await _read_all(members, *others)))
        return await run_async(self._do, send_all(calls))

    async def intersection_update(self, *others: Operand) -> int:
        """Keep only the members that are in every iterable, and return how many were removed."""
        return await run_async(self._do, procedures.keep_members(self.name, await _read_all(*others)))

    async def symmetric_difference_update(self, other: Operand) -> None:
        """Remove the members of ``other`` that are present, and add the rest."""
        await run_async(self._do, procedures.toggle_members(self.name, await _read(other)))

    async def replace(self, members: Operand) -> None:
        """Add these members, then remove all others. Readers may briefly see both old and new members."""
        await run_async(self._do, procedures.replace_members(self.name, await _read(members)))

    async def clear(self) -> None:
        """Remove all members."""
        await self._do(element_calls.clear("set", self.name))

    async def touch(self, ttl: Duration | None) -> bool:
        """Set the TTL of the whole set, or clear it with None. Return False if the set is empty."""
        return bool(await self._do(element_calls.touch("set", self.name, ttl)))

    # -- new sets and comparisons

    async def copy(self) -> set[str]:
        """Return the members as a built-in set."""
        return await run_async(self._do, procedures.members(self.name))

    async def union(self, *others: Operand) -> set[Any]:
        """Return the values that are in this set or in any of the iterables."""
        return (await self.copy()).union(*await _read_all(*others))

    async def intersection(self, *others: Operand) -> set[str]:
        """Return the members that are also in every iterable."""
        if not others:
            return await self.copy()
        first, *rest = await _read_all(*others)
        return await run_async(self._do, procedures.common(self.name, set(first).intersection(*rest)))

    async def difference(self, *others: Operand) -> set[str]:
        """Return the members that are in none of the iterables."""
        return (await self.copy()).difference(*await _read_all(*others))

    async def symmetric_difference(self, other: Operand) -> set[Any]:
        """Return the values that are in this set or in ``other``, but not in both."""
        return (await self.copy()).symmetric_difference(await _read(other))

    async def issubset(self, other: Operand) -> bool:
        """Return whether every member is in ``other``."""
        return (await self.copy()).issubset(await _read(other))

    async def issuperset(self, other: Operand) -> bool:
        """Return whether every value of ``other`` is a member."""
        values = set(await _read(other))
        return len(await self.intersection(values)) == len(values)

    async def isdisjoint(self, other: Operand) -> bool:
        """Return whether no value of ``other`` is a member."""
        return not await self.intersection(other)


class AsyncMap:
    """A handle to a replicated map from field names to strings, bytes or JSON values.

    A field that is not a string is named ``str(field)``. None is not a field: ``has``, ``get`` and ``pop``
    find nothing for it, and everything else raises ``TypeError``.
    """

    def __init__(self, do: Do, name: str) -> None:
        self._do = do
        self.name = name

    def __aiter__(self) -> AsyncIterator[str]:
        return self.keys()

    def __repr__(self) -> str:
        return f"<async map {self.name!r}>"

    def keys(self) -> AsyncIterator[str]:
        """Iterate over the fields in order, a page at a time."""
        pairs = _all(self._do, listings.elements("map", self.name))
        return (field async for field, _ in pairs)

    def items(self) -> AsyncIterator[tuple[str, Any]]:
        """Iterate over the fields with their values, a page at a time."""
        pages = listings.elements("map", self.name)
        return _all(lambda page: run_async(self._do, procedures.typed_items(self.name, page)), pages)

    def values(self) -> AsyncIterator[Any]:
        """Iterate over the values, a page at a time."""
        return (value async for _, value in self.items())

    async def copy(self) -> dict[str, Any]:
        """Return all fields as a dict."""
        return {field: value async for field, value in self.items()}

    async def has(self, field: str) -> bool:
        """Return whether a field exists."""
        return await run_async(self._do, procedures.find_field(self.name, field)) is not None

    async def get(self, field: str, default: Any = None) -> Any:
        """Return the value of a field, or ``default`` if it is missing."""
        entry = await run_async(self._do, procedures.find_field(self.name, field))
        return default if entry is None else entry.value

    async def set(self, field: str, value: Any, *, ttl: Duration | None = None) -> None:
        """Store a value in a field. With ``ttl``, the field expires after that time."""
        await self._do(element_calls.put_field(self.name, field, value, ttl))

    async def setdefault(self, field: str, default: Any = None) -> Any:
        """Return the value of a field, after storing ``default`` if it is missing."""
        return await run_async(self._do, procedures.set_default(self.name, field, default))

    async def delete(self, field: str) -> None:
        """Remove a field if it exists."""
        await self._do(element_calls.delete_field(self.name, field))

    async def pop(self, field: str, default: Any = MISSING) -> Any:
        """Remove a field and return its value. If it is missing, return ``default`` or raise ``KeyError``."""
        return await run_async(self._do, procedures.pop_field(self.name, field, default))

    async def popitem(self) -> tuple[str, Any]:
        """Remove and return the first field with its value. Raises ``KeyError`` if the map is empty."""
        return await run_async(self._do, procedures.pop_item(self.name))

    async def add(self, field: str, amount: int = 1, *, name: str | None = None) -> int:
        """Increment a counter field by ``amount``, and return its new value.

        ``name`` is an idempotency key: a node applies an increment with the same name only once.
        """
        call = element_calls.add("map", self.name, amount, ttl=None, name=name, field=field)
        added: int = await self._do(call)
        return added

    async def sum(self) -> int:
        """Return the sum of all fields that are integers."""
        total: int = await self._do(element_calls.number("map", self.name, "sum"))
        return total

    async def count(self) -> int:
        """Return the number of fields."""
        count: int = await self._do(element_calls.number("map", self.name, "count"))
        return count

    async def update(self, fields: Any = MISSING, /, **named: Any) -> None:
        """Store the fields of a mapping or of pairs, and the keyword arguments, up to 500 per request."""
        await run_async(self._do, procedures.update(self.name, await _read_pairs(fields, named)))

    async def replace(self, fields: "Mapping[str, Any] | AsyncMap | Operand") -> None:
        """Store these fields, then remove all others. Readers may briefly see both old and new fields."""
        await run_async(self._do, procedures.replace_fields(self.name, await _read_pairs(fields, {})))

    async def clear(self) -> None:
        """Remove all fields."""
        await self._do(element_calls.clear("map", self.name))

    async def touch(self, ttl: Duration | None) -> bool:
        """Set the TTL of the whole map, or clear it with None. Return False if the map is empty."""
        return bool(await self._do(element_calls.touch("map", self.name, ttl)))


async def _read(operand: Operand) -> Iterable[Any]:
    return [item async for item in operand] if isinstance(operand, AsyncIterable) else operand


async def _read_all(*operands: Operand) -> list[Iterable[Any]]:
    return [await _read(operand) for operand in operands]


async def _read_pairs(source: Any, named: dict[str, Any]) -> list[tuple[Any, Any]]:
    return procedures.pairs_of(await _read(source.items() if isinstance(source, AsyncMap) else source), named)


async def _all(do: Do, listing: listings.Listing) -> AsyncIterator[Any]:
    for page in listing:
        for item in await do(page):
            yield item
