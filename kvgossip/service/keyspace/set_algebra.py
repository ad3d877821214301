"""The intersection, union and difference of sets, given their keys from ``open_collection``.

Where possible, only the smaller set is read, and its members are looked up in the larger one. Intersecting a
set of three members with one of a million thus takes three lookups. Each bare ``yield`` lets other clients
run (``service/keyspace/keyspace.py``).
"""

from collections.abc import Sequence
from heapq import heappush, heapreplace

from kvgossip.model.ids import Key, element_bounds
from kvgossip.node.read_path.scan import Scan
from kvgossip.service.keyspace import collections
from kvgossip.service.keyspace.binary_names import escape_name
from kvgossip.service.keyspace.keyspace import Keyspace, Steps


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
    """Return the members of the first set that are in none of the others."""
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
    """Unlike ``collections.get``, this accepts a member that is too long for a set with this name."""
    elements_start, _ = element_bounds(collection)
    return keyspace.get(Key(elements_start + escape_name(member))) is not None
