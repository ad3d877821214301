"""Decides whether a peer belongs to this node's cluster, and merges clusters that should be one.

The cluster name and secret may be defaults, and the address of a departed node may have been reassigned, so
neither proves that two nodes belong together. They do if one of these conditions holds:

* Their data directories have the same cluster identity (``model/cluster_identity.py``).
* One knows the other as a member, so they shared a cluster before their identities diverged.
* An operator has requested it with ``kvgossip join``.
* One is a seed of the other, and one of them is empty or has not yet *settled*. A node settles, that is,
  commits to its cluster, when it joins a cluster with data, or when it has data and peers and all its seeds
  have responded (``node/membership/seed_discovery.py``). Seeds never merge two settled clusters with data.

Both nodes and all their members then adopt one identity. An identity consists of the cluster ID and the
*digest seed*, which keys the Merkle tree's hashes and is unrelated to seed nodes. IDs start with their
creation time, so ``a < b`` means that ``a`` is older. The identity of a settled cluster with data wins, and
between two such clusters the older identity wins. A node of a foreign cluster receives only a Hello (the
handshake message), in case it has its own reason to admit this node.

Adoption takes three steps. ``admit`` makes the winning identity *pending*. ``adopt`` applies it between two
commits, and rehashes the store if the digest seed differs. Once the identity is on disk, peers get a new
Hello, which lets them adopt it too.

A node first learns who is at its seeds and only then joins one of them, so it never belongs to two clusters.
It admits no new peer while it is adopting an identity. Suppose that A adopts the identity of B, its
*introducer*, and B's cluster changes its identity before A knows any member. A then follows B and adopts the
new identity too.

A data directory of release 0.1.0 has no cluster identity, so its first start creates one.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from random import Random

from kvgossip.config import FEATURES
from kvgossip.errors import StoreError
from kvgossip.model.cluster_identity import ClusterIdentity, ClusterRecord
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.bootstrap_source import BootstrapSource
from kvgossip.node.membership.foreign_nodes import ForeignNodes
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import NO_START, DiscoveryState, Hello

META_CLUSTER = "cluster"
META_FORMER_CLUSTER = "former-cluster"
"""The metadata record with the cluster ID that this node gave up when it settled.

