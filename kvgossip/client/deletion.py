"""Deletes that cover several data types, for both clients and the command line.

Each type has its own namespace, so a prefix may match keys, ``mv`` keys, sets and maps. A delete that names
no types must not report success and leave some of them, so it first looks for the other types. That is a
check against slips, and no guarantee: another client may create a set just afterwards.

The claims of a keep-alive (``keep_alive/claims.py``) are not the user's data, and expire by themselves. Their
maps are neither reported nor deleted.
"""

from collections.abc import Iterable
from math import inf

from kvgossip.client import calls, element_calls, listings
from kvgossip.client.errors import Conflict
from kvgossip.client.http.request import Call
from kvgossip.client.keep_alive.claims import MAP_SUFFIX, is_claim_field
from kvgossip.client.procedures import Procedure

TYPES = {"kv": "key", "mv": "multi-value key", "set": "set", "map": "map"}
"""What messages call each type."""
COLLECTIONS = ("set", "map")


def parse_types(types: str | Iterable[str]) -> tuple[str, ...]:
    """Parse ``all``, or types in an iterable or separated by commas. Raises ``ValueError``."""
    names = {name.strip() for name in types.split(",")} if isinstance(types, str) else set(types)
    if not names or not (names == {"all"} or names <= TYPES.keys()):
        raise ValueError(f"the types must be all, or some of kv, mv, set and map, not {types!r}")
    return tuple(kind for kind in TYPES if kind in names or "all" in names)


def plan_prefix_delete(prefix: str, types: str | Iterable[str] | None) -> Procedure[list[Call[int]]]:
    """Return the calls that delete what starts with ``prefix``. Each counts its keys, sets or maps.

    This only reads. Without ``types``, it raises ``Conflict`` if anything but ``kv`` keys matches.
    """
    if not prefix:
        raise ValueError("an empty prefix would delete every key; pass a non-empty prefix")
    if types is None and (other := (yield from find_other_type("kv", prefix))):
        raise Conflict(
            f"nothing was deleted, because the prefix {prefix} matches the {TYPES[other[0]]} {other[1]!r};"
            ' pass types="all" to delete every type, or types="kv" to delete only plain keys'
        )
    kinds = parse_types("kv" if types is None else types)
    deletes = [calls.delete_prefix(kind, prefix) for kind in kinds if kind not in COLLECTIONS]
    for kind in kinds:
        if kind in COLLECTIONS:
            deletes += [_delete_collection(kind, name) for name in (yield from list_names(kind, prefix))]
    return deletes


def find_other_type(kind: str, prefix: str) -> Procedure[tuple[str, str] | None]:
    """Return the type and the name of something under ``prefix`` whose type is not ``kind``."""
    for other in TYPES:
        if other != kind and (names := (yield from list_names(other, prefix, enough=1))):
            return other, names[0]
    return None


def list_names(kind: str, prefix: str, *, enough: float = inf) -> Procedure[list[str]]:
    """Return the names of one type under ``prefix``. It may stop once it has ``enough``."""
    names = []
    for page in listings.keys(kind, prefix):
        for name in (yield page):
            if (yield from is_user_data(kind, name)):
                names.append(name)
            if len(names) >= enough:
                return names
    return names


def is_user_data(kind: str, name: str) -> Procedure[bool]:
    """Return False for a map that holds nothing but the claims of a keep-alive."""
    if kind != "map" or not name.endswith(MAP_SUFFIX):
        return True
    for page in listings.elements(kind, name):
        if not all(is_claim_field(field) for field, _ in (yield page)):
            return True
    return False


def _delete_collection(kind: str, name: str) -> Call[int]:
    call = element_calls.clear(kind, name)
    return Call(call.request, lambda response: min(call.read(response), 1), lambda count: min(count, 1))
