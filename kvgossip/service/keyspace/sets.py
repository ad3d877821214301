"""Set algebra, and the set writes that depend on reads: popping random members, and storing a computed set.

The sets are given by their keys from ``open_collection``. Where possible, only the smaller set is read, and
its members are looked up in the larger one. Intersecting a set of three members with one of a million thus
takes three lookups.

Callers run the writes atomically, or two clients could pop the same member. Other writes wait meanwhile, so
the number of changed members is limited, and a ``yield`` lets only reads run.
"""

from collections.abc import Collection, Sequence
from heapq import heappush, heapreplace
from random import randint

from kvgossip.model.ids import Key, Kind, element_bounds
from kvgossip.replica.reads.scan import COUNTED_ROWS, Scan
from kvgossip.replica.reads.view import peek_element, read_collection_expiry
from kvgossip.service import validation
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace import collections, generic, staging
from kvgossip.service.keyspace.binary_names import escape_name
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import validated_key


def intersection(keyspace: Keyspace, sets: Sequence[Key], limit: int = 0) -> Steps[list[bytes]]:
    """Return the common members: at most ``limit``, unless that is 0."""
    smallest = yield from _find_smallest(keyspace, sets)
    others = [collection for collection in dict.fromkeys(sets) if collection != smallest]
    scan = Scan(element_bounds(smallest)[0])
    members = []
    while not scan.is_done:
        for view in keyspace.step(scan):
            member = collections.name_of_element(view.key)
            if (yield from _is_in_all(keyspace, others, member)):
                keyspace.result.charge(len(member))
                members.append(member)
                if len(members) == limit:
                    return members
        yield
    return members


def union(keyspace: Keyspace, sets: Sequence[Key]) -> Steps[list[bytes]]:
    members = yield from collections.get_all(keyspace, sets[0])
    for other in sets[1:]:
        for member in (yield from collections.get_all(keyspace, other)):
            members[member] = b""
            yield
    return list(members)


def difference(keyspace: Keyspace, sets: Sequence[Key]) -> Steps[list[bytes]]:
    members = yield from collections.get_all(keyspace, sets[0])
    for other in sets[1:]:
        other_count = yield from collections.count(keyspace, other, stop_at=len(members))
        if other_count < len(members):
            for member in (yield from collections.get_all(keyspace, other)):
                members.pop(member, None)
                yield
        else:
            for member in list(members):
                if _contains(keyspace, other, member):
                    del members[member]
                yield
    return list(members)


def _find_smallest(keyspace: Keyspace, sets: Sequence[Key]) -> Steps[Key]:
    """Keep counting whichever set has the lowest count so far, until that one has been counted in full."""
    counts: list[tuple[int, Key]] = []
    for collection in dict.fromkeys(sets):
        heappush(counts, (0, collection))
        yield
    scans: dict[Key, Scan] = {}
    while True:
        count, collection = counts[0]
        if collection not in scans:
            scans[collection] = Scan(element_bounds(collection)[0])
        if len(counts) == 1 or scans[collection].is_done:
            return collection
        heapreplace(counts, (count + keyspace.count_step(scans[collection]), collection))
        yield


def _is_in_all(keyspace: Keyspace, sets: Sequence[Key], member: bytes) -> Steps[bool]:
    for collection in sets:
        yield
        if not _contains(keyspace, collection, member):
            return False
    return True


def _contains(keyspace: Keyspace, collection: Key, member: bytes) -> bool:
    """Unlike ``collections.element_key``, this accepts a member that is too long for a set with this name."""
    elements_start, _ = element_bounds(collection)
    return keyspace.get(Key(elements_start + escape_name(member))) is not None


# -- writes that depend on reads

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
