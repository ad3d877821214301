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

A *shared* seed, such as a load balancer or a round-robin name, leads to different nodes at different times.
New nodes behind one can pair off, accept writes and settle as separate clusters. So a *founder*, which is a
node that had data before it settled, still merges with another cluster behind a seed that has also led to its
own. It does so only for ``FORMATION_MS`` after its cluster was created, and not after a restart, so a seed
that is later pointed at another cluster never merges two established ones.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum

from kvgossip.model.ids import Address
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import DiscoveryState

META_DISCOVERY = "search"
ADVERTISED_MAX = 1_024
"""How many pairs of dialed and advertised address are remembered. The oldest is evicted."""
FORMATION_MS = 600_000
TARGETS_PER_SEED_MAX = 256
"""How many addresses to which one configured seed has led are remembered. The oldest is evicted."""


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
        self._names: Mapping[Address, Address] = {}
        """The configured seed behind each address in ``seeds``, where the two differ."""
        self._targets: dict[Address, dict[Address, None]] = {}
        """For each configured seed, the ordered set of addresses to which it has led."""
        self._wall_ms = 0
        """When the seeds were last set, which happens every few seconds."""
        self._is_founder = False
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

    def is_behind_shared_seed(self, address: Address, *, cluster_created_ms: int) -> bool:
        """Return True if this node founded a cluster that is still forming, and a seed that has led to that
        cluster now leads to the node that advertises ``address``.
        """
        if not self._is_founder or abs(self._wall_ms - cluster_created_ms) >= FORMATION_MS:
            return False
        members = {self._table.local_member.peer, *(peer.address for peer in self._table.live())} - {address}
        return any(
            not members.isdisjoint(self._targets.get(self._names.get(seed, seed), ()))
            for seed in self.seeds
            if self.is_among(address, (seed,))
        )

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

    def set_seeds(self, seeds: Sequence[Address], names: Mapping[Address, Address], wall_ms: int) -> None:
        """An address that is in ``names`` but not in ``seeds`` leads to this node."""
        self.seeds, self._names, self._wall_ms = tuple(seeds), names, wall_ms
        for address, name in names.items():
            is_local = address not in seeds
            self._record_target(name, self._table.local_member.peer if is_local else self._target_of(address))

    def record_sender(self, address: Address) -> None:
        """Record that a node advertises ``address``, which therefore no longer leads to another one."""
        self._advertised_by_dialed.pop(address, None)

    def record_advertised(self, dialed: Address, advertised: Address) -> None:
        if dialed in self.seeds:
            self._record_target(self._names.get(dialed, dialed), advertised)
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
            self._is_founder = self.has_ever_had_data
            self._responded.clear()
            self.stage()

    def stage(self) -> None:
        self._group_commit.stage_meta(META_DISCOVERY, self._record.value)

    def check_invariants(self) -> None:
        assert not (self.is_settled and self._responded), "a settled node still tracks seed responses"
        assert len(self._advertised_by_dialed) <= ADVERTISED_MAX

    def _target_of(self, dialed: Address) -> Address:
        return self._advertised_by_dialed.get(dialed, dialed)

    def _record_target(self, name: Address, target: Address) -> None:
        targets = self._targets.setdefault(name, {})
        targets[target] = None
        if len(targets) > TARGETS_PER_SEED_MAX:
            del targets[next(iter(targets))]

    def _has_silent_seeds(self) -> bool:
        return bool(self.seeds_other_than(self._responded))
