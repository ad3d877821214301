"""Reads and writes of Redis hashes and sets.

A command first calls ``open_collection``, which checks the permission and the type, and passes the resulting
key to the other functions.
"""

from collections.abc import Iterator, Sequence
from math import inf
from random import choices, sample

from kvgossip.model.ids import (
    Key,
    Kind,
    element_bounds,
    element_name,
    is_element,
    kind_of,
    make_element_key,
)
from kvgossip.model.permissions import Action
from kvgossip.replica.reads.range_delete import CollectionDelete, PrefixDelete
from kvgossip.replica.reads.scan import STEP_BYTES, Scan
from kvgossip.replica.reads.view import read_collection_expiry, with_own_ttl
from kvgossip.replica.writes.operations import Write
from kvgossip.service import validation
from kvgossip.service.completeness import can_report_absence, check_complete, check_element_removal
from kvgossip.service.keyspace import staging
from kvgossip.service.keyspace.binary_names import escape_name, unescape_name
from kvgossip.service.keyspace.key_types import (
    WrongTypeError,
    collection_exists,
    has_live_element,
    possible_collections,
)
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import redis_name_of, stored_key, string_key, validated_key

WRITES_PER_STEP = 64
DRAWN_MAX = 1_024
"""The largest random sample that is drawn from an index, which must happen in a single step."""


def open_collection(keyspace: Keyspace, kind: Kind, name: bytes, action: Action = Action.READ) -> Steps[Key]:
    """Return the key of a hash or set, which may be empty. Raises ``WrongTypeError``."""
    if keyspace.read_string(string_key(keyspace, name, action)) is not None:
        raise WrongTypeError
    collection = validated_key(keyspace, kind, name)
    # If the name exists with the other type, only a hash that also exists may be opened.
    if (yield from collection_exists(keyspace, Kind.MAP if kind is Kind.SET else Kind.SET, name)):
        hides_set = kind is Kind.MAP and (yield from collection_exists(keyspace, kind, name))
        if not hides_set:
            raise WrongTypeError
    return collection


def element_key(collection: Key, element: bytes) -> Key:
    return make_element_key(collection, escape_name(element))


def name_of_element(key: Key) -> bytes:
    return unescape_name(element_name(key))


def get_many(keyspace: Keyspace, collection: Key, elements: Sequence[bytes]) -> Steps[list[bytes | None]]:
    bodies: list[bytes | None] = []
    for element in elements:
        value = keyspace.get(element_key(collection, element))
        keyspace.result.charge(0 if value is None else len(value.body))
        bodies.append(None if value is None else value.body)
        yield
    return bodies


def get_all(keyspace: Keyspace, collection: Key, *, has_values: bool = True) -> Steps[dict[bytes, bytes]]:
    """Return all elements with their values, which are empty without ``has_values``."""
    scan = Scan(element_bounds(collection)[0])
    elements = dict[bytes, bytes]()
    while not scan.is_done:
        for view in keyspace.step(scan):
            body = view.value.body if has_values and view.value is not None else b""
            keyspace.result.charge(len(view.key) - len(collection) + len(body))
            elements[name_of_element(view.key)] = body
        yield
    return elements


def plan_copy(keyspace: Keyspace, source: Key, target: Key) -> Steps[list[Write]]:
    """Return the writes that copy all elements, each with its content type and its own TTL.

    A read reports the earlier of the element's and the collection's expiry time. ``with_own_ttl`` leaves out
    the latter, so that it does not become a TTL of each copied element.
    """
    scan = Scan(element_bounds(source)[0])
    writes = []
    while not scan.is_done:
        for view in keyspace.step(scan):
            value = with_own_ttl(view, keyspace.wall_ms)
            keyspace.result.charge(len(view.key) - len(source) + len(value.body))
            writes.append(Write(make_element_key(target, element_name(view.key)), value))
        yield
    return writes


def count(keyspace: Keyspace, collection: Key, stop_at: float = inf) -> Steps[int]:
    """Count the live elements, stopping after the scan step that reaches ``stop_at``."""
    scan = Scan(element_bounds(collection)[0])
    total = 0
    while total < stop_at and not scan.is_done:
        total += keyspace.count_step(scan)
        yield
    return total


def draw_from_index(keyspace: Keyspace, collection: Key, size: int) -> Steps[list[Key] | None]:
    """Return the keys of up to ``size`` random elements. A negative size samples with replacement.

    Return None if the caller must read all elements: there is no index, or the sample is too large.
    """
    if abs(size) > DRAWN_MAX:
        return None
    yield from count(keyspace, collection)  # this indexes a large collection
    index = keyspace.rows.element_index(element_bounds(collection)[0], keyspace.wall_ms, create=False)
    if index is None or not index.is_complete:
        return None
    if not index.keys:
        return []
    keyspace.cost += index.rows_read + abs(size) // 4
    return choices(index.keys, k=-size) if size < 0 else sample(index.keys, min(size, len(index.keys)))


