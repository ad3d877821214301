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
from kvgossip.wire.messages import DiscoveryState

META_DISCOVERY = "search"
ADVERTISED_MAX = 1_024


class DiscoveryRecord(Enum):
    """What the data directory keeps of it."""

    NEW = b"new"
    SETTLED = b"settled"
    RESTORED = b"parted"
    """It was made of a backup."""


class SeedDiscovery:
    """The seeds of this node, and whether they may still join it to another cluster."""

    def __init__(self, store: Store, group_commit: GroupCommit, *, knows_members: Callable[[], bool]) -> None:
        """``knows_others``: True once this node has met a member."""
        self._group_commit = group_commit
        self._knows_members = knows_members
        self._seeds: Sequence[Address] = ()
        self._advertised_by_dialed: dict[Address, Address] = {}
        """What the node at a seed advertises, if that is another address."""
        self._responded: set[Address] = set()
        """Where members have answered in this start."""
        stored = store.get_meta(META_DISCOVERY)
        if stored in [record.value for record in DiscoveryRecord]:
            self._record = DiscoveryRecord(stored)
        else:  # of an earlier release
            self._record = DiscoveryRecord.SETTLED if knows_members() else DiscoveryRecord.NEW
            self.stage()

    # -- queries

    @property
    def seeds(self) -> Sequence[Address]:
        return self._seeds

    @property
    def has_ever_had_data(self) -> bool:
        """True if this node has ever held a write. Its cluster may be empty now and then."""
        return bool(self._group_commit.committed_clock.ranges)

    @property
    def is_settled(self) -> bool:
        """True if the seeds of this node join it to no other cluster any more."""
        return self._record is not DiscoveryRecord.NEW

    @property
    def admits_seeds(self) -> bool:
        """True if its seeds may at least bring nodes to its own cluster."""
        return self._record is not DiscoveryRecord.RESTORED

    @property
    def state(self) -> DiscoveryState:
        """What a Hello says of it."""
        if self.is_settled:
            return DiscoveryState.SETTLED
        return DiscoveryState.LOOKING if self._has_silent_seeds() else DiscoveryState.ALONE

    def leads_to(self, address: Address) -> bool:
        """True if a seed leads to the node that advertises ``address``."""
        return self.is_reached_via(address, self._seeds)

    def is_reached_via(self, address: Address, dialed: Sequence[Address]) -> bool:
        """True if the node that advertises ``address`` is reached at one of ``dialled``."""
        return address in dialed or any(
            self._advertised_by_dialed.get(target) == address for target in dialed
        )

    def seeds_other_than(self, advertised: Collection[Address]) -> list[Address]:
        """The seeds that are not known to lead to a node that advertises one of these addresses."""
        return self.other_than(self._seeds, advertised)

    def other_than(self, dialed: Sequence[Address], advertised: Collection[Address]) -> list[Address]:
        """Those of ``dialled`` that are not known to lead to a node that advertises one of ``advertised``."""
        return [
            s for s in dialed if s not in advertised and self._advertised_by_dialed.get(s) not in advertised
        ]

    # -- inputs

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        self._seeds = tuple(seeds)

    def record_advertised(self, dialed: Address, advertised: Address) -> None:
        """The node that was reached at ``dialled`` calls itself ``advertised``."""
        self._advertised_by_dialed[dialed] = advertised
        if len(self._advertised_by_dialed) > ADVERTISED_MAX:
            del self._advertised_by_dialed[next(iter(self._advertised_by_dialed))]

    def record_member(self, address: Address) -> None:
        """A member of this node's cluster answers at ``address``."""
        if not self.is_settled:
            self._responded.add(address)

    def settle_if_done(self) -> None:
        """See whether it is over. To be called after every input."""
        if self.is_settled or not self.has_ever_had_data or not self._knows_members():
            return
        if not self._has_silent_seeds():
            self.settle()

    def settle(self) -> None:
        """This node belongs to a cluster that holds data."""
        if not self.is_settled:
            self._record = DiscoveryRecord.SETTLED
            self._responded.clear()
            self.stage()

    def stage(self) -> None:
        """Write the record with the next batch."""
        self._group_commit.stage_meta(META_DISCOVERY, self._record.value)

    def check_invariants(self) -> None:
        assert not (self.is_settled and self._responded), "a node that has found its cluster looks for it"
        assert len(self._advertised_by_dialed) <= ADVERTISED_MAX

    def _has_silent_seeds(self) -> bool:
        return bool(self.seeds_other_than(self._responded))
