"""The keys of a partition benchmark, the writes on each side, and what every node must hold afterwards.

Most of the changed keys are put or deleted on one side. The others are written on two: put and
put, put and delete, and ``mv`` keys that end up with siblings. The expected result is the join of all
acknowledged writes. It is computed here from the timestamps and dots in the responses, so it does not depend
on what any node reports later.
"""

import json
from array import array
from collections.abc import Callable, Iterator
from copy import copy
from dataclasses import dataclass
from functools import reduce
from random import Random
from typing import NamedTuple
from uuid import UUID

from xxhash import xxh3_64_intdigest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry, live_values, merge_entries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.ids import Kind, make_key

SHARES = (("put", 0.6), ("delete", 0.1), ("put put", 0.1), ("put delete", 0.1), ("mv mv", 0.1))
"""The share of differing keys for each write pattern. Two words mean one write on each of two sides."""
WRITES_PER_DIFFERENCE = sum(len(words.split()) * share for words, share in SHARES)
_WORDS = ("alpha", "basic", "berlin", "dark", "enterprise", "light", "mobile", "premium", "tokyo", "trial")

type Digests = frozenset[int]
"""The hashes of a key's values: none for a deleted key, several for siblings."""


class TypedKey(NamedTuple):
    kind: Kind
    key: str


class SurvivingWrite(NamedTuple):
    """A write that every node must end up with. ``size`` is that of its key and its encoded entry."""

    side: int
    name: TypedKey
    dot: Dot
    size: int


class LostWrite(NamedTuple):
    """A write that lost an LWW conflict. ``version`` and ``winner`` are version IDs."""

    version: str
    winner: str
    digests: Digests


@dataclass(frozen=True, slots=True)
class PlannedWrite:
    """One write on the side with this index. ``body`` is None for a delete."""

    side: int
    name: TypedKey
    body: bytes | None


def json_record(rng: Random) -> bytes:
    """A JSON document of about 250 bytes that compresses about as well as a typical user record."""
    record = {
        "id": str(UUID(int=rng.getrandbits(128))),
        "user": f"user{rng.randrange(100_000)}@example.org",
        "plan": rng.choice(_WORDS),
        "tags": rng.sample(_WORDS, 3),
        "visits": rng.randrange(1_000),
        "updated_at": f"2026-12-{rng.randrange(1, 29):02}T{rng.randrange(24):02}:{rng.randrange(60):02}:00Z",
        "settings": {"theme": rng.choice(_WORDS), "newsletter": rng.random() < 0.5, "language": "en"},
    }
    return json.dumps(record).encode()


def digests_of(bodies: list[bytes]) -> Digests:
    return frozenset(map(xxh3_64_intdigest, bodies))


