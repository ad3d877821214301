"""Reads and writes of Redis strings and counters.

In Redis, SET replaces a key of any type, whereas here a string merely hides the others. SET therefore writes
the string, and then deletes any collection of that name, which would otherwise reappear when the string
expires. An incomplete node must not delete a collection, because it may have only some of the elements.

``NX_CONTENT_TYPE`` marks the value of a set-if-absent write, so that two nodes that both accepted one can
detect the conflict.
"""

from collections.abc import Sequence

from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.model.permissions import Action
from kvgossip.replica.writes.operations import Increment, Write
from kvgossip.runtime.telemetry.nx_conflicts import NX_CONTENT_TYPE
from kvgossip.service import validation
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace import staging
from kvgossip.service.keyspace.collections import delete_collections
from kvgossip.service.keyspace.key_types import (
    WrongTypeError,
    has_collection_rows,
    look_up,
    require_no_collection,
)
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, Keyspace, Steps
from kvgossip.service.keyspace.naming import redis_name_of, string_key


def get(keyspace: Keyspace, name: bytes, *, is_type_check: bool = False) -> Steps[Value | None]:
    """Return a string, or None, like ``look_up``. Raises ``WrongTypeError`` for a hash or a set."""
    kind, value = yield from look_up(keyspace, name, is_type_check=is_type_check)
    if value is None and kind is not None:
        raise WrongTypeError
    return value


def prepare(
    keyspace: Keyspace, name: bytes, body: bytes, expires_ms: int = 0, content_type: str = ""
) -> Write:
    return validation.put(string_key(keyspace, name, Action.WRITE), body, content_type, expires_ms)


def put(keyspace: Keyspace, writes: Sequence[Write]) -> Steps[None]:
    """Store strings, replacing keys of any type."""
    if keyspace.is_incomplete:
        # Fail before the first write if a string would replace a visible collection.
        for write in writes:
            if keyspace.read(write.key).value is None:
                yield from require_no_collection(keyspace, redis_name_of(keyspace, write.key))
            yield
    for write in writes:
        remaining_steps = put_one(keyspace, write)
        if remaining_steps is not None:
            yield from remaining_steps
        yield


def put_one(keyspace: Keyspace, write: Write) -> Steps[object] | None:
    """Store a string, and return the steps that delete a collection of the same name, if there is one.

    A plain SET on a complete node calls this instead of ``put``, which saves it the cost of a generator.
    """
    (written,) = staging.write(keyspace, (write,))
    value = write.value
    assert written is not None
    assert value is not None
    keyspace.cost += len(value.body) // BYTES_PER_COST
    if value.content_type == NX_CONTENT_TYPE:
        keyspace.uncommitted.nx_writes.append((write.key, written.dot, value.expires_ms))
    else:
        staging.record_replacement(keyspace, write.key, written.timestamp)
    if keyspace.is_incomplete and not written.created:
        # The old string may have hidden a collection, which stays hidden. For a new string, ``put`` has
        # already rejected any collection that this node must not delete.
        return None
    name = redis_name_of(keyspace, write.key)
    return delete_collections(keyspace, name) if has_collection_rows(keyspace, name) else None


def replace(keyspace: Keyspace, name: bytes, old: Value | None, body: bytes) -> None:
    """Change the bytes of a string that ``get`` has just returned, and keep its TTL and content type."""
    content_type = "" if old is None or old.content_type == NX_CONTENT_TYPE else old.content_type
    keyspace.cost += len(body) // BYTES_PER_COST
    staging.write(
        keyspace, [prepare(keyspace, name, body, 0 if old is None else old.expires_ms, content_type)]
    )


def increment(keyspace: Keyspace, key: Key, amount: int) -> int:
    """Add to the counter in a string or a field, and return its value on this node."""
    if abs(amount) > COUNTER_VALUE_MAX:
        raise OperationError(Reason.OUT_OF_RANGE, f"the absolute value can be at most {COUNTER_VALUE_MAX}")
    (written,) = staging.write(keyspace, [Increment(key, amount)])
    assert written is not None
    assert written.counter_value is not None
    return written.counter_value
