"""The client commands of each data type, and the events that record their requests.

Commands are named after their Redis equivalents. A write and the ``EXPIRE`` that follows it, such as
``SADD y + EXPIRE long``, count as one command, so that short histories cover this common pattern.
"""

from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple

from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.ids import (
    Key,
    Kind,
    is_collection_key,
    is_element,
    make_collection_key,
    make_element_key,
    make_key,
)

SHORT_MS = 1_000
"""A TTL that runs out during one ``wait`` step."""
LONG_MS = 100_000
"""A TTL that outlasts every history."""


class Action(Enum):
    PUT = auto()
    INCREMENT = auto()
    DELETE = auto()
    TOUCH = auto()


class Request(NamedTuple):
    action: Action
    key: Key
    ttl_ms: int = NO_TTL


class DataType(NamedTuple):
    key: Key
    """The key that has the TTL: a counter, a set or a map."""
    commands: dict[str, tuple[Request, ...]]
    starts: tuple[str | None, ...]
    """The initial states to try, each named by the command that creates it for all nodes. None is no key."""


def _ttl_commands(key: Key) -> dict[str, tuple[Request, ...]]:
    return {
        "EXPIRE short": (Request(Action.TOUCH, key, SHORT_MS),),
        "EXPIRE long": (Request(Action.TOUCH, key, LONG_MS),),
        "PERSIST": (Request(Action.TOUCH, key),),
        "DEL": (Request(Action.DELETE, key),),
    }


def _counter() -> DataType:
    key = make_key(Kind.KV, b"n")
    increment = Request(Action.INCREMENT, key)
    commands = {
        "SET": (Request(Action.PUT, key),),
        "SET EX short": (Request(Action.PUT, key, SHORT_MS),),
        "INCR": (increment,),
        "INCR EX short": (Request(Action.INCREMENT, key, SHORT_MS),),  # only a new counter gets the TTL
        "INCR + EXPIRE long": (increment, Request(Action.TOUCH, key, LONG_MS)),
    }
    return DataType(key, commands | _ttl_commands(key), (None, "SET", "SET EX short", "INCR EX short"))


def _set() -> DataType:
    key = make_collection_key(Kind.SET, b"s")
    x, y, z = (make_element_key(key, name) for name in (b"x", b"y", b"z"))
    commands = {
        "SADD x + EXPIRE short": (Request(Action.PUT, x), Request(Action.TOUCH, key, SHORT_MS)),
        "SADD y + EXPIRE long": (Request(Action.PUT, y), Request(Action.TOUCH, key, LONG_MS)),
        "SADD z": (Request(Action.PUT, z),),
        "SREM x": (Request(Action.DELETE, x),),
    }
    return DataType(key, commands | _ttl_commands(key), (None, "SADD z", "SADD x + EXPIRE short"))


def _map() -> DataType:
    key = make_collection_key(Kind.MAP, b"m")
    x, y = (make_element_key(key, name) for name in (b"x", b"y"))
    commands = {
        "HSET x": (Request(Action.PUT, x),),
        "HINCRBY x": (Request(Action.INCREMENT, x),),
        "HINCRBY x + EXPIRE short": (Request(Action.INCREMENT, x), Request(Action.TOUCH, key, SHORT_MS)),
        "HINCRBY y + EXPIRE long": (Request(Action.INCREMENT, y), Request(Action.TOUCH, key, LONG_MS)),
        "HDEL x": (Request(Action.DELETE, x),),
    }
    return DataType(key, commands | _ttl_commands(key), (None, "HINCRBY x", "HINCRBY x + EXPIRE short"))


DATA_TYPES = {"counter": _counter(), "set": _set(), "map": _map()}


class Event(NamedTuple):
    """One client request.

    It has three times because clocks are skewed. Suppose that a node's clock shows 100, and it has received
    an event from time 103 and an unrelated write from time 105. Then ``wall_ms`` is 100, ``causal_ms`` is
    103, and ``hlc_ms``, which decides last-write-wins order, is 105.
    """

    id: int
    action: Action
    key: Key
    node: int
    observed: int
    wall_ms: int
    causal_ms: int
    """The greatest ``wall_ms`` of this event and those that it has observed."""
    hlc_ms: int
    """The latest time that the node had heard of, also through other keys. At most the clock skew ahead."""
    expires_ms: int | None
    """The expiry time that the request set, ``NO_TTL`` if it cleared the TTL, or None if it did neither."""
    found_key: bool
    """True if a read on the node just before the request would have returned data."""

    @property
    def is_kv_put(self) -> bool:
        return self.action is Action.PUT and not is_element(self.key)

    @property
    def changes_ttl(self) -> bool:
        return self.expires_ms is not None

    @property
    def requested_expiry_ms(self) -> int | None:
        """The expiry time that the request set, or None if it set none."""
        return None if self.expires_ms == NO_TTL else self.expires_ms

    def has_observed(self, other: Event) -> bool:
        return bool(self.observed & other.id)

    def is_after(self, other: Event) -> bool:
        """Return True if this event is later. Concurrent events in the same millisecond have no order."""
        return self.hlc_ms > other.hlc_ms or self.has_observed(other)

    def is_kv_put_unseen_by(self, change: Event) -> bool:
        """Return True for a ``kv`` PUT that had not reached the node of ``change``."""
        return self.is_kv_put and change is not self and not change.has_observed(self)

    def deletes(self, write: Event) -> bool:
        """Return True if this PUT or DELETE has observed ``write`` and applies to its key.

        A run has at most one set or map, so a delete of a whole collection applies to every write.
        """
        return self.has_observed(write) and (self.key == write.key or is_collection_key(self.key))


def undeleted_writes(events: Iterable[Event]) -> list[Event]:
    """Return the PUTs and increments that no PUT or DELETE has observed."""
    writes: list[Event] = []
    for event in events:
        if event.action in (Action.PUT, Action.DELETE):
            writes = [write for write in writes if not event.deletes(write)]
        if event.action in (Action.PUT, Action.INCREMENT):
            writes.append(event)
    return writes
