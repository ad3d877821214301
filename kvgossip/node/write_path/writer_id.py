"""The writer: under which id a start issues its dots. A dot names one write for ever.

A data directory can be copied, restored, cloned or repaired, and nothing in it says so. Whoever then goes on
under the old id names two writes by one dot, or covers writes that it has never seen. So the id for dots is
not that of the member: a start takes a new one unless it can prove that nobody else writes, or has written,
under the one that is kept in its directory, its *kept id*.

* An empty directory, or one that lost rows, has a new id at once. So has one at another *place*: another
  address, machine or inode than when the id was taken. That shows every copy that was made file by file.
* Else the start is *proven* once every member has answered that it knows no later dot of the kept id
  (``node/lifecycle/writer_id_check.py``). Until then it writes under an id of its own, which no later start uses
  again.
* A proven start begins with the counter that ``first_counter`` gives: above all that was ever issued, also
  what only a client's context remembers.
* Whoever hears of a dot under its id that it did not issue takes another one.

An id costs 26 bytes in the node clock, and 16 in each ``mv`` key that is written under it. That is why a
start does not simply take one.

What cannot be detected is a machine that is rolled back or cloned together with its memory. No start happens
there.
"""

import struct
from collections.abc import Callable
from random import Random

from kvgossip.errors import StoreError
from kvgossip.model.causality.dot import START_WALL_MS_MAX, Dot, first_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import ReplicaId
from kvgossip.node.interface.identity import Identity, new_replica_id
from kvgossip.store.interface import Store

META_WRITER = "writer"
RANGES_MAX = 200
"""Each proven start begins a range in the node clock, which keeps 256 of a replica. Then a new id is due."""

_ID = struct.Struct(">Q")


class DotIssuer:
    """Issues the dots of one start. ``id`` is what stands in them now."""

    def __init__(
        self,
        store: Store,
        clock: NodeClock,
        identity: Identity,
        *,
        location: str,
        rng: Random,
        lost_rows: bool,
        handle_renewed: Callable[[str], None],
    ) -> None:
        """``lost_rows``: the store may lack some that it held. Raises ``StoreError`` for a garbled record."""
        self._rng = rng
        self._location = location
        self._handle_renewed = handle_renewed
        record = store.get_meta(META_WRITER)
        stored_id, stored_location = (None, "") if record is None else _decode(record)
        self.has_moved = not identity.is_new and stored_location not in ("", location)
        """True if the data directory was last used at another place: it may be a copy."""
        is_reusable = stored_location == location and not lost_rows
        if identity.is_new:
            self.persistent_id, self.is_verified = identity.replica, True
        elif stored_id is None or not is_reusable or len(clock.ranges.get(stored_id, ())) >= RANGES_MAX:
            self.persistent_id, self.is_verified = new_replica_id(rng), True
        else:
            self.persistent_id, self.is_verified = stored_id, False
        self.persistent_counter = clock.max_counter(self.persistent_id)
        """The greatest of the kept id when this start began."""
        self.id = self.persistent_id if self.is_verified else new_replica_id(rng)
        self.counter = clock.max_counter(self.id)
        """The greatest that was issued under ``id``, staged writes included."""
        self.issued_count = 0
        """In this start, under whatever id; those of a commit that failed count."""
        self.history_count = 0
        """How many of these went to rows of the history, and not to writes of clients."""
        self._counter_floor = 1

    def record(self) -> bytes:
        """What the directory keeps."""
        return _ID.pack(self.persistent_id) + self._location.encode()

    def next_dot(self) -> Dot:
        """A dot that was never issued. It is committed with its entry, or no other node has seen it."""
        return tuple.__new__(
            Dot, (self.id, max(self.counter + 1, self._counter_floor))
        )  # a third of the time

    def record_issued(self, dot: Dot) -> None:
        """A write has taken the next dot."""
        self.counter = dot.counter
        self.issued_count += 1

    def is_own(self, replica: ReplicaId) -> bool:
        return replica == self.id or replica == self.persistent_id

    def has_conflict(self, greatest: Callable[[ReplicaId], int]) -> bool:
        """True if somebody has seen a dot under an id of this node that this node did not issue.

        ``greatest``: the last counter of a replica that they have seen.
        """
        if greatest(self.id) > self.counter:
            return True
        return not self.is_verified and greatest(self.persistent_id) > self.persistent_counter

    def check_invariants(self) -> None:
        is_persistent = self.id == self.persistent_id
        assert self.is_verified == is_persistent, (
            "a start writes under the kept id exactly if that is proven its own"
        )

    def rollback(self, clock: NodeClock) -> None:
        """What was staged above ``clock`` was discarded, and no other node has seen its dots."""
        self.counter = clock.max_counter(self.id)

    def mark_verified(self, wall_ms: int) -> None:
        """Nobody else has written under the kept id. Go on with it, if the clock can be believed."""
        if not self.is_verified and wall_ms < START_WALL_MS_MAX:
            self.is_verified = True
            self.id, self.counter = self.persistent_id, self.persistent_counter
            self._counter_floor = first_counter(self.counter, wall_ms)

    def renew(self, reason: str) -> None:
        """Somebody else writes, or has written, under an id of this node: take a new one."""
        self.id = self.persistent_id = new_replica_id(self._rng)
        self.is_verified, self._counter_floor, self.counter, self.persistent_counter = True, 1, 0, 0
        self._handle_renewed(reason)


def without_location(record: bytes | None) -> bytes | None:
    """The record of a directory that may now be used anywhere. The next start takes a new id."""
    return record and record[: _ID.size]


def _decode(record: bytes) -> tuple[ReplicaId, str]:
    if len(record) < _ID.size:
        raise StoreError("the writer ID record in the data directory is corrupt")
    return ReplicaId(_ID.unpack_from(record)[0]), record[_ID.size :].decode(errors="replace")
