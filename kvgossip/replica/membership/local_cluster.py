"""Stores the identity of this node's cluster, and replaces it when the node adopts another.

An adoption has three steps:

1. ``plan_adoption`` notes the peer's identity.
2. ``apply_adoption`` rehashes the store, and stages the identity. This step waits until no commit is in
   flight, because such a commit has hashes under the old key. If the cluster has data, it also settles this
   node and records a ``Join``, which starts the bootstrap. A large store is rehashed beforehand, by a commit
   (``begin_rehash_if_long``), so that the node keeps responding. After a crash, the identity on disk decides
   which key the store is opened with.
3. Once the identity is on disk, ``take_peers_to_notify`` returns the peers to repeat the handshake with. Each
   of them then decides whether to adopt the identity too.
"""

from collections.abc import Iterable
from random import Random
from typing import NamedTuple

from kvgossip.errors import StoreError
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.interface.effects import EffectQueue
from kvgossip.replica.membership.seed_discovery import SeedDiscovery
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire.messages import DiscoveryState

META_CLUSTER = "cluster"
META_FORMER_CLUSTER = "former-cluster"
"""The metadata record with the cluster ID that this node gave up when it settled."""
INLINE_REHASH_ROWS_MAX = 1_024
"""A store up to this size is rehashed on the replica's thread, in about 10 ms."""


class _Adoption(NamedTuple):
    identity: ClusterIdentity
    has_data: bool


class LocalCluster:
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
        self._requested_seed: int | None = None
        """The seed of the rehash that was left to a commit, until its outcome is examined."""
        self._peers_to_notify: set[Address] = set()
        self._introducer: Introducer | None = None
        self._former_id = store.get_meta(META_FORMER_CLUSTER)
        """The ID that this node gave up in the join that settled it (see ``_record_join``)."""
        self._unhandled_join: Join | None = None
        self.has_joined_since_startup = False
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
            commits = self._group_commit
            return not (commits.is_writing or commits.is_locked or commits.is_rehashing)
        return bool(self._peers_to_notify) and not self._group_commit.is_meta_staged(META_CLUSTER)

    @property
    def must_drop_members(self) -> bool:
        """True if the planned adoption takes this empty node into its first cluster with data.

        The members that it has met so far may be joining a different one.
        """
        is_empty = not self._discovery.is_settled and not self._discovery.has_ever_had_data
        return is_empty and self._planned_cluster_has_data

    @property
    def next_identity(self) -> ClusterIdentity:
        """The identity that this node has once any planned adoption is done."""
        return self.identity if self._planned is None else self._planned.identity

    def as_contender(self) -> Contender:
        """Describe this node for the choice between two identities. A planned adoption counts as done."""
        identity = self.next_identity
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

    def begin_rehash_if_long(self) -> None:
        """Before step 2, leave the rehash of a large store to a commit. Give up if that commit has failed."""
        assert self._planned is not None
        requested_seed, self._requested_seed = self._requested_seed, None
        store, seed = self._store, self._planned.identity.digest_seed
        if requested_seed not in (None, store.digest_seed):
            self._abandon_adoption("the digests could not be recomputed")
        elif seed != store.digest_seed and store.tree.root.row_count > INLINE_REHASH_ROWS_MAX:
            self._requested_seed = seed
            self._group_commit.request_rehash(seed)

    def apply_adoption(self) -> None:
        """Step 2: switch to the planned identity. Abandon the adoption if the store cannot be rehashed."""
        assert self._planned is not None
        adopted, has_data = self._planned
        self._planned = None
        if adopted.digest_seed != self._store.digest_seed:
            try:
                self._store.reseed(adopted.digest_seed)  # rehashes every row
            except StoreError as error:
                self._abandon_adoption(str(error))
                return
            self._group_commit.handle_reseeded()
        if has_data:
            if adopted.id != self.identity.id:  # otherwise only the hash key changes
                self._record_join(adopted)
            self.is_newcomer = True
            self._discovery.settle()
        self.identity = adopted
        self.stage()

    def take_peers_to_notify(self) -> set[Address]:
        """Step 3: finish the adoption, and return the peers that must learn of it."""
        peers, self._peers_to_notify = self._peers_to_notify, set()
        return peers

    def take_join(self) -> Join | None:
        """Return the last join, unless the bootstrap has already taken it."""
        join, self._unhandled_join = self._unhandled_join, None
        return join

    def stage(self) -> None:
        """Add the cluster's metadata records to the next commit."""
        self._group_commit.stage_meta(META_CLUSTER, ClusterRecord(self.name, self.identity).encode())
        if self._former_id is not None:
            self._group_commit.stage_meta(META_FORMER_CLUSTER, self._former_id)
        self._discovery.stage()

    def check_invariants(self) -> None:
        self._discovery.check_invariants()
        is_consistent = self._discovery.is_settled or not self.is_newcomer
        assert is_consistent, "the node has joined a cluster with data but is not settled"

    @property
    def _planned_cluster_has_data(self) -> bool:
        return self._planned is not None and self._planned.has_data

    def _abandon_adoption(self, reason: str) -> None:
        self._effects.log("cluster-not-joined", reason=reason)
        self._planned = None
        self._peers_to_notify.clear()
        if self.identity.digest_seed != self._store.digest_seed:  # the plan changed after an earlier rehash
            self.identity = ClusterIdentity(self.identity.id, self._store.digest_seed)
            self.stage()

    def _record_join(self, new: ClusterIdentity) -> None:
        """Record a join for the bootstrap. Call this before the join settles the node.

        The introducer was in the cluster first, unless this node is returning to an ID that it had before.
        Suppose that X is older than Y:

        1. A has data under the ID X, but is unsettled because one of its seeds is silent.
        2. B joins X, which settles it, and starts to copy. It waits for its introducer A.
        3. A's seed responds, and is settled on Y. So A joins Y, settles, and notes X as its former ID.
        4. A and B meet again. Both are settled now, so X wins. A joins X, with B as its introducer.

        Both are now copying, and if A waited for B, they would deadlock. But A recognizes its former ID. One
        such ID is enough: every later join leads to an older ID, so A can never return to Y.
        """
        assert self._introducer is not None
        introducer = self._introducer._replace(joined_first=new.id != self._former_id)
        # Data alone does not show that a node was in use, because a new node may accept a few writes before
        # it finds its cluster. Such a node is unsettled, and has the younger ID. A long-running single node
        # is unsettled too, for lack of peers, so an older ID also counts.
        is_settled_or_older = self._discovery.is_settled or is_older(self.identity, than=new)
        was_established = self._discovery.has_ever_had_data and is_settled_or_older
        self._unhandled_join = Join(introducer, was_established)
        self.has_joined_since_startup = True
        if not self._discovery.is_settled:
            self._former_id = self.identity.id


