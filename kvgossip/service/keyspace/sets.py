"""Set writes that depend on reads: popping random members, and storing a computed set.

Callers run them atomically, or two clients could pop the same member. Other writes wait meanwhile, so the
number of changed members is limited. Each bare ``yield`` lets reads run (``service/keyspace/keyspace.py``).
"""

from collections.abc import Collection
from random import randint

from kvgossip.model.ids import Key, Kind, element_bounds
from kvgossip.node.read_path.scan import COUNTED_ROWS, Scan
from kvgossip.node.read_path.view import peek_element, read_collection_expiry
from kvgossip.service import validation
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace import collections, generic, staging
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import validated_key

MEMBERS_MAX = 20_000
"""How many members one operation may add, and how many it may remove."""


def pop(keyspace: Keyspace, collection: Key, count: int) -> Steps[list[bytes]]:
    """Remove and return up to ``count`` members, chosen uniformly at random."""
    keys = yield from collections.draw_from_index(keyspace, collection, count)
    if keys is None:
        keys = yield from _sample(keyspace, collection, min(count, MEMBERS_MAX + 1))
    _check_size(len(keys), "popped", "pass a smaller count")
    members = []
    for key in keys:
        member = collections.name_of_element(key)
        keyspace.result.charge(len(member))
        members.append(member)
        yield
    yield from collections.remove(keyspace, collection, members)
    return members


def store(keyspace: Keyspace, name: bytes, members: Collection[bytes]) -> Steps[None]:
    """Replace a key of any type by a set without a TTL. Without members, this deletes the key."""
    _check_size(len(members), "stored", "add them with SADD")
    replaced_count = yield from generic.count_elements(keyspace, name, MEMBERS_MAX + 1)
    _check_size(replaced_count, "replaced", "delete the destination first")
    staging.check_accepts_values(keyspace)
    collection = validated_key(keyspace, Kind.SET, name)
    writes = []
    for member in members:
        writes.append(validation.put(collections.element_key(collection, member), b""))
        yield
    yield from generic.replace_with_elements(keyspace, name, writes)


def _sample(keyspace: Keyspace, collection: Key, count: int) -> Steps[list[Key]]:
    """Return the keys of random members in random order, by reservoir sampling. It decodes no values."""
    check_complete(keyspace.caller)
    scan = Scan(element_bounds(collection)[0])
    expiry = read_collection_expiry(keyspace.rows, collection)
    reservoir: list[Key] = []
    seen_count = 0
    while not scan.is_done:
        rows = scan.raw_step(keyspace.rows, COUNTED_ROWS)
        for key, data in rows:
            is_live, _ = peek_element(key, data, expiry, keyspace.wall_ms)
            if not is_live:
                continue
            position = randint(0, seen_count)
            seen_count += 1
            if seen_count <= count:
                reservoir.insert(position, key)
            elif position < count:
                reservoir[position] = key
        keyspace.cost += 2 + len(rows) // 2
        yield
    return reservoir


def _check_size(count: int, verb: str, remedy: str) -> None:
    if count > MEMBERS_MAX:
        detail = f"at most {MEMBERS_MAX} elements can be {verb} at once; {remedy}"
        raise OperationError(Reason.TOO_MANY_CHANGES, detail)
