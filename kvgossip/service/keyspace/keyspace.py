"""One Redis client's access to the store. Every operation of this package takes a ``Keyspace``.

``resp/pipeline.py`` executes a client's commands in *runs*, roughly like this::

    keyspace.begin_run(transaction)
    while keyspace.cost < RUN_COST:
        next(steps)
    ...                          # the node commits the transaction, and serves other clients
    keyspace.on_committed()

An unfinished operation continues in the next run, so ``rows`` and ``wall_ms`` can change at a ``yield``.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import visible_value
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.interface.results import Written
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.reads.view import RowSource, View, read_view
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import can_report_absence, check_complete
from kvgossip.service.errors import OperationError, Reason

type Steps[T] = Generator[None, None, T]

BYTES_PER_COST = 4 << 10
"""Handling this many bytes of a value costs as much as reading one row."""


@dataclass(slots=True)
class UncommittedWrites:
    """The client's writes in the open transaction."""

    writes: list[Written] = field(default_factory=list)
    nx_writes: list[tuple[Key, Dot, int]] = field(default_factory=list)
    """The key, dot and expiry time of each set-if-absent write, to detect a conflict with a peer's."""
    atomic_names: set[bytes] = field(default_factory=set)
    """The names that atomic commands have written. Another client's paused read of them must restart."""
    replacements: list[list[tuple[Key, Timestamp]]] = field(default_factory=list)
    """For each open savepoint, the arguments of the postponed ``staging.record_replacement`` calls."""


class Keyspace:
    def __init__(self, caller: Caller) -> None:
        # The state of the connection.
        self.caller = caller
        self.database = 0
        self.has_seen_database_marker = False
        """Caches a positive result of ``naming.has_used_databases``."""
        self.written_ranges: dict[ReplicaId, tuple[int, int]] = {}
        """For WAIT: by writer ID, the counters of the first and the last durable write of this client."""
        self.run_count = 0
        """Lets an operation detect that a new run has begun, so its earlier reads may be outdated."""

        # The state of the current run, which ``begin_run`` resets.
        self.transaction: Transaction | None = None
        self.rows: RowSource = caller.node.replica.rows
        self.wall_ms = 0
        self.cost = 0
        self.is_incomplete = False
        """True if the node was incomplete when the transaction began. Cached because every SET reads it."""
        self.uncommitted = UncommittedWrites()

        # The state of the current command, which the pipeline resets.
        self.result = ResultBudget()
        self.is_atomic = False
        """Set by a command whose steps must all share one transaction, such as EXEC or a script."""

    def begin_run(self, transaction: Transaction | None = None) -> None:
        """Start a run in ``transaction``, or a read-only one on the committed rows."""
        self.transaction = transaction
        self.cost = 0
        self.uncommitted.writes.clear()
        self.uncommitted.atomic_names.clear()
        self.run_count += 1
        self.uncommitted.nx_writes.clear()
        if transaction is None:
            self.rows, self.wall_ms = self.caller.rows, self.caller.wall_ms()
        else:
            self.rows, self.wall_ms = transaction.rows, transaction.wall_ms
            self.is_incomplete = self.caller.node.replica.bootstrap.is_incomplete

    def on_committed(self) -> None:
        """Record that the last transaction is durable."""
        for written in self.uncommitted.writes:
            writer, counter = written.dot
            first_counter, _ = self.written_ranges.get(writer, (counter, counter))
            self.written_ranges[writer] = (first_counter, counter)
        for nx_write in self.uncommitted.nx_writes:
            self.caller.node.nx_conflicts.track(*nx_write)
        self.uncommitted.nx_writes.clear()
        self.uncommitted.atomic_names.clear()
        self.rows = self.caller.node.replica.rows  # an idle client must not keep its transaction in memory
        self.transaction = None

    @property
    def clock(self) -> NodeClock:
        """The version vector of ``rows``."""
        return (
            self.caller.node.replica.group_commit.committed_clock
            if self.transaction is None
            else self.transaction.clock()
        )

    @contextmanager
    def using(self, database: int) -> Iterator[None]:
        previous, self.database = self.database, database
        try:
            yield
        finally:
            self.database = previous

    # -- reading rows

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

    def _wall_ms(self) -> int:
        return self.wall_ms


# -- the memory of a result


RESULT_BYTES_MAX = 64 << 20
"""The size limit of one operation's result, including ``ITEM_BYTES`` of overhead per item."""
ITEM_BYTES = 64
RESERVATION_STEP_BYTES = 256 << 10
"""A result asks for memory each time that it has grown by this much."""


class NoMemoryError(OperationError):
    """The result does not fit in the memory budget at present."""

    def __init__(self) -> None:
        detail = "other clients' large commands and replies have used up this node's memory budget; try again"
        super().__init__(Reason.OVERLOADED, detail)


class ResultBudget:
    """The memory use of a command's result, limited by itself and by the budget that all clients share."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self.reserved_bytes = 0
        """How much of the node's shared budget the result has been granted."""
        self.try_reserve: Callable[[int], bool] = lambda _extra_bytes: True
        """Asks for more of the shared budget. A connection installs its own function here."""

    def charge(self, size: int, count: int = 1) -> None:
        """Account for items added to the result. Raises ``OperationError`` if it gets too large."""
        self.size_bytes += size + count * ITEM_BYTES
        if self.size_bytes > RESULT_BYTES_MAX:
            detail = (
                f"the result is larger than the limit of {RESULT_BYTES_MAX >> 20} MiB; ask for less at a"
                " time, for example with SCAN, HSCAN or SSCAN"
            )
            raise OperationError(Reason.VALUE_TOO_LARGE, detail)
        extra_bytes = self.size_bytes - self.reserved_bytes
        if extra_bytes >= RESERVATION_STEP_BYTES:
            if not self.try_reserve(extra_bytes):
                raise NoMemoryError
            self.reserved_bytes = self.size_bytes