class Workload:
    def __init__(
        self, prefix: str, key_count: int, rng: Random, make_value: Callable[[Random], bytes]
    ) -> None:
        self._prefix = prefix
        self._key_count = key_count
        self._rng = rng
        self._make_value = make_value
        self._initial = array("Q")
        """The hash of each key's initial value, by key index."""
        self.loaded_bytes = 0
        """The size of the initial keys and values."""
        self._written: dict[TypedKey, dict[int, Entry]] = {}
        """The acknowledged writes during the partition, as CRDT entries, by key and then by side."""
        self._crossed: set[Dot] = set()
        """The writes that reached another side of a one-way partition before it wrote the same key."""
        self.uncertain: set[TypedKey] = set()
        """Keys with a failed write, which may or may not have been applied."""
        self.partition_number = 1
        self._settled: dict[TypedKey, Digests] = {}
        """The values of the keys that earlier partitions changed."""
        self.earlier_versions: set[str] = set()
        """The version IDs of the writes during earlier partitions."""

    def for_next_partition(self) -> Workload:
        """Continue from the healed data. This workload then still has its writes, but cannot verify keys."""
        for name, by_side in self._written.items():
            self._settled[name] = self.expected(name) or frozenset()
            self.earlier_versions.update(str(dot) for entry in by_side.values() for dot in entry.dots())
        following = copy(self)
        following._written = {}
        following.partition_number += 1
        return following

    def name_at(self, index: int) -> TypedKey:
        return TypedKey(Kind.KV, f"{self._prefix}{index:09d}")

    def initial_values(self) -> Iterator[tuple[TypedKey, bytes]]:
        """The data to load before the partition. Only a hash of each value is kept."""
        for index in range(self._key_count):
            body = self._make_value(self._rng)
            self._initial.append(xxh3_64_intdigest(body))
            name = self.name_at(index)
            self.loaded_bytes += len(name.key) + len(body)
            yield name, body

    def draw_operations(
        self, difference_count: int, *, side_count: int = 2, must_conflict: bool = False
    ) -> list[PlannedWrite]:
        """Writes that make this many keys differ between the sides, in the order in which to send them.

        With ``must_conflict``, at least one key is put on two sides, however few keys differ.
        """
        changed = self._rng.sample(range(self._key_count), difference_count)
        operations = []
        start, cumulative_share = 0, 0.0
        for words, share in SHARES:
            cumulative_share += share
            end = max(start, round(len(changed) * cumulative_share))
            # The one-sided patterns come first, and must leave at least one key for "put put".
            if must_conflict and " " not in words:
                end = min(end, len(changed) - 1)
            elif must_conflict and words == "put put":
                end = max(end, start + 1)
            for position in range(start, end):
                key = self.name_at(changed[position]).key
                name = TypedKey(Kind.MV if "mv" in words else Kind.KV, key)
                if name.kind is Kind.MV and self.partition_number > 1:  # siblings must not pile up
                    name = TypedKey(Kind.MV, f"{key}-{self.partition_number}")
                # Deleting a key again would make no difference, so it is put instead.
                may_be_deleted = name in self.uncertain or self._settled.get(name) == frozenset()
                # Counting from the key's position alternates the side that gets the pattern's first write.
                for side, word in enumerate(words.split(), start=position):
                    body = None if word == "delete" and not may_be_deleted else self._make_value(self._rng)
                    operations.append(PlannedWrite(side % side_count, name, body))
            start = end
        self._rng.shuffle(operations)
        return operations

    def record(self, operation: PlannedWrite, dot: Dot, timestamp: Timestamp) -> None:
        """Record an acknowledged write. Each side writes a key at most once."""
        value = None if operation.body is None else Value(operation.body)
        entry: Entry = (
            LwwRegister(dot, timestamp, value)
            if operation.name.kind is Kind.KV
            else MvRegister(VersionVector.up_to([dot]), (Sibling(dot, timestamp, value),))
        )
        self._written.setdefault(operation.name, {})[operation.side] = entry

    def is_written(self, name: TypedKey) -> bool:
        """Return whether a write of this key has been acknowledged during this partition."""
        return name in self._written

    def record_overwritten(self, name: TypedKey, found: Digests) -> None:
        """Record the values that a node held just before it wrote a key that another side has written."""
        for entry in self._written[name].values():
            if found == digests_of([value.body for value in live_values(entry, 0)]):
                self._crossed.update(entry.dots())

    @property
    def differing_count(self) -> int:
        return len(self._written)

    def surviving_writes(self) -> list[SurvivingWrite]:
        """Return the acknowledged writes that did not lose a conflict."""
        return [
            SurvivingWrite(side, name, dot, len(make_key(name.kind, name.key.encode()) + encode_entry(entry)))
            for name, by_side in self._written.items()
            for side, entry in by_side.items()
            for dot in entry.dots()
            if dot in self._joined(name).dots()
        ]

    def losses(self) -> dict[str, LostWrite]:
        """The write that must have lost, for each ``kv`` key with concurrent writes of different values."""
        losses = {}
        for name, by_side in self._written.items():
            writes = [entry for entry in by_side.values() if isinstance(entry, LwwRegister)]
            if len(writes) == 2 and writes[0].value != writes[1].value:
                loser, winner = sorted(writes, key=lambda entry: (entry.timestamp, entry.dot))
                bodies = [] if loser.value is None else [loser.value.body]
                if loser.dot not in self._crossed:
                    losses[name.key] = LostWrite(str(loser.dot), str(winner.dot), digests_of(bodies))
        return losses

    def all_names(self) -> Iterator[TypedKey]:
        yield from map(self.name_at, range(self._key_count))
        changed = {*self._settled, *self._written, *self.uncertain}
        yield from sorted(name for name in changed if name.kind is Kind.MV)

    def expected(self, name: TypedKey) -> Digests | None:
        """Return a key's expected values after the heal, or None if a failed write makes them unknown."""
        if name in self.uncertain:
            return None
        if name in self._written:
            return digests_of([value.body for value in live_values(self._joined(name), 0)])
        if name in self._settled:
            return self._settled[name]
        return frozenset({self._initial[int(name.key.removeprefix(self._prefix))]})

    def _joined(self, name: TypedKey) -> Entry:
        return reduce(merge_entries, self._written[name].values())