# -- whose identity survives a merge


_NO_DATA_RANK = 0
"""Lower than every ``DiscoveryState``."""


class Contender(NamedTuple):
    """One side of a merge.

    Both nodes apply ``beats`` to what they announced in the handshake, so they agree without negotiating. The
    node that is more committed to its cluster wins. One without data is the least committed, followed by
    ``LOOKING``, ``ALONE`` and ``SETTLED``. In a tie, the older cluster wins.
    """

    identity: ClusterIdentity
    discovery: DiscoveryState
    has_data: bool

    @property
    def is_settled(self) -> bool:
        return self.discovery is DiscoveryState.SETTLED

    @property
    def rank(self) -> int:
        return self.discovery if self.has_data else _NO_DATA_RANK

    def beats(self, other: Contender) -> bool:
        if self.identity.id == other.identity.id:
            # One cluster can have two hash seeds, as after a restore. The lower one wins.
            return self.identity.digest_seed < other.identity.digest_seed
        if self.rank != other.rank:
            return self.rank > other.rank
        return is_older(self.identity, than=other.identity)


def is_older(identity: ClusterIdentity, *, than: ClusterIdentity) -> bool:
    return identity < than  # an ID starts with its creation time


# -- joins


class Introducer(NamedTuple):
    address: Address
    replica: ReplicaId
    joined_first: bool = False
    """True if the peer is known to have been in the cluster before this node.

    Only then is it safe to wait for the peer's own bootstrap. Otherwise each of the two may have introduced
    the other, and they would wait for each other forever.
    """


class Join(NamedTuple):
    introducer: Introducer
    was_established: bool
    """True if clients probably rely on this node already, so that it should keep serving while it copies."""


def stored_digest_seed(store: Store) -> int:
    """Return the seed of the stored cluster. Without one, any seed will do until the node starts."""
    stored = store.get_meta(META_CLUSTER)
    return 0 if stored is None else ClusterRecord.decode(stored).identity.digest_seed
