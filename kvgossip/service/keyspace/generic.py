"""Redis operations on keys of any type: deletion, expiry and copying.

DEL and EXPIRE also apply to the hidden types, which would otherwise appear in place of the key.
"""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.model.ids import Key, Kind, element_bounds, kind_of
from kvgossip.model.permissions import Action
from kvgossip.replica.reads.scan import STEP_BYTES
from kvgossip.replica.reads.view import expiry_ms, read_collection_expiry
from kvgossip.replica.writes.operations import Touch, Write
from kvgossip.runtime.telemetry.nx_conflicts import NX_CONTENT_TYPE
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace import collections, staging, strings
from kvgossip.service.keyspace.key_types import (
    COLLECTION_TYPES,
    collection_exists,
    has_collection_rows,
    hidden_types,
    look_up,
    possible_collections,
    require_no_collection,
)
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import (
    redis_name_of,
    require_writable,
    stored_key,
    string_key,
    validated_key,
)

COPY_ELEMENTS_MAX = 10_000
"""Collections are copied element by element. This limits how long readers can see a partial copy."""
_NAMES_PER_STEP = 128


class ResolvedKey(NamedTuple):
    key: Key
    """The storage key of the string, or the collection key of the hash or set."""
    expires_ms: int


def find(keyspace: Keyspace, name: bytes, *, needs_ttl: bool = True) -> Steps[ResolvedKey | None]:
    """Resolve a name of any type to its storage key and expiry time, or None if it does not exist.

    The TTL of a hash or set is a separate row. With ``needs_ttl``, an incomplete node must have that row.
    """
    kind, value = yield from look_up(keyspace, name)
    if value is not None:
        return ResolvedKey(string_key(keyspace, name), value.expires_ms)
    if kind is None:
        return None
    collection = stored_key(keyspace, kind, name)
    expiry = read_collection_expiry(keyspace.rows, collection)
    if expiry is None and needs_ttl:
        check_complete(keyspace.caller)
    return ResolvedKey(collection, expiry_ms(expiry, keyspace.wall_ms))


def delete(keyspace: Keyspace, name: bytes) -> Steps[bool]:
    """Delete the name in every type, and return whether it existed on this node.

    The string's tombstone is always written, so that it wins over an earlier write that has not arrived yet.
    It comes last, so that other clients never see a hash or set that the string was hiding.
    """
    key = string_key(keyspace, name, Action.WRITE)
    if keyspace.is_incomplete:  # it could delete only the elements that it has copied, so it must refuse
        yield from require_no_collection(keyspace, name)
    had_string = keyspace.get(key) is not None
    had_collection = yield from collections.delete_collections(keyspace, name)
    staging.write(keyspace, [Write(key, None)])
    return had_string or had_collection


def check_deletable(keyspace: Keyspace, names: Sequence[bytes]) -> Steps[None]:
    """Raise an error unless this client may delete all of the names, and this node has the data to do so."""
    for start in range(0, len(names), _NAMES_PER_STEP):
        require_writable(keyspace, names[start : start + _NAMES_PER_STEP])
        if start:
            yield
    yield from keyspace.require_known(string_key(keyspace, name) for name in names)
    if keyspace.is_incomplete:
        for name in names:
            yield from require_no_collection(keyspace, name)
            yield


def delete_many(keyspace: Keyspace, names: Sequence[bytes]) -> Steps[int]:
    """Like ``delete`` for each name in turn, but stage strings in batches. Return how many names existed."""
    yield from check_deletable(keyspace, names)
    distinct = list(dict.fromkeys(names))
    deleted = 0
    for start in range(0, len(distinct), _NAMES_PER_STEP):
        page = distinct[start : start + _NAMES_PER_STEP]
        is_batched = len(page) > 1 and not keyspace.is_incomplete
        singles = {name for name in page if not is_batched or has_collection_rows(keyspace, name)}
        writes: list[Write] = []
        batch_bytes = 0
        for name in page:
            if writes and (name in singles or batch_bytes >= STEP_BYTES):
                staging.write(keyspace, writes)
                writes, batch_bytes = [], 0
                yield
            if name in singles:
                deleted += yield from delete(keyspace, name)
                yield
            else:
                key = string_key(keyspace, name, Action.WRITE)
                if (value := keyspace.read_string(key)) is not None:
                    deleted += 1
                    batch_bytes += len(value.body)
                writes.append(Write(key, None))
        if writes:
            staging.write(keyspace, writes)
            yield
    return deleted


