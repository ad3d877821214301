"""The multi-value register behind ``mv`` keys, which keeps concurrent writes as siblings.

A sibling survives a merge if both sides have it, or if one side has it and the other's version vector does
not cover its dot. For example, one node has the sibling A:1, and another has B:1. If the second node's
version vector covers A:1, then B:1 overwrote it, and the merge keeps only B:1. Otherwise it keeps both.

A write supersedes the siblings that its context covers. The client's next context covers what it had read and
the new write, but never a concurrent sibling that survives. No value can therefore vanish before some client
has seen it, except by a delete without a context. Equal values are treated as one: writing the value of a
sibling counts as having read it, so a duplicated request has the effect of a single write.

Source: dotted version vectors (Almeida et al., 2014). The paper compacts the siblings' dots into the vector,
which requires consecutive counters per key, so here every sibling keeps its dot. As in Riak and K2V, a delete
is a sibling without a value, which reads hide. It needs its own dot because the node clock and gossip track
writes by their dots. A deleted flag on the whole entry would have to win or lose against a concurrent write,
and so silently discard one of the two.

Invariants: siblings are sorted by dot, and the version vector covers each sibling with an interval that
starts at 1. It keeps the dots of removed siblings, because a stale copy would otherwise resurrect them.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value


@dataclass(frozen=True, slots=True)
class Sibling:
    """One write that nothing has superseded; ``value`` is None if it was a delete."""

    dot: Dot
    timestamp: Timestamp
    value: Value | None

    def is_expired(self, wall_ms: int) -> bool:
        return self.value is not None and self.value.is_expired(wall_ms)

    def _rank(self) -> tuple[object, ...]:
        """Order two copies of one dot. At equal timestamps, a tombstone wins over the value."""
        return (self.timestamp, self.value is None, self.value or Value(b""))


@dataclass(frozen=True, slots=True)
class MvRegister:
    version_vector: VersionVector
    siblings: tuple[Sibling, ...]

    @property
    def timestamp(self) -> Timestamp:
        return max((sibling.timestamp for sibling in self.siblings), default=TIMESTAMP_ZERO)

    @property
    def last_timestamp(self) -> Timestamp:
        return self.timestamp

    @property
    def is_tombstone(self) -> bool:
        return all(sibling.value is None for sibling in self.siblings)

    def dots(self) -> tuple[Dot, ...]:
        return tuple(sibling.dot for sibling in self.siblings)

    def value_dots(self) -> tuple[Dot, ...]:
        return self.dots()

    def known_dots(self) -> tuple[Dot, ...]:
        return (*self.dots(), *self.version_vector.last_dots())

    def live(self, wall_ms: int) -> tuple[Sibling, ...]:
        """Return the siblings that a read at ``wall_ms`` sees, with equal values deduplicated."""
        live = [
            sibling
            for sibling in self.siblings
            if sibling.value is not None and not sibling.value.is_expired(wall_ms)
        ]
        return tuple(live) if len(live) < 2 else _distinct(live)

    def version(self, stored_version: str, wall_ms: int) -> str:
        """Return the version string (the ETag) that a read at ``wall_ms`` reports.

        ``stored_version`` does not change when one of several values expires, so the number of expired values
        is appended, unless all of them have expired.
        """
        are_expired = [
            sibling.value.is_expired(wall_ms) for sibling in self.siblings if sibling.value is not None
        ]
        if all(are_expired) or not any(are_expired):
            return stored_version
        return f"{stored_version}-{are_expired.count(True)}"

    def merge(self, other: MvRegister) -> MvRegister:
        """Keep the siblings that neither side has superseded. Return ``self`` if ``other`` adds nothing."""
        local = {sibling.dot: sibling for sibling in self.siblings}
        remote = {sibling.dot: sibling for sibling in other.siblings}
        kept: list[Sibling] = []
        for dot, sibling in local.items():
            counterpart = remote.get(dot)
            if counterpart is not None:
                # Two copies of a dot can differ, for example if its writer is faulty. All nodes pick the same
                # one.
                kept.append(max(sibling, counterpart, key=Sibling._rank))
            elif not other.version_vector.covers(dot):
                kept.append(sibling)
        kept += [remote[dot] for dot in remote if dot not in local and not self.version_vector.covers(dot)]
        kept.sort(key=lambda sibling: sibling.dot)
        merged = MvRegister(self.version_vector.join(other.version_vector), tuple(kept))
        return self if merged == self else merged

    def without_expired(self, wall_ms: int) -> MvRegister:
        """Drop expired siblings to make room for a write. Unlike ``after_expiry``, leave no tombstones."""
        kept = tuple(sibling for sibling in self.siblings if not sibling.is_expired(wall_ms))
        return MvRegister(self.version_vector, kept)

    def after_expiry(self, expired_ms: int) -> MvRegister:
        """Replace values that had expired by ``expired_ms`` with tombstones. Return ``self`` if none had.

        As in ``LwwRegister.after_expiry``, every node can create these tombstones independently.
        """
        expired = {sibling.dot for sibling in self.siblings if sibling.is_expired(expired_ms)}
        return self.with_tombstones(expired) if expired else self

    def delete_before(self, cutoff: Timestamp) -> MvRegister:
        """Replace an element's values from before ``cutoff`` with tombstones, or else return ``self``."""
        old = {
            sibling.dot
            for sibling in self.siblings
            if sibling.value is not None and sibling.timestamp < cutoff
        }
        return self.with_tombstones(old) if old else self

    def with_tombstones(self, dots: Collection[Dot]) -> MvRegister:
        siblings = (
            Sibling(sibling.dot, sibling.timestamp, None) if sibling.dot in dots else sibling
            for sibling in self.siblings
        )
        return MvRegister(self.version_vector, tuple(siblings))

    def without_touch(self) -> MvRegister:
        """Return ``self``, because a multi-value register cannot be touched."""
        return self

    def check_invariants(self) -> None:
        self.version_vector.check_invariants()
        for dot in self.dots():
            first, last = self.version_vector.intervals[dot.writer][0]
            assert first == 1
            assert last >= dot.counter
        assert list(self.siblings) == sorted(self.siblings, key=lambda sibling: sibling.dot)


