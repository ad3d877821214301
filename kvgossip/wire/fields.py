"""Field types from which ``wire/schema.py`` builds the layout of each message.

A ``Field`` reads one value from a msgpack stream, and raises ``EncodingError`` unless the value has the exact
type and is within bounds. Fields compose: ``list_of(uint(255), items_max=4)`` accepts an array of up to four
integers from 0 to 255, and checks the declared length before it reads any item.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import IntEnum
from math import inf
from typing import Any

import msgpack

from kvgossip.errors import EncodingError

_ITEMS_MAX = 16_384
REQUIRED = object()
"""The ``default`` of a field that must be present."""


@dataclass(frozen=True, slots=True)
class Field:
    """The reader and writer of one field. As a decorator, it turns a read function into a field."""

    read: Callable[[msgpack.Unpacker], Any]
    write: Callable[[Any], Any] | None = None
    """Converts the value for msgpack. None if no conversion is needed."""
    default: Any = REQUIRED


Fields = tuple[Field, ...]


def trim_empty_fields(fields: tuple[Any, ...], required_count: int) -> tuple[Any, ...]:
    """Drop empty trailing fields, which a reader replaces with their defaults."""
    while len(fields) > required_count and not fields[-1]:
        fields = fields[:-1]
    return fields


def read_fields(unpacker: msgpack.Unpacker, count: int, fields: Fields) -> list[Any]:
    """Read an array of ``count`` fields, skipping any that a later release has added."""
    if count < len(fields):
        return _read_with_defaults(unpacker, count, fields)
    values = [field.read(unpacker) for field in fields]
    for _ in range(count - len(fields)):
        unpacker.skip()
    return values


def _read_with_defaults(unpacker: msgpack.Unpacker, count: int, fields: Fields) -> list[Any]:
    """Read an array whose trailing fields were omitted, because they are empty or unknown to the sender."""
    defaults = [field.default for field in fields[count:] if field.default is not REQUIRED]
    if count + len(defaults) < len(fields):
        raise EncodingError(f"{count} fields instead of {len(fields)}")
    return [field.read(unpacker) for field in fields[:count]] + defaults


def attribute_writer(names: tuple[str, ...], fields: Fields) -> Callable[[Any], list[Any]]:
    """Return a function that lists the attributes ``names`` of an object, converted for msgpack."""
    writes = [(name, field.write) for name, field in zip(names, fields, strict=True)]
    return lambda value: [
        getattr(value, name) if write is None else write(getattr(value, name)) for name, write in writes
    ]


def appended(field: Field, default: Any) -> Field:
    """Mark a field as a later addition to its message or record. If absent, it decodes as ``default``.

    ``default`` must be the empty value of its type. Empty trailing fields are not sent, so such a message has
    the same bytes as in a release without them.
    """
    assert not default
    return replace(field, default=default)


def uint(maximum: int) -> Field:
    def read(unpacker: msgpack.Unpacker) -> int:
        raw = unpacker.unpack()
        if type(raw) is not int or not 0 <= raw <= maximum:
            raise EncodingError(f"not an integer from 0 to {maximum}")
        return raw

    return Field(read)


def blob(maximum: int, *, multiple: int = 1) -> Field:
    def read(unpacker: msgpack.Unpacker) -> bytes:
        raw = unpacker.unpack()
        if type(raw) is not bytes or len(raw) > maximum or len(raw) % multiple:
            raise EncodingError(f"not bytes of length at most {maximum}, a multiple of {multiple}")
        return raw

    return Field(read)


def text(chars_max: int) -> Field:
    def read(unpacker: msgpack.Unpacker) -> str:
        raw = unpacker.unpack()
        if type(raw) is not str or len(raw) > chars_max:
            raise EncodingError(f"not a string of at most {chars_max} characters")
        return raw

    return Field(read)


@Field
def flag(unpacker: msgpack.Unpacker) -> bool:
    raw = unpacker.unpack()
    if type(raw) is not bool:
        raise EncodingError("not a bool")
    return raw


@Field
def nonnegative_float(unpacker: msgpack.Unpacker) -> float:
    """Read a finite, non-negative float. The enclosing value checks any further constraints."""
    raw = unpacker.unpack()
    if type(raw) is not float or not 0 <= raw < inf:
        raise EncodingError("not a finite, non-negative float")
    return raw


def enum_of(cls: type[IntEnum], description: str) -> Field:
    """A member of ``cls``, whose values must count up from 0 without gaps."""
    last = max(cls)

    def read(unpacker: msgpack.Unpacker) -> IntEnum:
        raw = unpacker.unpack()
        if type(raw) is not int or not 0 <= raw <= last:
            raise EncodingError(f"not {description}")
        return cls(raw)

    return Field(read)


def read_u128(unpacker: msgpack.Unpacker) -> int:
    raw = unpacker.unpack()
    if type(raw) is not bytes or len(raw) != 16:
        raise EncodingError("not 16 bytes")
    return int.from_bytes(raw, "big")


def list_of(item: Field, *, items_min: int = 0, items_max: int = _ITEMS_MAX) -> Field:
    read, write = item.read, item.write

    def read_all(unpacker: msgpack.Unpacker) -> tuple[Any, ...]:
        count = unpacker.read_array_header()
        if not items_min <= count <= items_max:
            raise EncodingError(f"{count} items: at least {items_min} and at most {items_max} are allowed")
        return tuple([read(unpacker) for _ in range(count)])

    return Field(read_all, None if write is None else lambda items: [write(value) for value in items])


def array_of(make: Callable[..., Any], fields: Fields, write: Callable[[Any], Any] | None = None) -> Field:
    """An array of ``fields``, which become the arguments of ``make``."""
    return Field(lambda unpacker: make(*read_fields(unpacker, unpacker.read_array_header(), fields)), write)


def struct_of(cls: Any, fields: Fields) -> Field:
    """A dataclass or named tuple, with one of ``fields`` for each attribute.

    ``__match_args__`` provides the attribute names of either kind of class, in declaration order.
    """
    return array_of(cls, fields, attribute_writer(cls.__match_args__, fields))


def optional_struct_of(cls: Any, fields: Fields) -> Field:
    """Like ``struct_of``, but an array without fields stands for None."""
    write = attribute_writer(cls.__match_args__, fields)

    def read(unpacker: msgpack.Unpacker) -> Any:
        count = unpacker.read_array_header()
        return cls(*read_fields(unpacker, count, fields)) if count else None

    return Field(read, lambda value: () if value is None else write(value))
