"""One Redis client's view of the store, in which each name is a string, a hash or a set.

A string is a ``kv`` key, and a hash is a map. The same name can exist with several types, because HTTP has a
namespace per type and because nodes write independently. The first type in ``TYPES`` then shadows the others
on all nodes. A ``name`` is a key as the client sends it. Its storage ``Key`` depends on the selected database
(``model/database_names.py``), so only the methods of ``Keyspace`` may convert between the two.

Potentially long operations are generators (``Steps``) that yield wherever they can be suspended. The code
that runs them watches ``cost``, the work done in units of one row read, to decide when to let other clients
run. It calls ``begin`` again before it resumes an operation in a later event loop iteration.

A node is *incomplete* while it has not copied all of its cluster's data. It cannot tell a missing key from
one that it has not received, so ``check_complete`` rejects whatever depends on that
(``service/completeness.py``).
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.errors import KvGossipError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.value import Value
from kvgossip.model.database_names import (
    DATABASE_COUNT,
    RESERVED_PREFIX,
    DatabaseKey,
    decode_name,
    encode_name,
    is_storable,
)
from kvgossip.model.ids import (
    Key,
    Kind,
    ReplicaId,
    collection_of,
    element_bounds,
    is_element,
    kind_of,
    make_key,
    name_of,
)
from kvgossip.model.permissions import Action
from kvgossip.node.database_marker import MARKER_KEY, is_prefix_in_use
from kvgossip.node.interface.results import Rejected, RejectReason, Written
from kvgossip.node.read_path.index_policy import INDEXED_ROWS_MIN
from kvgossip.node.read_path.scan import STEP_BYTES, Scan
from kvgossip.node.read_path.view import RowSource, View, peek_element, read_collection_expiry, read_view
from kvgossip.node.write_path.operations import Change
from kvgossip.node.write_path.transaction import Transaction
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import can_report_absence, check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.operations import rejection_error

T = TypeVar("T")
Steps = Generator[None, None, T]

COLLECTION_TYPES = (Kind.MAP, Kind.SET)
TYPES = (Kind.KV, *COLLECTION_TYPES)
WRITE_COST = 5
"""The cost of a write, in units of one row read."""
BYTES_PER_COST = 4 << 10
RESULT_BYTES_MAX = 64 << 20
"""The size limit of one operation's result, including ``ITEM_BYTES`` of overhead per item."""
ITEM_BYTES = 64
RESERVATION_STEP_BYTES = 256 << 10
"""A result asks for memory each time that it has grown by this much."""
_FIRST_ROWS = 2
"""``has_elements`` reads this many rows at first, and then larger pages of up to ``_PEEKED_ROWS``."""
_PEEKED_ROWS = 256
_KIND_BYTES = {kind: bytes([kind]) for kind in TYPES}
_STRING_BYTE = _KIND_BYTES[Kind.KV]


def hidden_types(kind: Kind) -> Sequence[Kind]:
    """Return the types that a key of this type hides if they have the same name."""
    return TYPES[TYPES.index(kind) + 1 :]


class WrongTypeError(KvGossipError):
    """The key has a different type than the operation requires."""


class NoMemoryError(OperationError):
    """The result does not fit in the memory budget at present."""

    def __init__(self) -> None:
        detail = "other clients' large commands and replies have used up this node's memory budget; try again"
        super().__init__(Reason.OVERLOADED, detail)


