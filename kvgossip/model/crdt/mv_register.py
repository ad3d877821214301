"""``mv``: a causal register that keeps concurrent writes as siblings.

Source: Almeida et al. 2014 (see ``model/causality/dot.py``), dotted version vectors. A key holds a cover of all dots
seen (``model/causality/version_vector.py``), and the siblings that nothing has superseded yet, each with its own dot. A sibling
is in the merge of two entries if both hold it, or one holds it and the other's cover lacks its dot: covered
and absent means superseded.

Where we leave the paper: it compacts siblings into the vector, which needs counters without holes. Ours are
node-wide, so every sibling keeps its dot. A delete is a sibling without a value (as in Riak and K2V). So it
has a dot of its own and can be concurrent with a write; reads do not show it.

Two rules keep a value from vanishing before any client has seen it. First, a write replaces what its client
has been shown, and the context in its answer covers that and the write itself, never a value that stays
beside it. Second, equal values are one: a client that writes what another client wrote is taken to have seen
it. So a write that arrives twice is one write.

Invariants: siblings are in order of dot, and the vector of the cover has the dot of each. A cover keeps the
dot of a sibling that is gone; without it, an old copy of the entry would bring the sibling back.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value


@dataclass(frozen=True, slots=True)
class Sibling:
    """One write that nothing has superseded; ``value`` is None if it was a delete."""

    dot: Dot
    stamp: Stamp
    value: Value | None

    def after_expiry(self, expired_ms: int) -> "Sibling":
        """This sibling, as a delete if its value had expired by ``expired_ms``."""
        is_expired = self.value is not None and self.value.is_expired(expired_ms)
        return Sibling(self.dot, self.stamp, None) if is_expired else self

    def _rank(self) -> tuple[object, ...]:
        return (self.stamp, self.value is None, self.value or Value(b""))


@dataclass(frozen=True, slots=True)
class MvRegister:
    """All that a node knows of one key."""

    version_vector: VersionVector
    siblings: tuple[Sibling, ...]

    @property
    def stamp(self) -> Stamp:
        """The greatest stamp among the siblings."""
        return max((sibling.stamp for sibling in self.siblings), default=STAMP_ZERO)

    @property
    def last_stamp(self) -> Stamp:
        """The greatest stamp in this entry."""
        return self.stamp

    @property
    def is_tombstone(self) -> bool:
        return all(sibling.value is None for sibling in self.siblings)

    def dots(self) -> tuple[Dot, ...]:
        """The writes whose effect this entry is: those of its siblings, not those that are superseded."""
        return tuple(sibling.dot for sibling in self.siblings)

    def value_dots(self) -> tuple[Dot, ...]:
        """The writes that have made the values what they are."""
        return self.dots()

    def known_dots(self) -> tuple[Dot, ...]:
        """The writes that a node may count as seen because it holds this entry: the siblings, and the
        superseded dots that are certainly writes of this key."""
        return (*self.dots(), *self.version_vector.last_dots())

    def live(self, wall_ms: int) -> tuple[Sibling, ...]:
        """The siblings that a read at ``wall_ms`` sees. Of equal values it sees one."""
        live = [s for s in self.siblings if s.value is not None and not s.value.is_expired(wall_ms)]
        return tuple(live) if len(live) < 2 else _distinct(live)

    def version(self, stored_version: str, wall_ms: int) -> str:
        """The version of what a read at ``wall_ms`` sees; ``name`` is the version of the entry's bytes.

        When one of several values expires, the bytes stay as they are but a read shows something else. So the
        number of expired values is appended, unless all have expired and there is nothing to show.
        """
        are_expired = [s.value.is_expired(wall_ms) for s in self.siblings if s.value is not None]
        return (
            stored_version
            if all(are_expired) or not any(are_expired)
            else f"{stored_version}-{sum(are_expired)}"
        )

    def merge(self, other: "MvRegister") -> "MvRegister":
        """Keep what neither side has superseded; ``self`` if ``other`` brings nothing."""
        local = {sibling.dot: sibling for sibling in self.siblings}
        remote = {sibling.dot: sibling for sibling in other.siblings}
        kept: list[Sibling] = []
        for dot, sibling in local.items():
            counterpart = remote.get(dot)
            if counterpart is not None:
                # One dot, two values: only a faulty replica issues this. All nodes still pick the same one.
                kept.append(max(sibling, counterpart, key=Sibling._rank))
            elif not other.version_vector.covers(dot):
                kept.append(sibling)
        kept += [s for dot, s in remote.items() if dot not in local and not self.version_vector.covers(dot)]
        kept.sort(key=lambda sibling: sibling.dot)
        merged = MvRegister(self.version_vector.join(other.version_vector), tuple(kept))
        return self if merged == self else merged

    def without_expired(self, wall_ms: int) -> "MvRegister":
        """This entry with its expired values superseded."""
        kept = tuple(s for s in self.siblings if s.value is None or not s.value.is_expired(wall_ms))
        return MvRegister(self.version_vector, kept)

    def after_expiry(self, expired_ms: int) -> "MvRegister":
        """This entry without the values that had expired by ``expired_ms``; the same object if there are
        none.

        Their siblings stay, with dot and stamp, as if each were a delete. A merge puts such a *husk* above
        the value, so every node may make it by itself.
        """
        if not any(s.value is not None and s.value.is_expired(expired_ms) for s in self.siblings):
            return self
        return MvRegister(
            self.version_vector, tuple(sibling.after_expiry(expired_ms) for sibling in self.siblings)
        )

    def delete_before(self, cutoff: Stamp) -> "MvRegister":
        """This entry without the values that were written before ``cut``, as if each had been deleted; the
        same object if there are none."""
        if not any(s.value is not None and s.stamp < cutoff for s in self.siblings):
            return self
        siblings = (Sibling(s.dot, s.stamp, None) if s.stamp < cutoff else s for s in self.siblings)
        return MvRegister(self.version_vector, tuple(siblings))

    def without_touch(self) -> "MvRegister":
        """This entry as it was written: nothing renews it."""
        return self

    def check_invariants(self) -> None:
        self.version_vector.check_invariants()
        assert all(self.version_vector.intervals[dot.writer][0][0] == 1 for dot in self.dots())
        assert all(self.version_vector.intervals[dot.writer][0][1] >= dot.counter for dot in self.dots())
        assert list(self.siblings) == sorted(self.siblings, key=lambda sibling: sibling.dot)


EMPTY_CONTEXT = VersionVector()
_EMPTY_REGISTER = MvRegister(EMPTY_CONTEXT, ())
CONTEXT_CLOUD_MAX = 32
"""Runs in the cloud of an answer's context, of 24 bytes each. This node has already replaced the writes that
are left out. At worst a node that lags shows an old value of the client beside its new one, until the two
nodes have synchronized."""


def find_duplicate_write(
    entry: MvRegister | None, context: VersionVector | None, value: Value | None
) -> tuple[Sibling, VersionVector] | None:
    """Find the sibling that an equal write left here, if this write would change nothing.

    Returns it with the cover for the client's next context, or None if the write must be carried out. Proxies
    and clients repeat requests on their own, and a repeat should not be a second write. But a value that
    expires is always written, because its time begins anew, and so is a write that replaces a sibling which
    its client was shown.
    """
    if entry is None or (value is not None and value.expires_ms):
        return None
    if context is None and value is None:
        return (entry.siblings[-1], entry.version_vector) if entry.siblings and entry.is_tombstone else None
    seen = context or EMPTY_CONTEXT
    if any(seen.covers(dot) for dot in entry.dots()) or not entry.version_vector.includes(seen):
        return None
    for sibling in reversed(entry.siblings):
        if sibling.value == value:
            is_alone = all(other is sibling or other.value is None for other in entry.siblings)
            return sibling, entry.version_vector if is_alone else seen.with_dots((sibling.dot,))
    return None


def write_mv(
    current: MvRegister | None, context: VersionVector | None, written: Sibling
) -> tuple[MvRegister, VersionVector]:
    """The entry after a local write, and the cover for the client's next context.

    ``context`` is what the client had seen before. It can be ahead of ``current``, because clients move
    between nodes: what is missing here is then superseded when it arrives. Without a context a put is
    concurrent with everything, and a delete deletes what this node holds. The write also replaces tombstones,
    which nobody sees, and values equal to one that is replaced or written.
    """
    old = current or _EMPTY_REGISTER
    if context is None:
        context = old.version_vector if written.value is None else EMPTY_CONTEXT
    seen = [sibling.value for sibling in old.siblings if context.covers(sibling.dot)]
    known = [value for value in (*seen, written.value) if value is not None]
    concurrent: list[Sibling] = []
    replaced: list[Sibling] = []
    for sibling in old.siblings:
        is_replaced = context.covers(sibling.dot) or _is_redundant(sibling.value, known)
        (replaced if is_replaced else concurrent).append(sibling)
    replica, counter = written.dot
    first = old.version_vector.max_counter(replica) + 1
    assert first <= counter, "a dot that its own writer has covered already"
    # The entry has the effect of all earlier dots of its writer, also if it has forgotten them.
    version_vector = old.version_vector.join(context).with_interval(replica, 1, counter)
    entry = MvRegister(version_vector, tuple(sorted([*concurrent, written], key=lambda sibling: sibling.dot)))
    if not concurrent:
        return entry, version_vector
    next_context = context.with_dots(sibling.dot for sibling in replaced).with_interval(
        replica, first, counter
    )
    return entry, next_context.bounded(CONTEXT_CLOUD_MAX, newest_of=replica)


def _distinct(siblings: Iterable[Sibling]) -> tuple[Sibling, ...]:
    """The live ``siblings`` without those that another one makes redundant, in order of dot."""
    kept: dict[tuple[bytes, str], Sibling] = {}
    for sibling in siblings:
        assert sibling.value is not None
        content = sibling.value[:2]
        other = kept.get(content)
        if other is None or other.value is None or sibling.value.outlives(other.value):
            kept[content] = sibling
    return tuple(sorted(kept.values(), key=lambda sibling: sibling.dot))


def _is_redundant(value: Value | None, known: Iterable[Value]) -> bool:
    return value is None or any(other.outlives(value) for other in known)
