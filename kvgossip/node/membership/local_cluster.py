"""Stores the identity of this node's cluster, and replaces it when the node joins another cluster.

An identity is a cluster ID plus the key of the Merkle tree's hashes (``digest_seed``). Every new node creates
its own, so joining a cluster means *adopting* that cluster's identity. ``cluster_check.py`` decides when to
adopt one, and this module carries the decision out.

For example, a new node A contacts its seed B, whose cluster has data:

1. ``plan_adoption`` notes B's identity. B is A's *introducer*.
2. ``apply_adoption`` rehashes the store, and adds the identity to the next disk commit. This step waits until
   no commit is in flight, because such a commit has hashes under the old key.
3. Once the identity is on disk, ``take_peers_to_notify`` returns the peers to repeat the handshake with. Each
   of them then decides whether to adopt the identity too.

Because B's cluster has data, step 2 has two more effects. Node A *settles*: its other seeds can
no longer lead it into a different cluster. It also records a ``Join``, which makes it copy the data
(``node/lifecycle/bootstrap.py``).

A node can also settle without an adoption: once it has data and peers and all of its seeds have responded, or
to keep its identity in a merge with a much smaller cluster.
"""

from collections.abc import Iterable
from random import Random
from typing import NamedTuple

from kvgossip.errors import StoreError
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.identity_precedence import Contender, is_older
from kvgossip.node.membership.introducer import Introducer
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


class Join(NamedTuple):
    """A switch to another cluster, whose data this node must now copy."""

    introducer: Introducer
    may_have_clients: bool
    """True if clients probably rely on this node already, so that it should keep serving while it copies."""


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
        self.unhandled_join: Join | None = None
        """The last join, until the bootstrap takes it."""
        self.has_joined = False
        """True if there has been a ``Join`` since startup."""
        self.has_adopted_identity_with_data = False
        """True if this node has adopted the ID, or the hash key, of a cluster with data since startup."""
        self._former_id = store.get_meta(META_FORMER_CLUSTER)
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
        """True from the decision to adopt an identity until that identity is durable."""
        return self._planned is not None or bool(self._peers_to_notify)

    @property
    def is_adoption_planned(self) -> bool:
        return self._planned is not None

    @property
    def is_next_step_ready(self) -> bool:
        """True if step 2 or step 3 is outstanding, and no longer has to wait for the disk."""
        if self._planned is not None:
            return not self._group_commit.is_writing and not self._group_commit.is_locked
        return bool(self._peers_to_notify) and not self._group_commit.is_meta_staged(META_CLUSTER)

    @property
    def is_joining_data_while_empty(self) -> bool:
        """True if the planned adoption takes this empty node into its first cluster with data."""
        is_empty = not self._discovery.is_settled and not self._discovery.has_ever_had_data
        return is_empty and self._is_joining_data

    def as_contender(self) -> Contender:
        """Describe this node for the choice between two identities. A planned adoption counts as done."""
        identity = self.identity if self._planned is None else self._planned.identity
        if self._discovery.is_settled or self._is_joining_data:
            return Contender(identity, DiscoveryState.SETTLED, has_data=True)
        return Contender(identity, self._discovery.state, has_data=self._discovery.has_ever_had_data)

    def was_introduced_by(self, replica: ReplicaId) -> bool:
        return self._introducer is not None and self._introducer.replica == replica

    def will_notify(self, address: Address) -> bool:
        return address in self._peers_to_notify

    # -- the steps of an adoption

    def plan_adoption(self, identity: ClusterIdentity, peer: Introducer, *, has_data: bool) -> None:
        """Step 1: decide to adopt the identity of ``peer``, in place of any that was planned before."""
        self._planned = _Adoption(identity, has_data or self._is_joining_data)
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
                self._store.reseed(adopted.digest_seed)
            except StoreError as error:
                self._effects.log("cluster-not-joined", reason=str(error))
                self._peers_to_notify.clear()
                return
            self._group_commit.handle_reseeded()
        if has_data:
            if adopted.id != self.identity.id:
                self._record_join(adopted)
            self.has_adopted_identity_with_data = True
            self._discovery.settle()
        self.identity = adopted
        self.stage()

    def take_peers_to_notify(self) -> set[Address]:
        """Step 3: finish the adoption, and return the peers that must learn of it."""
        peers, self._peers_to_notify = self._peers_to_notify, set()
        return peers

    def take_join(self) -> Join:
        join, self.unhandled_join = self.unhandled_join, None
        assert join is not None
        return join

    def stage(self) -> None:
        """Add the cluster's metadata records to the next commit."""
        self._group_commit.stage_meta(META_CLUSTER, ClusterRecord(self.name, self.identity).encode())
        if self._former_id is not None:
            self._group_commit.stage_meta(META_FORMER_CLUSTER, self._former_id)
        self._discovery.stage()

    def check_invariants(self) -> None:
        self._discovery.check_invariants()
        is_consistent = self._discovery.is_settled or not self.has_adopted_identity_with_data
        assert is_consistent, "the node has joined a cluster with data but is not settled"

    # -- details

    @property
    def _is_joining_data(self) -> bool:
        return self._planned is not None and self._planned.has_data

    def _record_join(self, adopted: ClusterIdentity) -> None:
        assert self._introducer is not None
        # Two copying nodes must not wait for each other's copy, so note whether the introducer was in the
        # cluster before this node.
        introducer = self._introducer._replace(joined_first=not self._is_returning_to(adopted))
        # Data alone proves little, because even a node that has just started may have accepted some writes.
        is_established = self._discovery.is_settled or is_older(self.identity, than=adopted)
        may_have_clients = self._discovery.has_ever_had_data and is_established
        self.unhandled_join = Join(introducer, may_have_clients)
        self.has_joined = True
        if not self._discovery.is_settled:
            self._former_id = self.identity.id

    def _is_returning_to(self, adopted: ClusterIdentity) -> bool:
        """Return True if this node had the ID before, so that its introducer may have joined through it.

        In a merge, a settled node keeps its ID against an unsettled one. If both are settled, the older ID
        wins. That can lead a node back:

        1. B joins A, so both have A's ID X. Neither has settled.
        2. A meets a settled cluster, and adopts its younger ID Y. B gains data, and settles on X.
        3. The two clusters merge. The older X wins, and B introduces A to it.

        One former ID is enough, because a settled node moves only to older IDs.
        """
        return adopted.id == self._former_id
