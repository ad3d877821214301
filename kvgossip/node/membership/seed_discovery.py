"""The search for a cluster: what the seeds of a node may still lead to.

A new node *looks for its cluster*. It joins the first one that holds data and answers at a seed, and is
*settled* from then on: its other seeds may belong to other clusters. A node that others have joined is
settled once all its seeds have answered as members, and there is data. Until then the halves of a new cluster
that was cut apart at its first start still find together.

The seeds of a settled node lead to its own cluster, and take in whoever looks for one or holds nothing. Those
of a directory from a backup take in nobody: they may belong to a cluster in which somebody wants to try the
backup.
"""

from collections.abc import Callable, Collection, Sequence
from enum import Enum

from kvgossip.model.ids import Address
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Search

META_SEARCH = "search"
BEHIND_MAX = 1_024


class SearchRecord(Enum):
    """What the data directory keeps of it."""

    NEW = b"new"
    SETTLED = b"settled"
    PARTED = b"parted"
    """It was made of a backup."""


class SeedSearch:
    """The seeds of this node, and whether they may still join it to another cluster."""

    def __init__(self, store: Store, staging: GroupCommit, *, knows_others: Callable[[], bool]) -> None:
        """``knows_others``: True once this node has met a member."""
        self._staging = staging
        self._knows_others = knows_others
        self._seeds: Sequence[Address] = ()
        self._behind: dict[Address, Address] = {}
        """What the node at a seed advertises, if that is another address."""
        self._met: set[Address] = set()
        """Where members have answered in this start."""
        kept = store.get_meta(META_SEARCH)
        if kept in [record.value for record in SearchRecord]:
            self._record = SearchRecord(kept)
        else:  # of an earlier release
            self._record = SearchRecord.SETTLED if knows_others() else SearchRecord.NEW
            self.stage()

    # -- queries

    @property
    def seeds(self) -> Sequence[Address]:
        return self._seeds

    @property
    def was_written(self) -> bool:
        """True if this node has ever held a write. Its cluster may be empty now and then."""
        return bool(self._staging.committed_clock.ranges)

    @property
    def is_over(self) -> bool:
        """True if the seeds of this node join it to no other cluster any more."""
        return self._record is not SearchRecord.NEW

    @property
    def takes_in(self) -> bool:
        """True if its seeds may at least bring nodes to its own cluster."""
        return self._record is not SearchRecord.PARTED

    @property
    def state(self) -> Search:
        """What a Hello says of it."""
        if self.is_over:
            return Search.SETTLED
        return Search.LOOKING if self._has_unmet_seeds() else Search.ALONE

    def leads_to(self, address: Address) -> bool:
        """True if a seed leads to the node that advertises ``address``."""
        return self.is_among(address, self._seeds)

    def is_among(self, address: Address, dialled: Sequence[Address]) -> bool:
        """True if the node that advertises ``address`` is reached at one of ``dialled``."""
        return address in dialled or any(self._behind.get(name) == address for name in dialled)

    def seeds_other_than(self, advertised: Collection[Address]) -> list[Address]:
        """The seeds that are not known to lead to a node that advertises one of these addresses."""
        return self.other_than(self._seeds, advertised)

    def other_than(self, dialled: Sequence[Address], advertised: Collection[Address]) -> list[Address]:
        """Those of ``dialled`` that are not known to lead to a node that advertises one of ``advertised``."""
        return [s for s in dialled if s not in advertised and self._behind.get(s) not in advertised]

    # -- inputs

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        self._seeds = tuple(seeds)

    def note_advertised(self, dialled: Address, advertised: Address) -> None:
        """The node that was reached at ``dialled`` calls itself ``advertised``."""
        self._behind[dialled] = advertised
        if len(self._behind) > BEHIND_MAX:
            del self._behind[next(iter(self._behind))]

    def note_met(self, address: Address) -> None:
        """A member of this node's cluster answers at ``address``."""
        if not self.is_over:
            self._met.add(address)

    def look(self) -> None:
        """See whether it is over. To be called after every input."""
        if self.is_over or not self.was_written or not self._knows_others():
            return
        if not self._has_unmet_seeds():
            self.settle()

    def settle(self) -> None:
        """This node belongs to a cluster that holds data."""
        if not self.is_over:
            self._record = SearchRecord.SETTLED
            self._met.clear()
            self.stage()

    def stage(self) -> None:
        """Write the record with the next batch."""
        self._staging.stage_meta(META_SEARCH, self._record.value)

    def check_invariants(self) -> None:
        assert not (self.is_over and self._met), "a node that has found its cluster looks for it"
        assert len(self._behind) <= BEHIND_MAX

    def _has_unmet_seeds(self) -> bool:
        return bool(self.seeds_other_than(self._met))
