"""The frontiers of a node: the one in effect at it, and the latest one that it has heard of.

A node takes a frontier over once its committed clock covers all that the frontier asks for. Until then it is
*behind*: it may hold what all others have deleted and forgotten. So it opens its exchanges itself, says that
it is behind, and its peer judges what it brings (``model/gc/resurrection.py``).

The first frontier, which forgets nothing, is in effect from the first start on. Rows that were written before
that, by an earlier release, get their dues now (``model/gc/deadline.py``).

While its peers remove such rows, a node is *judged*: some are gone already, and others are still there. What
it shows then, no other node shows before it has the later frontier.

A node that may have lost rows begins anew: it is behind, and its clock is made of the rows that are left. The
old clock would speak for the lost ones, and this node would take them for deleted.
"""

from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store

META_GC_HORIZON = "frontier"
META_LATEST_GC_HORIZON = "frontier-heard"
META_DROPPING_STALE_ROWS = "judged"
"""There while this node is judged."""


class GcHorizonState:
    """What this node may forget. ``effective`` and ``heard`` are the same unless it is behind."""

    def __init__(self, store: Store, group_commit: GroupCommit, *, lost_rows: bool) -> None:
        """``lost_rows``: the store may lack some that it held.

        Raises ``EncodingError`` for a garbled record.
        """
        self._group_commit = group_commit
        stored = _read_horizon(store, META_GC_HORIZON)
        self.effective = stored or INITIAL_HORIZON
        self.latest = _read_horizon(store, META_LATEST_GC_HORIZON) or self.effective
        if self.latest.id <= self.effective.id:
            self.latest = self.effective
        self._has_dropped_stale_rows = store.get_meta(META_DROPPING_STALE_ROWS) is not None
        self._is_reset_pending = lost_rows
        """True until it is durable that this node may forget nothing before it has seen everything again."""
        if lost_rows:
            self.effective = self.latest if self.latest == INITIAL_HORIZON else INITIAL_HORIZON
            group_commit.reset_node_clock()
        group_commit.hlc.set_gc_floor(self.latest.until)
        if stored is None and store.tree.root.row_count:
            group_commit.gc_index.start_rebuild()  # release 0.1.0 has left rows without
        if lost_rows or stored is None:
            self.stage()

    # -- queries

    @property
    def effective_id(self) -> int:
        """Names the frontier in effect. Nodes with the same one have forgotten the same."""
        return self.effective.id

    @property
    def number(self) -> int:
        return self.latest.number

    @property
    def until(self) -> Stamp:
        return self.effective.until

    @property
    def is_behind(self) -> bool:
        """True if others have forgotten what this node may still hold."""
        return self.latest is not self.effective

    @property
    def latest_id(self) -> int:
        return self.latest.id

    @property
    def is_dropping_stale_rows(self) -> bool:
        """True while others have removed a part of what they had deleted and forgotten, and maybe not all."""
        return self._has_dropped_stale_rows and self.is_behind

    def can_collect(self, entry: Entry) -> bool:
        """True if ``entry`` is a tombstone that nobody needs any more."""
        return self.effective.can_collect(entry)

    # -- inputs

    def observe(self, gc_horizon: GcHorizon) -> None:
        """A frontier is in effect somewhere, or was agreed on."""
        if gc_horizon.id > self.latest.id:
            self.latest = gc_horizon
            self._group_commit.stage_meta(META_LATEST_GC_HORIZON, gc_horizon.encode())
            self._group_commit.hlc.set_gc_floor(gc_horizon.until)
            self._group_commit.hlc.raise_to(gc_horizon.until)
            self._adopt_if_covered()

    def handle_stale_row(self) -> None:
        """A peer has found something dead that this node holds."""
        if self.is_behind and not self._has_dropped_stale_rows:
            self._has_dropped_stale_rows = True
            self._stage_stale_rows_flag()

    def handle_committed(self) -> None:
        """The committed clock may have grown."""
        self._is_reset_pending = False
        if self.is_behind:
            self._adopt_if_covered()

    def _adopt_if_covered(self) -> None:
        """Take over the frontier that was heard of, if this node has seen enough."""
        latest = self.latest
        if latest is self.effective or not self._group_commit.committed_clock.includes(latest.seen):
            return
        self.effective = latest
        self._group_commit.stage_meta(META_GC_HORIZON, latest.encode())
        if self._has_dropped_stale_rows:
            self._has_dropped_stale_rows = False
            self._stage_stale_rows_flag()

    def stage(self) -> None:
        """Write the records again, after a commit that failed."""
        self._group_commit.stage_meta(META_GC_HORIZON, self.effective.encode())
        self._group_commit.stage_meta(META_LATEST_GC_HORIZON, self.latest.encode())
        self._stage_stale_rows_flag()
        if self._is_reset_pending:
            self._group_commit.gc_index.start_rebuild()
        else:
            self._group_commit.gc_index.stage()

    def check_invariants(self) -> None:
        effective, latest = self.effective, self.latest
        has_seen = self._group_commit.committed_clock.includes(effective.seen)
        assert has_seen, "a frontier is in effect that this node has not seen all of"
        assert latest.id >= effective.id, "a node cannot be behind an earlier frontier"
        assert self.is_behind or not self._has_dropped_stale_rows, "only a node that is behind is judged"

    def _stage_stale_rows_flag(self) -> None:
        self._group_commit.stage_meta(
            META_DROPPING_STALE_ROWS, b"\1" if self._has_dropped_stale_rows else None
        )


def _read_horizon(store: Store, name: str) -> GcHorizon | None:
    data = store.get_meta(name)
    if data is None:
        return None
    try:
        return GcHorizon.decode(data)
    except EncodingError as error:
        raise EncodingError(f"the record {name!r} in the data directory is corrupt: {error}") from None