def latest_sibling(entry: MvRegister, wall_ms: int, *, cutoff: Timestamp = TIMESTAMP_ZERO) -> Sibling | None:
    live = [
        sibling
        for sibling in entry.siblings
        if sibling.value is not None and sibling.timestamp >= cutoff and not sibling.value.is_expired(wall_ms)
    ]
    return max(live, key=lambda sibling: (sibling.timestamp, sibling.dot), default=None)


def _distinct(siblings: Iterable[Sibling]) -> tuple[Sibling, ...]:
    """The live ``siblings`` without those that another one makes redundant, in order of dot."""
    kept: dict[tuple[bytes, str], Sibling] = {}
    for sibling in siblings:
        assert sibling.value is not None
        content = (sibling.value.body, sibling.value.content_type)
        other = kept.get(content)
        if other is None or other.value is None or sibling.value.subsumes(other.value):
            kept[content] = sibling
    return tuple(sorted(kept.values(), key=lambda sibling: sibling.dot))


# -- local writes


EMPTY_CONTEXT = VersionVector()
_EMPTY_REGISTER = MvRegister(EMPTY_CONTEXT, ())
CONTEXT_CLOUD_MAX = 32
"""The maximum number of dot cloud intervals (24 bytes each) in the context of a response.

Omitting the excess is safe, because this node has already superseded those writes. At worst, a lagging node
returns a client's old value alongside its new one until the two nodes synchronize.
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


def _next_context(
    context: VersionVector, replaced: list[Sibling], written: Dot, previous_counter: int
) -> VersionVector:
    """Extend ``context`` by a write and the siblings that it replaced, but not by those that survive.

    For example, a key has the siblings B:1 and A:3 (``previous_counter``), and a client that has read only
    B:1 writes A:9. The register then covers B:1 and A:1-9. The context covers B:1 and A:4-9, which leaves out
    the unread A:3.
    """
    context = context.with_dots(sibling.dot for sibling in replaced)
    context = context.with_interval(written.writer, previous_counter + 1, written.counter)
    return context.bounded(CONTEXT_CLOUD_MAX, newest_of=written.writer)


def _is_redundant(value: Value | None, others: Iterable[Value]) -> bool:
    """True for a tombstone, or if one of ``others`` has the same content and expires no sooner."""
    return value is None or any(other.subsumes(value) for other in others)
