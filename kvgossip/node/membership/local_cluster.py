"""Stores the identity of this node's cluster, and replaces it when the node joins another cluster.

An identity is a cluster ID plus the key of the Merkle tree's hashes (``digest_seed``). Every new node creates
its own, so joining a cluster means *adopting* that cluster's identity. ``cluster_check.py`` decides when to
adopt one, and this module carries the decision out.

For example, a new node A contacts its seed node B, whose cluster has data:

1. ``plan_adoption`` notes B's identity. B is A's *introducer*.
2. ``apply_adoption`` rehashes the store, and adds the identity to the next disk commit. This step waits until
   no commit is in flight, because such a commit has hashes under the old key.
3. Once the identity is on disk, ``take_peers_to_notify`` returns the peers to repeat the handshake with. Each
   of them then decides whether to adopt the identity too.

Because B's cluster has data, step 2 also *settles* A: its other seed nodes can no longer lead it into a
different cluster. And it records a join (``join_history.py``), which makes A copy that data.
"""

from collections.abc import Iterable
from random import Random
from typing import NamedTuple

from kvgossip.errors import StoreError
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.identity_precedence import Contender
from kvgossip.node.membership.introducer import Introducer
from kvgossip.node.membership.join_history import JoinHistory
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire.messages import DiscoveryState

META_CLUSTER = "cluster"
META_FORMER_CLUSTER = "former-cluster"
"""The metadata record with the cluster ID that this node gave up when it settled."""


class _Adoption(NamedTuple):
    identity: ClusterIdentity
    has_data: bool
    """True if the cluster that this node is joining has data."""


class LocalCluster:
    """This node's cluster identity, and the adoption in progress, if any."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        effects: EffectQueue,
        discovery: SeedDiscovery,
        *,
        name: str,
        is_new: bool,
        rng: Random,
        wall_ms: int,
    ) -> None:
        """Load or create the cluster identity. ``is_new`` is True if the data directory was empty.

        Raises ``EncodingError`` if the record is corrupt.
        """
        self._store = store
        self._group_commit = group_commit
        self._effects = effects
        self._discovery = discovery
        self.name = name
        self._planned: _Adoption | None = None
        """The adoption that is between steps 1 and 2."""
        self._peers_to_notify: set[Address] = set()
        self._introducer: Introducer | None = None
        self.joins = JoinHistory(discovery, former_id=store.get_meta(META_FORMER_CLUSTER))
        self.is_newcomer = False
        """True if this node has adopted the ID or hash key of a cluster with data since startup.

        The bootstrap then expects that other peers have done the same, and lack the data too.
        """
        stored = store.get_meta(META_CLUSTER)
        if stored is not None:
            self.identity = ClusterRecord.decode(stored).identity
        else:
            # A directory of release 0.1.0 has data but no identity. It counts as older than any new cluster.
            created_ms = wall_ms if is_new else 0
            self.identity = ClusterIdentity.generate(rng, wall_ms=created_ms, digest_seed=store.digest_seed)
            self.stage()

    # -- queries

    @property
    def is_changing(self) -> bool:
        """True from step 1 to step 3."""
        return self._planned is not None or bool(self._peers_to_notify)

    @property
    def is_adoption_planned(self) -> bool:
        """True from step 1 to step 2."""
        return self._planned is not None

    @property
    def is_next_step_ready(self) -> bool:
        """True if step 2 or step 3 is outstanding, and no longer has to wait for the disk."""
        if self._planned is not None:
            return not self._group_commit.is_writing and not self._group_commit.is_locked
        return bool(self._peers_to_notify) and not self._group_commit.is_meta_staged(META_CLUSTER)

    @property
    def must_drop_members(self) -> bool:
        """True if the planned adoption takes this empty node into its first cluster with data.

        The members that it has met so far may be joining a different one.
        """
        is_empty = not self._discovery.is_settled and not self._discovery.has_ever_had_data
        return is_empty and self._planned_cluster_has_data

    def as_contender(self) -> Contender:
        """Describe this node for the choice between two identities. A planned adoption counts as done."""
        identity = self.identity if self._planned is None else self._planned.identity
        if self._discovery.is_settled or self._planned_cluster_has_data:
            return Contender(identity, DiscoveryState.SETTLED, has_data=True)
        return Contender(identity, self._discovery.state, has_data=self._discovery.has_ever_had_data)

    def was_introduced_by(self, replica: ReplicaId) -> bool:
        return self._introducer is not None and self._introducer.replica == replica

    def will_notify(self, address: Address) -> bool:
        return address in self._peers_to_notify

    # -- the steps of an adoption

    def plan_adoption(self, identity: ClusterIdentity, peer: Introducer, *, has_data: bool) -> None:
        """Step 1: decide to adopt the identity of ``peer``, in place of any that was planned before."""
        self._planned = _Adoption(identity, has_data or self._planned_cluster_has_data)
        if has_data:
            self._introducer = peer

    def notify_after_adoption(self, addresses: Iterable[Address]) -> None:
        self._peers_to_notify.update(addresses)

    def apply_adoption(self) -> None:
        """Step 2: switch to the planned identity. Abandon the adoption if the store cannot be rehashed."""
        assert self._planned is not None
        adopted, has_data = self._planned
        self._planned = None
        if adopted.digest_seed != self._store.digest_seed:
            try:
                self._store.reseed(adopted.digest_seed)  # rehashes every row
            except StoreError as error:
                self._effects.log("cluster-not-joined", reason=str(error))
                self._peers_to_notify.clear()
                return
            self._group_commit.handle_reseeded()
        if has_data:
            if adopted.id != self.identity.id:  # otherwise only the hash key changes
                assert self._introducer is not None
                self.joins.record(self._introducer, old=self.identity, new=adopted)
            self.is_newcomer = True
            self._discovery.settle()
        self.identity = adopted
        self.stage()

    def take_peers_to_notify(self) -> set[Address]:
        """Step 3: finish the adoption, and return the peers that must learn of it."""
        peers, self._peers_to_notify = self._peers_to_notify, set()
        return peers

    def stage(self) -> None:
        """Add the cluster's metadata records to the next commit."""
        self._group_commit.stage_meta(META_CLUSTER, ClusterRecord(self.name, self.identity).encode())
        if self.joins.former_id is not None:
            self._group_commit.stage_meta(META_FORMER_CLUSTER, self.joins.former_id)
        self._discovery.stage()

    def check_invariants(self) -> None:
        self._discovery.check_invariants()
        is_consistent = self._discovery.is_settled or not self.is_newcomer
        assert is_consistent, "the node has joined a cluster with data but is not settled"

    # -- details

    @property
    def _planned_cluster_has_data(self) -> bool:
        return self._planned is not None and self._planned.has_data
