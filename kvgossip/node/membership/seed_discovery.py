"""Seed discovery: tracks whether a node's seeds may still lead it into another cluster.

A node normally settles in one of two ways:

* It joins a cluster that has data.
* It has data and peers, and no seed is *silent*: each has responded, and was accepted into the same cluster.
  Waiting for all seeds lets the halves of a cluster that started during a network partition still merge.

A settled node still contacts its seeds, and lets one that is empty or still looking for a cluster join its
own. A node restored from a backup counts as settled, but lets no seed join: an operator may only be testing
the backup, with seeds that belong to a live cluster.

A seed is *dialed* at its configured address, such as a DNS name, but the node there may *advertise* a
different one. Members are known by their advertised addresses, so the queries translate between the two.
"""

from collections.abc import Collection, Sequence
from enum import Enum

from kvgossip.model.ids import Address
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import DiscoveryState

META_DISCOVERY = "search"
ADVERTISED_MAX = 1_024
"""How many pairs of dialed and advertised address are remembered. The oldest is evicted."""


class DiscoveryRecord(Enum):
    NEW = b"new"
    """Not settled: a seed may still lead this node into another cluster."""
    SETTLED = b"settled"
    RESTORED = b"parted"
    """The data directory was restored from a backup."""


class SeedDiscovery:
    def __init__(self, store: Store, group_commit: GroupCommit, table: MemberTable) -> None:
        self._group_commit = group_commit
        self._table = table
        self.seeds: Sequence[Address] = ()
        self._advertised_by_dialed: dict[Address, Address] = {}
        self._responded: set[Address] = set()
        """The addresses at which members have responded since startup."""
        stored = store.get_meta(META_DISCOVERY)
        if stored in [record.value for record in DiscoveryRecord]:
            self._record = DiscoveryRecord(stored)
        else:  # the directory is new, or from a release that wrote no record
            self._record = DiscoveryRecord.SETTLED if table.peers else DiscoveryRecord.NEW
            self.stage()

    # -- queries

    @property
    def has_ever_had_data(self) -> bool:
        """True if this node has ever stored a write, even if it is empty now."""
        return bool(self._group_commit.committed_clock.ranges)

    @property
    def is_settled(self) -> bool:
        return self._record is not DiscoveryRecord.NEW

    @property
    def is_restored(self) -> bool:
        return self._record is DiscoveryRecord.RESTORED

    @property
    def state(self) -> DiscoveryState:
        if self.is_settled:
            return DiscoveryState.SETTLED
        return DiscoveryState.LOOKING if self._has_silent_seeds() else DiscoveryState.ALONE

    def is_seed(self, address: Address) -> bool:
        """True if a seed leads to the node that advertises ``address``."""
        return self.is_among(address, self.seeds)

    def is_among(self, address: Address, dialed: Sequence[Address]) -> bool:
        """Return True if dialing one of ``dialed`` reaches the node that advertises ``address``."""
        return address in dialed or any(
            self._advertised_by_dialed.get(target) == address for target in dialed
        )

    def seeds_other_than(self, advertised: Collection[Address]) -> list[Address]:
        """The seeds that are not known to lead to a node that advertises one of these addresses."""
        return self.other_than(self.seeds, advertised)

    def other_than(self, dialed: Sequence[Address], advertised: Collection[Address]) -> list[Address]:
        """Return the addresses in ``dialed`` that are not known to lead to one in ``advertised``."""
        return [
            s for s in dialed if s not in advertised and self._advertised_by_dialed.get(s) not in advertised
        ]

    # -- inputs

    def record_advertised(self, dialed: Address, advertised: Address) -> None:
        self._advertised_by_dialed[dialed] = advertised
        if len(self._advertised_by_dialed) > ADVERTISED_MAX:
            del self._advertised_by_dialed[next(iter(self._advertised_by_dialed))]

    def record_member(self, address: Address) -> None:
        """Record that a member of this cluster has responded at ``address``."""
        if not self.is_settled:
            self._responded.add(address)

    def settle_if_done(self) -> None:
        """Settle if this node has data and members, and all seeds responded. Call after every input."""
        if self.is_settled or not self.has_ever_had_data or not self._table.peers:
            return
        if not self._has_silent_seeds():
            self.settle()

    def settle(self) -> None:
        """Commit this node to its current cluster, which has data."""
        if not self.is_settled:
            self._record = DiscoveryRecord.SETTLED
            self._responded.clear()
            self.stage()

    def stage(self) -> None:
        self._group_commit.stage_meta(META_DISCOVERY, self._record.value)

    def check_invariants(self) -> None:
        assert not (self.is_settled and self._responded), "a settled node still tracks seed responses"
        assert len(self._advertised_by_dialed) <= ADVERTISED_MAX

    def _has_silent_seeds(self) -> bool:
        return bool(self.seeds_other_than(self._responded))