def put(keyspace: Keyspace, collection: Key, items: dict[bytes, bytes]) -> Steps[int]:
    """Write elements, overwriting existing ones, and return how many are new."""
    writes = []
    for element, body in items.items():
        writes.append(validation.put(element_key(collection, element), body))
        if len(writes) % WRITES_PER_STEP == 0:
            yield
    return (yield from write_all(keyspace, writes))


def write_all(keyspace: Keyspace, writes: Sequence[Write]) -> Steps[int]:
    """Stage writes to elements a few at a time, and return how many elements are new."""
    created = 0
    for step_writes in _split_into_steps(writes):
        for written in staging.write(keyspace, step_writes):
            if written is not None and written.created:
                created += 1
        yield
    return created


def _split_into_steps(writes: Sequence[Write]) -> Iterator[list[Write]]:
    step_writes: list[Write] = []
    step_bytes = 0
    for write in writes:
        step_writes.append(write)
        step_bytes += 0 if write.value is None else len(write.value.body)
        if len(step_writes) == WRITES_PER_STEP or step_bytes >= STEP_BYTES:
            yield step_writes
            step_writes, step_bytes = [], 0
    if step_writes:
        yield step_writes


def replace(keyspace: Keyspace, key: Key, body: bytes) -> None:
    """Write a field, and keep its own TTL if it has one."""
    view = keyspace.read(key)
    expires_ms = 0 if view.value is None else with_own_ttl(view, keyspace.wall_ms).expires_ms
    staging.write(keyspace, [validation.put(key, body, expires_ms=expires_ms)])


def create(keyspace: Keyspace, key: Key, body: bytes) -> bool:
    """Write a field only if it does not exist on this node. Return True if it was written."""
    if keyspace.get(key) is not None:
        return False
    (written,) = staging.write(keyspace, [validation.put(key, body)])
    assert written is not None
    # Another node may accept the same set-if-absent (NX) write. Track it, so that the conflict is detected.
    keyspace.uncommitted.nx_writes.append((key, written.dot, 0))
    return True


def remove(keyspace: Keyspace, collection: Key, elements: Sequence[bytes]) -> Steps[int]:
    """Remove elements, and return how many existed. A hash that becomes empty takes a hidden set with it.

    Otherwise a set of the same name would appear in place of the deleted hash.
    """
    removed = 0
    keys = []
    for element in elements:
        keys.append(element_key(collection, element))
        yield
    # An incomplete node must fail before the first removal if it lacks one of the elements.
    yield from keyspace.require_known(keys)
    name = redis_name_of(keyspace, collection)
    hides_set = kind_of(collection) is Kind.MAP and (yield from collection_exists(keyspace, Kind.SET, name))
    if hides_set:
        check_complete(keyspace.caller)
    for key in keys:
        check_element_removal(keyspace.caller, keyspace.rows, key, keyspace.wall_ms)
        removed += staging.write(keyspace, [Write(key, None)])[0] is not None
        yield
    if hides_set and not (yield from collection_exists(keyspace, Kind.MAP, name)):
        yield from delete_collection(keyspace, stored_key(keyspace, Kind.SET, name))
    return removed


def delete_collections(keyspace: Keyspace, name: bytes) -> Steps[bool]:
    """Delete the hash and the set with this name. False if there is neither."""
    has_deleted = False
    for kind in reversed(possible_collections(keyspace, name)):  # the set first, while the hash hides it
        has_deleted |= yield from delete_collection(keyspace, stored_key(keyspace, kind, name))
    return has_deleted


def delete_collection(keyspace: Keyspace, collection: Key) -> Steps[bool]:
    """Delete a hash or set, and return whether it was live.

    One that has expired here is deleted too, because another node may have renewed it.
    """
    is_live = yield from has_live_element(keyspace, collection)
    has_had_ttl = read_collection_expiry(keyspace.rows, collection) is not None
    # Skip an expired collection if this node is incomplete, because ``delete_range`` would raise an error.
    if is_live or (has_had_ttl and can_report_absence(keyspace.caller)):
        yield from delete_range(keyspace, Scan(element_bounds(collection)[0]))
    return is_live


def delete_range(keyspace: Keyspace, scan: Scan) -> Steps[int]:
    """Delete the rows in ``scan`` that this node currently has, and return their number.

    Writes that arrive between the steps survive, because ``keyspace.clock`` is taken at the start, and a row
    that has changed since its delete was planned is skipped.
    """
    deletion_type = CollectionDelete if is_element(scan.prefix) else PrefixDelete
    deletion = deletion_type(scan, keyspace.clock)
    while not deletion.is_done:
        check_complete(keyspace.caller)
        planned = deletion.plan(keyspace.rows, keyspace.wall_ms)
        keyspace.cost += 2 + len(deletion.seen_dots)
        if planned:
            are_written = [
                written is not None for written in staging.write(keyspace, planned, skips_changed=True)
            ]
            deletion.record(planned, are_written, keyspace.rows, keyspace.wall_ms)
        yield
    return deletion.deleted
