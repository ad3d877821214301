"""Conversions for the field types that msgspec does not encode as the wire format requires.

A field names its ``Adapter`` in its annotation. For a struct with such a field, ``adapter_of`` derives a twin
with the wire types, which msgspec decodes and the adapters then convert. msgspec's own ``dec_hook`` is no
substitute: it gets its input decoded without a type, and therefore without a bound on memory.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from operator import attrgetter
from typing import Annotated, Any, dataclass_transform, get_args, get_origin

import msgspec
from msgspec import NODEFAULT, UNSET, structs

from kvgossip.errors import EncodingError


@dataclass_transform(frozen_default=True)
class Positional(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A message or a part of one, sent as the array of its fields. Unknown trailing fields are skipped."""


@dataclass(frozen=True, slots=True)
class Adapter:
    """How a value is sent. ``read`` and ``write`` are None if msgspec needs no help in that direction."""

    wire_type: Any
    read: Callable[[Any], Any] | None = None
    write: Callable[[Any], Any] | None = None


@cache
def adapter_of(annotation: Any) -> Adapter:
    if isinstance(annotation, type) and issubclass(annotation, Positional):
        return array_of(annotation)
    if get_origin(annotation) is Annotated:
        base, detail = get_args(annotation)
        if isinstance(detail, Adapter):
            return detail
        if get_origin(base) is tuple:
            return _sequence_of(adapter_of(get_args(base)[0]), detail)
    return Adapter(annotation)


def array_of(cls: Any, *annotations: Any, check: Callable[[Any], None] | None = None) -> Adapter:
    """Send ``cls`` as an array. Unless it is ``Positional``, ``annotations`` has the types of its fields."""
    is_struct = issubclass(cls, Positional)
    if is_struct:
        fields = [(field.name, adapter_of(field.type), field.default) for field in structs.fields(cls)]
    else:
        named = zip(cls.__match_args__, annotations, strict=True)
        fields = [(name, adapter_of(annotation), NODEFAULT) for name, annotation in named]
    reads = [(index, adapter.read) for index, (_, adapter, _) in enumerate(fields) if adapter.read]
    writes = [(index, adapter.write) for index, (_, adapter, _) in enumerate(fields) if adapter.write]
    values_of = structs.astuple if is_struct else attrgetter(*cls.__match_args__)

    def read(twin: Positional) -> Any:
        value = cls(*_converted(structs.astuple(twin), reads))
        if check is not None:
            check(value)
        return value

    def write(value: Any) -> Sequence[Any]:
        return _converted(values_of(value), writes)

    if is_struct and not reads and check is None:
        return Adapter(cls)
    wire_fields = [(name, adapter.wire_type, _to_wire(adapter, default)) for name, adapter, default in fields]
    twin = _twin(cls, wire_fields, tag=cls.__struct_config__.tag if is_struct else None)
    return Adapter(twin, read, write if writes or not issubclass(cls, Positional | tuple) else None)


def or_empty(array: Adapter) -> Adapter:
    """Extend the result of ``array_of``, so that an array without fields stands for None."""
    fields = [(field.name, field.type, UNSET) for field in structs.fields(array.wire_type)]

    def read(twin: Positional) -> Any:
        values = structs.astuple(twin)
        if values[0] is UNSET:
            return None
        if values[-1] is UNSET:
            raise EncodingError(f"{values.index(UNSET)} fields instead of {len(values)}")
        return array.read(twin) if array.read else array.wire_type(*values)

    def write(value: Any) -> Any:
        if value is None:
            return ()
        return array.write(value) if array.write else value

    return Adapter(_twin(array.wire_type, fields), read, write)


def sent_as(cls: type[Positional], read: Callable[[Any], Any], write: Callable[[Any], Any]) -> Adapter:
    """Send a value as a ``cls``, into which ``write`` converts it, and from which ``read`` restores it."""
    array = array_of(cls)
    read_array, write_array = array.read or (lambda value: value), array.write or structs.astuple
    return Adapter(
        array.wire_type,
        lambda twin: read(read_array(twin)),
        lambda value: without_empty_tail(write_array(write(value)), cls),
    )


def without_empty_tail(values: Sequence[Any], cls: type[Positional]) -> Sequence[Any]:
    """Drop the empty trailing values for which ``cls`` has defaults, since the reader restores them."""
    end, required_count = len(values), len(values) - len(cls.__struct_defaults__)
    while end > required_count and not values[end - 1]:
        end -= 1
    return values[:end]


def _sequence_of(item: Adapter, bounds: msgspec.Meta) -> Adapter:
    read_item, write_item, item_type = item.read, item.write, item.wire_type
    if read_item is None:
        return Adapter(Annotated[tuple[item_type, ...], bounds])  # type: ignore[valid-type]

    def read(items: list[Any]) -> tuple[Any, ...]:
        for index, value in enumerate(items):  # in place, so that each twin is freed at once
            items[index] = read_item(value)
        return tuple(items)

    write = None if write_item is None else lambda items: list(map(write_item, items))
    return Adapter(Annotated[list[item_type], bounds], read, write)  # type: ignore[valid-type]


def _converted(values: Sequence[Any], conversions: list[tuple[int, Any]]) -> list[Any]:
    converted = list(values)
    for index, convert in conversions:
        converted[index] = convert(converted[index])
    return converted


def _to_wire(adapter: Adapter, default: Any) -> Any:
    if default is NODEFAULT or adapter.read is None:
        return default
    return msgspec.convert(adapter.write(default) if adapter.write else default, adapter.wire_type)


def _twin(cls: type, fields: Sequence[tuple[str, Any, Any]], tag: int | None = None) -> Any:
    return msgspec.defstruct(cls.__name__, fields, bases=(Positional,), tag=tag)