class Keyspace:
    """Reads and writes rows for one client, and tracks their cost and the size of the result."""

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.rows: RowSource = caller.node.replica
        self.database = 0
        """The database in which names are resolved."""
        self.wall_ms = 0
        self.cost = 0
        """The work that was done since ``begin``."""
        self.result_bytes = 0
        """The size of the current operation's result so far. The driver resets it."""
        self.reserved_bytes = 0
        """The memory that the current operation has been granted for its result. The driver resets it."""
        self.try_reserve: Callable[[int], bool] = lambda _extra_bytes: True
        """Asks the driver for more memory than ``reserved_bytes``."""
        self.is_atomic = False
        """Set by an operation whose steps must all share one transaction. The driver resets it."""
        self.atomic_names: set[bytes] = set()
        """The names that such operations have written since ``begin``."""
        self.written_ranges: dict[ReplicaId, tuple[int, int]] = {}
        """For each writer ID, the counters of the first and the last durable write of this client."""
        self.staged: list[Written] = []
        """The writes since ``begin``."""
        self.is_incomplete = False
        """True if the node was incomplete when the transaction began. Cached because every SET reads it."""
        self._has_seen_marker = False
        self._begin_count = 0
        """Lets an operation detect that it was suspended, so that its earlier reads may be outdated."""
        self._transaction: Transaction | None = None
        self._nx_writes: list[tuple[Key, Dot, int]] = []
        self._held_replacements: list[list[tuple[Key, Stamp]]] = []
        """For each running ``all_or_nothing``, its entries for the replacement log, which has no rollback."""

    def begin(self, transaction: Transaction | None = None) -> None:
        """Start a unit of work in ``transaction``, or a read-only one on the committed rows."""
        self._transaction = transaction
        self.cost = 0
        self.staged.clear()
        self.atomic_names.clear()
        self._begin_count += 1
        self._nx_writes.clear()
        if transaction is None:
            self.rows, self.wall_ms = self.caller.rows, self.caller.wall_ms()
        else:
            self.rows, self.wall_ms = transaction.rows, transaction.wall_ms
            self.is_incomplete = self.caller.node.replica.is_incomplete

    def on_committed(self) -> None:
        """Record that the last transaction is durable."""
        for written in self.staged:
            writer, counter = written.dot
            first_counter, _ = self.written_ranges.get(writer, (counter, counter))
            self.written_ranges[writer] = (first_counter, counter)
        for nx_write in self._nx_writes:
            self.caller.node.nx_conflicts.track(*nx_write)
        self._nx_writes.clear()
        self.atomic_names.clear()
        self.rows = self.caller.node.replica  # an idle client must not keep its transaction in memory
        self._transaction = None

    @property
    def clock(self) -> NodeClock:
        """The version vector of ``rows``."""
        return self.caller.node.replica.clock if self._transaction is None else self._transaction.clock()

    # -- databases

    @contextmanager
    def using(self, database: int) -> Iterator[None]:
        """Select a database for the duration of a block."""
        previous, self.database = self.database, database
        try:
            yield
        finally:
            self.database = previous

    def has_databases(self) -> bool:
        """Return False if older keys occupy the reserved prefix (``node/database_marker.py``)."""
        return self.has_marker() or not is_prefix_in_use(self.rows, self.wall_ms)

    def has_marker(self) -> bool:
        """Return True once any node has written to databases 1 to 15, or has written a binary key."""
        if not self._has_seen_marker:
            self._has_seen_marker = self.read(MARKER_KEY).value is not None
        return self._has_seen_marker

    def require_databases(self) -> None:
        if not self.has_databases():
            check_complete(self.caller)  # an incomplete node may only lack the marker
            detail = (
                "databases 1 to 15 and binary keys are unavailable, because an older release has stored keys"
                f" that start with {RESERVED_PREFIX.decode()}; rename or delete those keys in database 0"
            )
            raise OperationError(Reason.BAD_KEY, detail)

    def all_databases(self) -> range:
        """Return the numbers of the available databases."""
        return range(DATABASE_COUNT if self.has_databases() else 1)

    # -- names

    def key_of(self, name: bytes, action: Action = Action.READ) -> Key:
        """Return the key of the string ``name``, if the name is valid and the client has the permission."""
        is_plain = not self.database and name.isascii() and not name.startswith(RESERVED_PREFIX)
        if is_plain and 0 < len(name) <= KEY_BYTES_MAX:  # fast path
            key = Key(_STRING_BYTE + name)
        else:
            key = self.checked_key(Kind.KV, name)
        if self.caller.permit.is_restricted:
            self.caller.permit.require_key(action, key)
        return key

    def checked_key(self, kind: Kind, name: bytes) -> Key:
        """Return the storage key of a string, hash or set, if the name is neither empty nor too long."""
        if not 0 < len(name) <= KEY_BYTES_MAX:
            return make_key(kind, name)  # raises the usual error
        key = self.stored_key(kind, name)
        stored_size = len(key) - 1
        if stored_size > KEY_BYTES_MAX:
            detail = (
                f"the key is {stored_size} bytes long with its database prefix and escaped bytes, but the"
                f" limit is {KEY_BYTES_MAX}; use a shorter key"
            )
            raise OperationError(Reason.BAD_KEY, detail)
        return key

    def stored_key(self, kind: Kind, name: bytes) -> Key:
        """Return the storage key for a lookup. It may be too long to exist."""
        stored = encode_name(kind, self.database, name)
        if stored != name and not self.has_databases():
            if self.database or not is_storable(kind, name):
                self.require_databases()
            stored = name  # an older key under the reserved prefix
        return Key(_KIND_BYTES[kind] + stored)

    def locate(self, key: Key) -> DatabaseKey | None:
        """Return the Redis key to which a row belongs, or None if Redis clients cannot address it."""
        stored = name_of(collection_of(key) if is_element(key) else key)
        if stored.startswith(RESERVED_PREFIX) and self.has_databases():
            return decode_name(kind_of(key), stored)
        return DatabaseKey(0, stored)

    def name_of(self, key: Key) -> bytes:
        """The inverse of ``stored_key``."""
        if not key.startswith(RESERVED_PREFIX, 1):
            return key[1:]
        located = self.locate(key)
        assert located is not None
        return located.name

    def require_write(self, names: Iterable[bytes]) -> None:
        """Check all names of an operation before it writes the first."""
        for name in names:
            self.key_of(name, Action.WRITE)

    def look_up(self, name: bytes, *, is_type_check: bool = False) -> Steps[tuple[Kind | None, Value | None]]:
        """Return the type of a name, and its value if it is a string.

        On an incomplete node a missing name is an error, except in the type check of an unconditional write.
        """
        key = self.key_of(name)
        begin_count = self._begin_count
        value = self.read_string(key)
        if value is None and self.may_be_collection(name):
            for kind in COLLECTION_TYPES:
                has_elements = yield from self.has_elements(kind, name)
                was_suspended = begin_count != self._begin_count
                if was_suspended:  # another client may have set the string meanwhile
                    value = self.read_string(key)
                if has_elements and value is None:
                    return kind, None
        if value is not None:
            return Kind.KV, value
        if not is_type_check:
            check_complete(self.caller)
        return None, None

    def may_be_collection(self, name: bytes) -> bool:
        """Return False if no hash or set can have this name."""
        return self.caller.node.replica.may_have_collections and (b"\0" not in name or self.has_databases())

    def has_elements(self, kind: Kind, name: bytes) -> Steps[bool]:
        """Return True if a hash or set of this name exists."""
        return self.may_be_collection(name) and (yield from self.is_live(self.stored_key(kind, name)))

    def is_live(self, collection: Key) -> Steps[bool]:
        """Check for a live element. After a few deleted or expired ones, consult the index."""
        start, end = element_bounds(collection)
        rows_max = _FIRST_ROWS
        self.cost += 2
        while rows := self.rows.scan_bytes(start, end, rows_max=rows_max, bytes_max=STEP_BYTES):
            first_key, _ = rows[0]
            expiry = read_collection_expiry(self.rows, first_key)
            for key, data in rows:
                is_live, _ = peek_element(key, data, expiry, self.wall_ms)
                if is_live:
                    return True
            self.cost += len(rows)
            last_key, _ = rows[-1]
            start = Key(last_key + b"\0")  # the smallest key after it
            rows_max = min(16 * rows_max, _PEEKED_ROWS)
            yield
            while index := self.rows.element_index(start, self.wall_ms, create=len(rows) >= INDEXED_ROWS_MIN):
                self.cost += 1 + index.rows_read
                if index.keys or index.is_complete:
                    return bool(index.keys)
                start = index.end
                yield
        return False

    # -- rows

    def read(self, key: Key) -> View:
        """Read the local state of a key or an element. The caller has checked the permission."""
        view = read_view(self.rows, key, self._wall_ms)
        self.cost += 1 if view.value is None else 1 + len(view.value.body) // BYTES_PER_COST
        return view

    def read_string(self, key: Key) -> Value | None:
        """Return ``read(key).value`` for the key of a string, without the cost of computing its version."""
        entry = self.rows.get(key)
        assert not isinstance(entry, CollectionExpiry), "only a hash or set has an expiry row"
        value = visible_value(entry, self.wall_ms)
        self.cost += 1 if value is None else 1 + len(value.body) // BYTES_PER_COST
        return value

    def get(self, key: Key) -> Value | None:
        """Read a value on which a result depends. On an incomplete node, a missing one is an error."""
        value = self.read(key).value
        if value is None:
            check_complete(self.caller)
        return value

    def require_known(self, keys: Iterable[Key]) -> Steps[None]:
        """On an incomplete node, require a value for all keys of an operation before it writes the first."""
        if can_report_absence(self.caller):
            return
        for key in keys:
            self.get(key)
            yield

    def require_no_collection(self, name: bytes) -> Steps[None]:
        """On an incomplete node, reject the name of a hash or set, which could be deleted only in part."""
        for kind in COLLECTION_TYPES:
            if (yield from self.has_elements(kind, name)):
                check_complete(self.caller)

    def step(self, scan: Scan) -> list[View]:
        """Return the live keys of the next scan step. Raises ``OperationError`` on an incomplete node."""
        check_complete(self.caller)
        rows_before, bytes_before = scan.rows_read, scan.bytes_read
        views = scan.step(self.rows, self.wall_ms).views
        self.cost += 2 + scan.rows_read - rows_before + (scan.bytes_read - bytes_before) // BYTES_PER_COST
        return views

    def count_step(self, scan: Scan) -> int:
        """Like ``step``, but return only the number of live keys, which is cheaper."""
        check_complete(self.caller)
        rows_before = scan.rows_read
        count, _ = scan.count_step(self.rows, self.wall_ms)
        self.cost += 2 + (scan.rows_read - rows_before) // 2
        return count

    def charge_result(self, size: int, count: int = 1) -> None:
        """Account for items added to the result. Raises ``OperationError`` if it gets too large."""
        self.result_bytes += size + count * ITEM_BYTES
        if self.result_bytes > RESULT_BYTES_MAX:
            detail = (
                f"the result is larger than the limit of {RESULT_BYTES_MAX >> 20} MiB; ask for less at a"
                " time, for example with SCAN, HSCAN or SSCAN"
            )
            raise OperationError(Reason.VALUE_TOO_LARGE, detail)
        extra_bytes = self.result_bytes - self.reserved_bytes
        if extra_bytes >= RESERVATION_STEP_BYTES:
            if not self.try_reserve(extra_bytes):
                raise NoMemoryError
            self.reserved_bytes = self.result_bytes

    def write(self, changes: Sequence[Change], *, skips_changed: bool = False) -> list[Written | None]:
        """Stage changes, returning None for each no-op. Raises the first error among them.

        With ``skips_changed``, a failed precondition is not an error.
        """
        assert self._transaction is not None, "only a transaction can write"
        caller = self.caller
        changes = caller.permit.authorize(changes)
        self.cost += WRITE_COST * len(changes)
        if self.is_atomic:
            redis_keys = (self.locate(change.key) for change in changes)
            self.atomic_names.update(key.name for key in redis_keys if key is not None)
        outcomes = self._transaction.write(changes)
        if len(outcomes) == 1 and isinstance(only := outcomes[0], Written):
            self.staged.append(only)
            return [only]
        results: list[Written | None] = []
        error: KvGossipError | None = None
        for change, outcome in zip(changes, outcomes, strict=True):
            if isinstance(outcome, Written):
                self.staged.append(outcome)
                results.append(outcome)
                continue
            results.append(None)
            if isinstance(outcome, Rejected):
                if not (skips_changed and outcome.reason is RejectReason.PRECONDITION_FAILED):
                    error = error or rejection_error(caller, change.key, outcome)
            elif isinstance(outcome, Exception):
                error = error or outcome
        if error is not None:
            raise error
        return results

    def check_accepts_values(self) -> None:
        """Raise ``OperationError`` if the node rejects puts. Call it before deleting data to be replaced.

        A node with a full disk still accepts deletes, so it would remove the old data and then reject the
        new.
        """
        rejection = self.caller.node.replica.put_rejection()
        if rejection is not None:
            raise rejection_error(self.caller, Key(b""), rejection)

    def record_nx_write(self, key: Key, written: Written, expires_ms: int = 0) -> None:
        """Track a set-if-absent write, so that a conflict with another node can be detected."""
        self._nx_writes.append((key, written.dot, expires_ms))

    def record_replacement(self, key: Key, stamp: Stamp) -> None:
        """Log a write that replaces all types, so that older elements are removed if they arrive later."""
        assert self._transaction is not None, "only a transaction can write"
        if not self._held_replacements:
            self.caller.node.replaced_collections.log.append(key, stamp, self._transaction)
        else:
            self._held_replacements[-1].append((key, stamp))

    def all_or_nothing(self, steps: Steps[T]) -> Steps[T]:
        """Run an operation atomically, and undo its writes if it raises an error. Calls can be nested."""
        transaction = self._transaction
        assert transaction is not None, "only a transaction can write"
        self.is_atomic = True
        outcome_count, staged_count, nx_count = (
            len(transaction.outcomes),
            len(self.staged),
            len(self._nx_writes),
        )
        self._held_replacements.append([])
        transaction.savepoints.set_savepoint()
        try:
            result = yield from steps
        except Exception:
            while not transaction.savepoints.roll_back_some():
                yield
            del transaction.outcomes[outcome_count:], self.staged[staged_count:], self._nx_writes[nx_count:]
            self._has_seen_marker = False
            raise
        finally:
            transaction.savepoints.release_savepoint()
            replacements = self._held_replacements.pop()
        for key, stamp in replacements:
            self.record_replacement(key, stamp)
            yield
        return result

    @property
    def undoable_bytes(self) -> int:
        """The approximate memory use of what the running ``all_or_nothing`` operation has written."""
        assert self._transaction is not None, "only a transaction can write"
        return self._transaction.savepoints.memory_since_savepoint()

    def _wall_ms(self) -> int:
        return self.wall_ms