def expire(keyspace: Keyspace, key: Key, at_ms: int) -> Steps[None]:
    """Set the expiry of a key that ``find`` returned. A time in the past deletes the key."""
    if at_ms <= keyspace.wall_ms:
        yield from delete(keyspace, redis_name_of(keyspace, key))
    else:
        _set_expiry(keyspace, key, min(at_ms, TIMESTAMP_MS_MAX))


def persist(keyspace: Keyspace, key: Key) -> None:
    _set_expiry(keyspace, key, 0)


def _set_expiry(keyspace: Keyspace, key: Key, expires_ms: int) -> None:
    """Change the TTL of a key and of the types that it hides. One with only tombstones is not written."""
    name = redis_name_of(keyspace, key)
    staging.write(keyspace, [Touch(key, expires_ms)])
    for kind in possible_collections(keyspace, name):
        if kind in hidden_types(kind_of(key)):
            hidden = stored_key(keyspace, kind, name)
            if keyspace.rows.scan_bytes(*element_bounds(hidden), rows_max=1, bytes_max=STEP_BYTES):
                staging.write(keyspace, [Touch(hidden, expires_ms)])


def copy(keyspace: Keyspace, source: ResolvedKey, name: bytes) -> Steps[None]:
    """Replace ``name`` by a copy of ``source`` with the same TTLs. A counter is copied as its value."""
    staging.check_accepts_values(keyspace)
    if kind_of(source.key) is not Kind.KV:
        yield from _copy_collection(keyspace, source, name)
    elif (value := keyspace.read(source.key).value) is not None:
        # That content type marks a set-if-absent write for conflict detection, and a copy is not one.
        content_type = "" if value.content_type == NX_CONTENT_TYPE else value.content_type
        write = strings.prepare(keyspace, name, value.body, value.expires_ms, content_type)
        yield from strings.put(keyspace, [write])


def _copy_collection(keyspace: Keyspace, source: ResolvedKey, name: bytes) -> Steps[None]:
    if (yield from collections.count(keyspace, source.key, COPY_ELEMENTS_MAX + 1)) > COPY_ELEMENTS_MAX:
        detail = (
            f"at most {COPY_ELEMENTS_MAX} elements can be copied or renamed; copy them with HSCAN or SSCAN"
        )
        raise OperationError(Reason.TOO_MANY_CHANGES, detail)
    collection = validated_key(keyspace, kind_of(source.key), name)
    writes = yield from collections.plan_copy(keyspace, source.key, collection)
    yield from replace_with_elements(keyspace, name, writes)
    if source.expires_ms:
        yield from expire(keyspace, collection, source.expires_ms)


def replace_with_elements(keyspace: Keyspace, name: bytes, writes: list[Write]) -> Steps[None]:
    """Delete ``name`` in every type, and write the elements of its new hash or set."""
    yield from delete(keyspace, name)
    # Older elements of the target may still arrive from peers. Log the time of the delete, which is that of
    # the string's tombstone, so that the node then removes them too.
    tombstone = keyspace.read(string_key(keyspace, name, Action.WRITE))
    staging.record_replacement(keyspace, tombstone.key, tombstone.timestamp)
    yield from collections.write_all(keyspace, writes)


def count_elements(keyspace: Keyspace, name: bytes, count_max: int) -> Steps[int]:
    """Count the elements of the hash and the set with this name, but stop soon after ``count_max``."""
    total = 0
    for kind in COLLECTION_TYPES:
        if total < count_max and (yield from collection_exists(keyspace, kind, name)):
            total += yield from collections.count(keyspace, stored_key(keyspace, kind, name), count_max)
    return total