A later merge can lead the node back to that ID, which ``_record_join`` must recognize. A settled node adopts
only IDs older than its current one, so no other ID can recur.
"""


class ClusterCheck:
    """Holds this node's cluster identity, and admits or rejects peers based on their Hello."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        effects: EffectQueue,
        *,
        name: str,
        is_new: bool,
        rng: Random,
        wall_ms: int,
        table: MemberTable,
    ) -> None:
        """Load or create the cluster identity. ``is_new`` is True if the data directory was empty.

        Raises ``EncodingError`` if the record is corrupt.
        """
        self._store = store
        self._group_commit = group_commit
        self._effects = effects
        self._name = name
        self._table = table
        self.seed_discovery = SeedDiscovery(store, group_commit, knows_members=lambda: bool(table.peers))
        self._join_targets: list[Address] = []
        self.foreign_nodes = ForeignNodes(effects, self.seed_discovery, cluster_name=name)
        self._last_merged_id = b""
        """The ID of the last cluster that merged with this one, so that each merge is logged once."""
        self._pending_identity: ClusterIdentity | None = None
        """The identity to adopt as soon as no commit is in flight."""
        self._pending_has_data = False
        """True if the cluster of the pending identity has data."""
        self.introducer: tuple[Address, ReplicaId] | None = None
        """The peer from which this node adopted the identity of a cluster with data."""
        self.has_joined_cluster_with_data = False
        """True if this node has adopted the identity of a cluster with data since it started."""
        self.joined_through: BootstrapSource | None = None
        """The peer that last led this node into another cluster with data. Each join makes a new object."""
        self._former_id = store.get_meta(META_FORMER_CLUSTER)
        self._newcomer: StartNumber | None = None
        """The start number (ID of one process run) of the peer that made this node settle early, if any.

        The peer is from a younger and much smaller cluster (``_is_outranked_by_newcomer``). Two settled nodes
        would normally reject each other, so this field lets their merge finish.
        """
        self._peers_to_notify: set[Address] = set()
        """The peers that get a new Hello once the adopted identity is durable."""
        stored = store.get_meta(META_CLUSTER)
        if stored is not None:
            self.identity = ClusterRecord.decode(stored).identity
        else:
            # A directory of release 0.1.0 has an unknown age, and counts as older than any new cluster.
            created_ms = wall_ms if is_new else 0
            self.identity = ClusterIdentity.generate(rng, wall_ms=created_ms, digest_seed=store.digest_seed)
            self.stage()

    # -- queries

    @property
    def contact_addresses(self) -> Sequence[Address]:
        """The seeds and the targets of ``kvgossip join``."""
        return (*self.seed_discovery.seeds, *self._join_targets)

    @property
    def is_changing(self) -> bool:
        """True from the decision to adopt an identity until that identity is durable."""
        return self._pending_identity is not None or bool(self._peers_to_notify)

    def add_cluster_info(self, hello: Hello, to: Address, admitted_replica: ReplicaId | None) -> Hello:
        """Return ``hello`` with the fields that describe this node's cluster filled in.

        ``admitted_replica`` is the replica that this node has admitted at ``to``, if any.
        """
        # A join target, a member and ``_newcomer`` must accept this node even if they have settled.
        is_definite = self.seed_discovery.is_reached_via(to, self._join_targets) or (
            admitted_replica is not None and self._is_member(admitted_replica)
        )
        is_definite |= hello.receiver_start == self._newcomer
        is_incomplete = DATA_INCOMPLETE in self._table.local_member.troubles
        # While switching clusters, announce no data, so that no peer settles on the old identity.
        is_switching = self._pending_identity is not None and not self.seed_discovery.is_settled
        return replace(
            hello,
            cluster=self.identity.id,
            digest_seed=self.identity.digest_seed,
            is_same_cluster=is_definite or admitted_replica is not None,
            has_data=self._has_data and not is_switching,
            discovery=self.seed_discovery.state,
            is_unconditional=is_definite,
            name=self._table.local_member.name,
            features=FEATURES,
            entry_count=0 if is_incomplete else self._store.tree.root.row_count,
            incomplete_version=self._table.local_member.version if is_incomplete else 0,
        )

    @property
    def must_drop_members(self) -> bool:
        """True if this node is empty and is about to adopt the identity of a cluster with data.

        It must not bring its current members along, because they may be joining a different cluster.
        """
        is_empty = not self.seed_discovery.is_settled and not self.seed_discovery.has_ever_had_data
        return self.has_work and self._pending_has_data and is_empty

    @property
    def has_work(self) -> bool:
        """True if ``adopt`` can apply the pending identity, or has peers to notify."""
        if self._pending_identity is not None:
            return not self._group_commit.is_writing
        return bool(self._peers_to_notify) and not self._group_commit.is_meta_staged(META_CLUSTER)

    # -- inputs

    def add_join_target(self, address: Address) -> None:
        """Record an operator's request to merge with the cluster of the node at ``address``."""
        if address not in self._join_targets:
            self._join_targets.append(address)

    def admit(self, sender: Address, hello: Hello, local_start: StartNumber, now_ms: int) -> bool:
        """Handle a Hello. Return True if ``sender`` is in this cluster and uses the same digest seed.

        A sender with another cluster ID is accepted if this node has a reason to (``_recognizes``), or if the
        sender claims to have one (``is_same_cluster``). The claim is ignored if it is meant for an earlier
        run of this process. ``local_start`` identifies the current run, and ``NO_START`` means that the
        sender knows no run. If the sender's identity wins, it becomes pending until ``adopt``.
        """
        remote = ClusterIdentity(hello.cluster, hello.digest_seed)
        local = self._pending_identity or self.identity
        is_introducer = self.introducer is not None and hello.sender.replica == self.introducer[1]
        follows_introducer = remote.id != local.id and is_introducer and not self._table.peers
        if remote.id != local.id and not follows_introducer:
            is_claimed = hello.is_same_cluster and hello.receiver_start in (NO_START, local_start)
            if not (self._recognizes(sender, hello) or (is_claimed and self._accepts_claim(hello))):
                self.foreign_nodes.record(sender, remote.id, now_ms)
                return False
            if hello.has_data and not self._is_member(hello.sender.replica):
                self._log_cluster_merge(sender, remote)
                if self._is_outranked_by_newcomer(local, remote, hello):
                    self._newcomer = hello.sender.start_number
                    self.seed_discovery.settle()
        self.foreign_nodes.remove(sender)
        if follows_introducer or self._should_adopt(local, remote, hello):
            self._pending_identity = remote
            self._pending_has_data |= hello.has_data
            if hello.has_data:
                self.introducer = sender, hello.sender.replica
        self.seed_discovery.record_member(sender)
        # While the identity is changing, a new peer must wait for the Hello that follows the change.
        if self._pending_identity is not None or self._peers_to_notify:
            self._peers_to_notify.add(sender)
            if not self._is_member(hello.sender.replica):
                return False
        return remote.digest_seed == self._store.digest_seed

    def notify_after_adoption(self, addresses: Iterable[Address]) -> None:
        """Add ``addresses`` to the peers that ``adopt`` returns once the new identity is durable."""
        self._peers_to_notify.update(addresses)

    def adopt(self) -> set[Address]:
        """Adopt the pending identity if no commit is in flight.

        Return the peers to notify. The set is empty until a later call finds the new identity durable.
        """
        if not self.has_work:
            return set()
        if self._pending_identity is None:
            peers_to_notify, self._peers_to_notify = self._peers_to_notify, set()
            return peers_to_notify
        adopted, self._pending_identity = self._pending_identity, None
        has_data, self._pending_has_data = self._pending_has_data, False
        if adopted.digest_seed != self._store.digest_seed:
            try:
                self._store.reseed(adopted.digest_seed)
            except StoreError as error:
                self._effects.log("cluster-not-joined", reason=str(error))
                self._peers_to_notify.clear()
                return set()
            self._group_commit.handle_reseeded()
        if has_data and adopted.id != self.identity.id:
            self._record_join(adopted)
        self.identity = adopted
        if has_data:
            self.has_joined_cluster_with_data = True
            self.seed_discovery.settle()
        self.stage()
        return set()

    def stage(self) -> None:
        """Stage the cluster's metadata records for the next commit."""
        self._group_commit.stage_meta(META_CLUSTER, ClusterRecord(self._name, self.identity).encode())
        if self._former_id is not None:
            self._group_commit.stage_meta(META_FORMER_CLUSTER, self._former_id)
        self.seed_discovery.stage()

    def check_invariants(self) -> None:
        self.seed_discovery.check_invariants()
        self.foreign_nodes.check_invariants()
        assert self._pending_identity is not None or not self._pending_has_data, (
            "the data flag is set without a pending identity"
        )
        is_consistent = self.seed_discovery.is_settled or not self.has_joined_cluster_with_data
        assert is_consistent, "the node has joined a cluster with data but is not settled"

    # -- admission rules

    @property
    def _is_settled(self) -> bool:
        """True if seeds can no longer lead this node into another cluster."""
        return self.seed_discovery.is_settled or self._pending_has_data

    @property
    def _has_data(self) -> bool:
        """True if this node, or its cluster, holds data."""
        return self._is_settled or self.seed_discovery.has_ever_had_data

    def _is_member(self, replica: ReplicaId) -> bool:
        return replica in self._table.peers

    def _recognizes(self, sender: Address, hello: Hello) -> bool:
        """Return True if this node has its own reason to treat ``sender`` as part of its cluster."""
        if self._is_member(hello.sender.replica) or self.seed_discovery.is_reached_via(
            sender, self._join_targets
        ):
            return True
        if hello.sender.start_number == self._newcomer:
            return True
        # The only reason left is that the sender is a seed. A node restored from a backup admits no seeds.
        if not self.seed_discovery.leads_to(sender) or not self.seed_discovery.admits_seeds:
            return False
        # ``LOOKING``: the sender has not settled, and one of its own seeds has yet to respond.
        is_discovering = hello.discovery is DiscoveryState.LOOKING or not hello.has_data
        return not self._is_settled or is_discovering or self._is_replacement(sender, hello)

    def _is_replacement(self, sender: Address, hello: Hello) -> bool:
        """True if ``sender`` is a member whose disk was replaced: a new node with its name and address.

        ``ALONE`` means that the sender has not settled and has no seed to wait for. It may therefore have
        accepted writes before its old cluster found it.
        """
        return hello.discovery is DiscoveryState.ALONE and any(
            (peer.member.peer, peer.member.name) == (sender, hello.name) for peer in self._table.known()
        )

    def _accepts_claim(self, hello: Hello) -> bool:
        """Return True if this node accepts the sender's claim that both belong together.

        The claim may date from before this node joined a different cluster. If both nodes are settled, it
        therefore counts only if it is unconditional, as after ``kvgossip join`` or between known members.
        """
        return not self._is_settled or hello.is_unconditional or hello.discovery is not DiscoveryState.SETTLED

    def _should_adopt(self, local: ClusterIdentity, remote: ClusterIdentity, hello: Hello) -> bool:
        """Return True if the remote identity wins over the local one.

        The higher rank wins, and the older identity breaks a tie. A node without data has the lowest rank
        (False). Nodes with data rank by discovery state: ``LOOKING`` (some seed has not responded) <
        ``ALONE`` (no seed left to wait for) < ``SETTLED``. With equal IDs, as after a restore, the lower
        digest seed wins.
        """
        if remote.id == local.id:
            return remote < local
        local_rank = self._has_data and (
            DiscoveryState.SETTLED if self._is_settled else self.seed_discovery.state
        )
        remote_rank = hello.has_data and hello.discovery
        return remote_rank > local_rank if remote_rank != local_rank else remote < local

    def _is_outranked_by_newcomer(
        self, local: ClusterIdentity, remote: ClusterIdentity, hello: Hello
    ) -> bool:
        """Return True if this node would adopt the identity of a younger and much smaller cluster.

        A long-running cluster may never have settled, because it has a single node or a dead seed. It would
        then lose to any settled cluster, however new. So if the other cluster is younger and has less than
        half as many entries (a *newcomer*), ``admit`` settles this node at once, and its identity wins by
        age. An ``entry_count`` of 0 proves nothing, because a bootstrapping peer reports 0 too.
        """
        is_smaller = 0 < 2 * hello.entry_count < self._store.tree.root.row_count
        return is_smaller and local < remote and self._should_adopt(local, remote, hello)

    # -- details

    def _record_join(self, adopted: ClusterIdentity) -> None:
        """Set ``joined_through``, which makes ``node/lifecycle/bootstrap.py`` copy the new cluster's data.

        The introducer is *upstream*, meaning that it was in that cluster first, so a bootstrap can wait for
        it without deadlock. That does not hold if this node is returning to its own former ID, which the
        introducer may have got from this node. A node whose cluster had data, and was settled or the older
        one, keeps serving while it copies.
        """
        assert self.introducer is not None
        is_established = self.seed_discovery.has_ever_had_data and (
            self.seed_discovery.is_settled or self.identity < adopted
        )
        self.joined_through = BootstrapSource(
            *self.introducer, is_upstream=adopted.id != self._former_id, keeps_serving=is_established
        )
        if not self.seed_discovery.is_settled:
            self._former_id = self.identity.id

    def _log_cluster_merge(self, sender: Address, remote: ClusterIdentity) -> None:
        """Log that two separate clusters with data are merging, which may surprise their operators."""
        if self._store.tree.root.row_count and remote.id != self._last_merged_id:
            self._last_merged_id = remote.id
            self._effects.log(
                "clusters-joined",
                peer=sender,
                reason="this node and the other one were started as separate clusters, and both hold data,"
                " which is now being merged",
            )
