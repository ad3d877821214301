"""Applies a client's write to a multi-value register, and computes the client's next causal context.

A write supersedes only the siblings that its client has read, which the client states in a *context* (a
version vector). The next context covers what the client had read and the new write, but never a concurrent
sibling that survives. No value can therefore vanish before some client has seen it, except by a delete
without a context.

For example, a key has the siblings x and y, with the dots (write IDs) B:1 and A:3. A client that has read
only x writes z, as A:9. The key now has y and z, and two version vectors *cover* different dots:

* The register's covers what it has seen, including the siblings that survive: B:1 and A:1-9.
* The client's next context covers what its next write may supersede: B:1 and A:4-9, which leaves out y.

Equal values are treated as one: writing the value of an existing sibling counts as having read that sibling.
A duplicated request therefore has the effect of a single write. A sibling whose value is None is a delete.
"""

from collections.abc import Iterable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value

EMPTY_CONTEXT = VersionVector()
_EMPTY_REGISTER = MvRegister(EMPTY_CONTEXT, ())
CONTEXT_CLOUD_MAX = 32
"""The maximum number of dot cloud intervals (24 bytes each) in the context of a response.

The dot cloud is the part of a version vector beyond its gap-free prefix. Excess intervals are omitted, which
is safe because this node has already superseded their writes. At worst, a lagging node returns a client's old
value alongside its new one until the two nodes synchronize.
"""


def write_mv(
    current: MvRegister | None, context: VersionVector | None, written: Sibling
) -> tuple[MvRegister, VersionVector]:
    """Apply a local write. Return the new register and the client's next causal context.

    ``context`` can be ahead of ``current``, because clients move between nodes. The writes that are missing
    here are then superseded when they arrive. Without a context, a put is concurrent with everything, and a
    delete removes the siblings stored on this node. The write also supersedes tombstones, which clients never
    see, and duplicates of the values that it writes or replaces.
    """
    old = current or _EMPTY_REGISTER
    if context is None:
        context = old.version_vector if written.value is None else EMPTY_CONTEXT
    read_values = [sibling.value for sibling in old.siblings if context.covers(sibling.dot)]
    # The client knows the values that it has read, and the one that it writes.
    known = [value for value in (*read_values, written.value) if value is not None]
    concurrent: list[Sibling] = []
    replaced: list[Sibling] = []
    for sibling in old.siblings:
        is_replaced = context.covers(sibling.dot) or _is_redundant(sibling.value, known)
        if is_replaced:
            replaced.append(sibling)
        else:
            concurrent.append(sibling)
    writer, counter = written.dot
    previous_counter = old.version_vector.max_counter(writer)
    assert previous_counter < counter, "a dot that its own writer has covered already"
    # Cover this writer's counters from 1. This node has applied all of its own earlier writes, even if GC has
    # since removed the key's row, and with it the version vector that listed them.
    version_vector = old.version_vector.join(context).with_interval(writer, 1, counter)
    entry = MvRegister(version_vector, tuple(sorted([*concurrent, written], key=lambda sibling: sibling.dot)))
    if not concurrent:
        return entry, version_vector
    return entry, _next_context(context, replaced, written.dot, previous_counter)


def _next_context(
    context: VersionVector, replaced: list[Sibling], written: Dot, previous_counter: int
) -> VersionVector:
    """Extend ``context`` by a write and the siblings that it replaced, but not by those that survive.

    A writer has one counter for all keys. If it wrote this key with 3 (``previous_counter``) and now with 9,
    then 4 to 8 belong to other keys. Covering 4 to 9 is thus harmless, and avoids a gap in the context.
    The register covers all of 1 to 9, but the context must not: 3 may be a sibling that the client never saw.

    If the context must be shortened, the interval 4 to 9 is always kept (``newest_of``).
    """
    context = context.with_dots(sibling.dot for sibling in replaced)
    context = context.with_interval(written.writer, previous_counter + 1, written.counter)
    return context.bounded(CONTEXT_CLOUD_MAX, newest_of=written.writer)


def find_duplicate_write(
    entry: MvRegister | None, context: VersionVector | None, value: Value | None
) -> tuple[Sibling, VersionVector] | None:
    """Detect a retried write that would change nothing. Proxies and clients retry on their own.

    Return the existing sibling and the client's next context, or None if the write must be applied. A value
    with a TTL is always written, because its TTL restarts. A write is also applied if it has something to
    supersede: its context covers a current sibling, or a write that has not arrived here yet.
    """
    if entry is None or (value is not None and value.expires_ms):
        return None
    # A delete without a context removes all siblings, so it is a duplicate if no value is left.
    if context is None and value is None:
        if entry.siblings and entry.is_tombstone:
            return entry.siblings[-1], entry.version_vector
        return None
    context = context or EMPTY_CONTEXT
    supersedes_sibling = any(context.covers(dot) for dot in entry.dots())
    if supersedes_sibling or not entry.version_vector.includes(context):
        return None
    for sibling in reversed(entry.siblings):
        if sibling.value == value:
            # The next context may cover the whole entry only if there is no other value, which the client
            # would then overwrite without having seen it.
            is_alone = all(other is sibling or other.value is None for other in entry.siblings)
            next_context = entry.version_vector if is_alone else context.with_dots((sibling.dot,))
            return sibling, next_context
    return None


def _is_redundant(value: Value | None, others: Iterable[Value]) -> bool:
    """True for a tombstone, or if one of ``others`` has the same content and expires no sooner."""
    return value is None or any(other.subsumes(value) for other in others)
