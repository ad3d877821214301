"""The production write, merge, read and sweep code, as pure functions of an immutable node state.

The search branches at every step, and a whole ``Replica`` is too expensive to copy. A ``Node`` has only what
these code paths depend on. For example, ``write`` loads the node's rows into a new ``GroupCommit``, runs the
write path on it, and returns the resulting rows as a new ``Node``. Many histories pass through the same
states, so the results are cached.

Reads on the write path see staged rows, so nothing needs to be committed here.
"""

from functools import lru_cache
from random import Random
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import merge_entries, sweep_entry
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.ids import Generation, Key, ReplicaId, StartNumber, element_bounds, is_collection_key
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.identity import Identity
from kvgossip.replica.interface.results import Rejected, Written
from kvgossip.replica.reads.range_delete import CollectionDelete
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.reads.staged_store import StagedStore
from kvgossip.replica.reads.view import view_of
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.datatypes.routing import stage_increment_or_expiry, stage_write
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Change, DropCollection, Increment, Touch, Write
from kvgossip.replica.writes.staging_area import NO_PREFETCH
from kvgossip.replica.writes.writer_id import DotIssuer
from kvgossip.store.memory import MemoryStore

Rows = tuple[tuple[Key, bytes], ...]
"""Encoded entries in key order, so the row with the TTL of a set or map precedes its elements."""

_CACHE_SIZE = 1 << 17
_TUNING = Tuning()
_EMPTY_STORE = MemoryStore(digest_seed=0)
"""Nothing is ever committed to this store, so all nodes can share it."""
_UNUSED_RNG = Random(0)
"""Required by ``DotIssuer``, which draws from it only to replace a writer ID."""
_decode = lru_cache(_CACHE_SIZE)(decode_entry)


class Node(NamedTuple):
    writer: ReplicaId
    rows: Rows = ()
    hlc: Timestamp = TIMESTAMP_ZERO
    dot_counter: int = 0


class Reading(NamedTuple):
    """What a client reads for a key, or for a whole set or map."""

    total: int
    """The sum of the live values, which is a bit mask of the visible writes."""
    expires_ms: int


@lru_cache(_CACHE_SIZE)
def write(node: Node, change: Change, wall_ms: int) -> Node:
    """Apply a client's change. A ``Write`` to the key of a set or map deletes the whole collection."""
    group_commit, now = _load(node), Now(0, wall_ms)
    if isinstance(change, Write) and is_collection_key(change.key):
        _delete_collection(group_commit, change.key, now)
    else:
        _stage(group_commit, change, now)
    keys = sorted(group_commit.staged_keys())
    rows = tuple((key, data) for key in keys if (data := group_commit.find(key)) is not None)
    return Node(node.writer, rows, group_commit.hlc.last, group_commit.writer.counter)


def merge(local: Rows, remote: Rows) -> Rows:
    if local == remote:
        return local
    merged = dict(local)
    for key, data in remote:
        # A key that is missing locally compares as equal, so the remote row is taken without a merge.
        local_data = merged.get(key, data)
        merged[key] = data if local_data == data else _merge_row(key, local_data, data)
    return tuple(sorted(merged.items()))


@lru_cache(_CACHE_SIZE)
def sweep(rows: Rows, expired_ms: int) -> Rows:
    swept = []
    for key, data in rows:
        entry = _decode(key, data)
        remainder = sweep_entry(entry, expired_ms)
        swept.append((key, data if remainder is entry else encode_entry(remainder)))
    return tuple(swept)


@lru_cache(_CACHE_SIZE)
def read(rows: Rows, wall_ms: int) -> Reading:
    total, expires_ms, expiry_row = 0, NO_TTL, None
    for key, data in rows:
        if is_collection_key(key):
            expiry_row = (key, data)
        elif (value := _read_row(key, data, expiry_row, wall_ms)) is not None:
            total += int(value.body)
            expires_ms = max(expires_ms, value.expires_ms)
    return Reading(total, expires_ms)


@lru_cache(_CACHE_SIZE)
def _read_row(key: Key, data: bytes, expiry_row: tuple[Key, bytes] | None, wall_ms: int) -> Value | None:
    collection_expiry = None
    if expiry_row is not None:
        entry = _decode(*expiry_row)
        assert isinstance(entry, CollectionExpiry)
        collection_expiry = entry.expiry
    return view_of(key, _decode(key, data), "", wall_ms, collection_expiry).value


@lru_cache(_CACHE_SIZE)
def _merge_row(key: Key, local: bytes, remote: bytes) -> bytes:
    local_entry, remote_entry = _decode(key, local), _decode(key, remote)
    merged = merge_entries(local_entry, remote_entry)
    assert merged == merge_entries(remote_entry, local_entry), "the merge is not commutative"
    if merged is local_entry:
        return local
    return remote if merged is remote_entry else encode_entry(merged)


def _load(node: Node) -> GroupCommit:
    """Return a write path with the rows, HLC and dot counter of ``node``. All else is a placeholder."""
    identity = Identity(node.writer, Generation(1), StartNumber(1), is_new=True)

    def make_writer(clock: NodeClock) -> DotIssuer:
        return DotIssuer(
            _EMPTY_STORE,
            clock,
            identity,
            location="",
            rng=_UNUSED_RNG,
            lost_rows=False,
            handle_renewed=lambda reason: None,
        )

    group_commit = GroupCommit(_EMPTY_STORE, make_writer, tuning=_TUNING)
    group_commit.writer.counter = node.dot_counter
    group_commit.hlc.raise_to(node.hlc)
    for key, data in node.rows:
        group_commit.stage_entry(
            key, _decode(key, data), data, replaced=None, source=None, is_local_write=False
        )
    return group_commit


def _stage(group_commit: GroupCommit, change: Change, now: Now) -> bool:
    """Stage a change, and return True if it wrote anything."""
    if isinstance(change, Write):
        outcome = stage_write(group_commit, change, now, group_commit.digest_seed, NO_PREFETCH)
    else:
        assert isinstance(change, Increment | Touch | DropCollection)
        outcome = stage_increment_or_expiry(group_commit, change, now, EffectQueue())
    assert not isinstance(outcome, Rejected), outcome
    return isinstance(outcome, Written)


def _delete_collection(group_commit: GroupCommit, collection: Key, now: Now) -> None:
    """Delete a set or map in batches, as the server does."""
    first, end = element_bounds(collection)
    # The deletion removes only the writes that a given node clock covers. A ``Node`` has no such clock, so
    # build one that covers all its elements.
    dots = {dot for key, data in group_commit.scan(first, end) for dot in _decode(key, data).known_dots()}
    rows = RowReader(StagedStore(_EMPTY_STORE, group_commit))
    deletion = CollectionDelete(Scan(first), NodeClock().with_dots(dots))
    while not deletion.is_done:
        changes = deletion.plan(rows, now.wall_ms)
        if changes:
            are_written = [_stage(group_commit, change, now) for change in changes]
            deletion.record(changes, are_written, rows, now.wall_ms)
