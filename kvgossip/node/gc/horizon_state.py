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
from kvgossip.model.gc.horizon import FIRST, GcHorizon
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store

META_FRONTIER = "frontier"
META_HEARD = "frontier-heard"
META_JUDGED = "judged"
"""There while this node is judged."""


class GcHorizonState:
    """What this node may forget. ``effective`` and ``heard`` are the same unless it is behind."""

    def __init__(self, store: Store, staging: GroupCommit, *, lost_rows: bool) -> None:
        """``lost_rows``: the store may lack some that it held.

        Raises ``EncodingError`` for a garbled record.
        """
        self._staging = staging
        kept = _read(store, META_FRONTIER)
        self.effective = kept or FIRST
        self.heard = _read(store, META_HEARD) or self.effective
        if self.heard.name <= self.effective.name:
            self.heard = self.effective
        self._was_judged = store.get_meta(META_JUDGED) is not None
        self._begins_anew = lost_rows
        """True until it is durable that this node may forget nothing before it has seen everything again."""
        if lost_rows:
            self.effective = self.heard if self.heard == FIRST else FIRST
            staging.begin_clock_anew()
        staging.stamps.note_forgotten(self.heard.until)
        if kept is None and store.tree.root.row_count:
            staging.dues.begin()  # release 0.1.0 has left rows without
        if lost_rows or kept is None:
            self.stage()

    # -- queries

    @property
    def name(self) -> int:
        """Names the frontier in effect. Nodes with the same one have forgotten the same."""
        return self.effective.name

    @property
    def number(self) -> int:
        return self.heard.number

    @property
    def until(self) -> Stamp:
        return self.effective.until

    @property
    def is_behind(self) -> bool:
        """True if others have forgotten what this node may still hold."""
        return self.heard is not self.effective

    @property
    def heard_name(self) -> int:
        return self.heard.name

    @property
    def is_judged(self) -> bool:
        """True while others have removed a part of what they had deleted and forgotten, and maybe not all."""
        return self._was_judged and self.is_behind

    def retires(self, entry: Entry) -> bool:
        """True if ``entry`` is a tombstone that nobody needs any more."""
        return self.effective.retires(entry)

    # -- inputs

    def hear(self, frontier: GcHorizon) -> None:
        """A frontier is in effect somewhere, or was agreed on."""
        if frontier.name > self.heard.name:
            self.heard = frontier
            self._staging.stage_meta(META_HEARD, frontier.encode())
            self._staging.stamps.note_forgotten(frontier.until)
            self._staging.stamps.raise_to(frontier.until)
            self._look()

    def handle_verdict(self) -> None:
        """A peer has found something dead that this node holds."""
        if self.is_behind and not self._was_judged:
            self._was_judged = True
            self._stage_judged()

    def handle_committed(self) -> None:
        """The committed clock may have grown."""
        self._begins_anew = False
        if self.is_behind:
            self._look()

    def _look(self) -> None:
        """Take over the frontier that was heard of, if this node has seen enough."""
        heard = self.heard
        if heard is self.effective or not self._staging.committed_clock.includes(heard.seen):
            return
        self.effective = heard
        self._staging.stage_meta(META_FRONTIER, heard.encode())
        if self._was_judged:
            self._was_judged = False
            self._stage_judged()

    def stage(self) -> None:
        """Write the records again, after a commit that failed."""
        self._staging.stage_meta(META_FRONTIER, self.effective.encode())
        self._staging.stage_meta(META_HEARD, self.heard.encode())
        self._stage_judged()
        if self._begins_anew:
            self._staging.dues.begin()
        else:
            self._staging.dues.stage()

    def check_invariants(self) -> None:
        effective, heard = self.effective, self.heard
        has_seen = self._staging.committed_clock.includes(effective.seen)
        assert has_seen, "a frontier is in effect that this node has not seen all of"
        assert heard.name >= effective.name, "a node cannot be behind an earlier frontier"
        assert self.is_behind or not self._was_judged, "only a node that is behind is judged"

    def _stage_judged(self) -> None:
        self._staging.stage_meta(META_JUDGED, b"\1" if self._was_judged else None)


def _read(store: Store, name: str) -> GcHorizon | None:
    data = store.get_meta(name)
    if data is None:
        return None
    try:
        return GcHorizon.decode(data)
    except EncodingError as error:
        raise EncodingError(f"the record {name!r} in the data directory is corrupt: {error}") from None
