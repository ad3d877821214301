"""Kinship: which other nodes belong to this node's cluster.

The name and the secret of a cluster may be the defaults, and the address of a node that is gone may belong to
somebody else today. So neither shows that two nodes belong together. They do if one of these holds:

* Their directories have the same identity of a cluster (``model/cluster_identity.py``).
* One of them knows the other as a member: they were in one cluster before their identities became different.
* An operator has asked for it by ``kvgossip join``.
* A seed leads from one to the other, and one of them still looks for its cluster, or holds nothing
  (``node/membership/seed_discovery.py``). Two clusters that hold data do not become one by their seeds.

Then one identity becomes that of both, and of everybody whom they know: that of the cluster which holds data
and is settled, and of two such the elder one. A *stranger* gets nothing but a Hello, which tells it who this
node is, in case that it knows more.

An established cluster may never have settled, because it has one node or a dead seed. It settles when a
younger cluster with less than half of its entries would otherwise outrank it, and takes that cluster in.

A node first looks who is at its seeds, and then asks one of them. So it never belongs to two clusters, not
even for a moment. While it takes over an identity, it talks to no new node. That cluster may take another
identity before the node has become a member. Then the node follows its *guide*, which told it the first one.

A directory of release 0.1.0 has no identity, so its first start makes one.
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
"""The ID that a node gave up when it settled. Later IDs only get older, so no other one can recur."""


class ClusterCheck:
    """The identity of this node's cluster, and who shares it."""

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
        """``is_new``: the directory was empty. Raises ``EncodingError`` for a garbled record."""
        self._store = store
        self._group_commit = group_commit
        self._effects = effects
        self._name = name
        self._table = table
        self.seed_discovery = SeedDiscovery(store, group_commit, knows_members=lambda: bool(table.peers))
        self._join_targets: list[Address] = []
        self.foreign_nodes = ForeignNodes(effects, self.seed_discovery, cluster_name=name)
        self._last_merged_id = b""
        """The cluster that joined this one last: one line in the log for it."""
        self._pending_identity: ClusterIdentity | None = None
        """An identity that is taken over as soon as no commit is in flight."""
        self._pending_has_data = False
        self.introducer: tuple[Address, ReplicaId] | None = None
        """The node that told the identity of the cluster with data which this one has joined."""
        self.has_joined_cluster_with_data = False
        """True if this node has given way to a cluster that holds data, since it started."""
        self.joined_through: BootstrapSource | None = None
        """The peer that last led this node into another cluster with data. Each join makes a new object."""
        self._former_id = store.get_meta(META_FORMER_CLUSTER)
        self._newcomer: StartNumber | None = None
        """The start of the peer that this node settled for, in order to take its cluster in."""
        self._peers_to_notify: set[Address] = set()
        """Who has said it. They hear of it once it is durable."""
        stored = store.get_meta(META_CLUSTER)
        if stored is not None:
            self.identity = ClusterRecord.decode(stored).identity
        else:
            created_ms = wall_ms if is_new else 0
            self.identity = ClusterIdentity.generate(rng, wall_ms=created_ms, digest_seed=store.digest_seed)
            self.stage()

    # -- queries

    @property
    def contact_addresses(self) -> Sequence[Address]:
        """The seeds, and what an operator has asked for."""
        return (*self.seed_discovery.seeds, *self._join_targets)

    @property
    def is_changing(self) -> bool:
        """True from hearing of an identity that this node takes over until that is durable."""
        return self._pending_identity is not None or bool(self._peers_to_notify)

    def add_cluster_info(self, hello: Hello, to: Address, admitted_replica: ReplicaId | None) -> Hello:
        """``hello`` with what it says of this node's cluster.

        ``known``: the replica at ``to`` that was taken in; None if there is none.
        """
        is_definite = self.seed_discovery.is_reached_via(to, self._join_targets) or (
            admitted_replica is not None and self._is_member(admitted_replica)
        )
        is_definite |= hello.receiver_start == self._newcomer
        is_incomplete = DATA_INCOMPLETE in self._table.local_member.troubles
        is_switching = (
            self._pending_identity is not None and not self.seed_discovery.is_settled
        )  # nobody must settle where it was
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
        """True if this node, which holds nothing, takes over the identity of a cluster that holds data now.

        It must not bring those along whom it knows: they may just be joining another cluster.
        """
        is_empty = not self.seed_discovery.is_settled and not self.seed_discovery.has_ever_had_data
        return self.has_work and self._pending_has_data and is_empty

    @property
    def has_work(self) -> bool:
        """True if an identity can be taken over now, or those who told it can hear that."""
        if self._pending_identity is not None:
            return not self._group_commit.is_writing
        return bool(self._peers_to_notify) and not self._group_commit.is_meta_staged(META_CLUSTER)

    # -- inputs

    def add_join_target(self, address: Address) -> None:
        """An operator wants the node at ``address``, and its cluster, to be one with this node's."""
        if address not in self._join_targets:
            self._join_targets.append(address)

    def admit(self, sender: Address, hello: Hello, local_start: StartNumber, now_ms: int) -> bool:
        """True if ``sender`` belongs to this cluster and both name their entries alike.

        A Hello that means an earlier start at this address claims nothing about this one.
        """
        remote, local = (
            ClusterIdentity(hello.cluster, hello.digest_seed),
            self._pending_identity or self.identity,
        )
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
        if self._pending_identity is not None or self._peers_to_notify:
            self._peers_to_notify.add(sender)
            if not self._is_member(hello.sender.replica):
                return False
        return remote.digest_seed == self._store.digest_seed

    def notify_after_adoption(self, addresses: Iterable[Address]) -> None:
        """They are to hear of the identity that is being taken over."""
        self._peers_to_notify.update(addresses)

    def adopt(self) -> set[Address]:
        """Take over the identity that was heard of, if that is possible now.

        Returns who is to hear of it: those who have said it, once it is durable.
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
        """Write the records of the cluster with the next batch."""
        self._group_commit.stage_meta(META_CLUSTER, ClusterRecord(self._name, self.identity).encode())
        if self._former_id is not None:
            self._group_commit.stage_meta(META_FORMER_CLUSTER, self._former_id)
        self.seed_discovery.stage()

    def check_invariants(self) -> None:
        self.seed_discovery.check_invariants()
        self.foreign_nodes.check_invariants()
        assert self._pending_identity is not None or not self._pending_has_data, (
            "no cluster is joined, and that one has data"
        )
        is_consistent = self.seed_discovery.is_settled or not self.has_joined_cluster_with_data
        assert is_consistent, "a node that has joined a cluster with data looks for another one"

    # -- who belongs together

    @property
    def _is_settled(self) -> bool:
        """True if its seeds join this node to no other cluster."""
        return self.seed_discovery.is_settled or self._pending_has_data

    @property
    def _has_data(self) -> bool:
        """True if this node, or its cluster, holds data."""
        return self._is_settled or self.seed_discovery.has_ever_had_data

    def _is_member(self, replica: ReplicaId) -> bool:
        return replica in self._table.peers

    def _recognizes(self, sender: Address, hello: Hello) -> bool:
        """True if this node counts ``sender`` to its cluster, whatever that one says."""
        if self._is_member(hello.sender.replica) or self.seed_discovery.is_reached_via(
            sender, self._join_targets
        ):
            return True
        if hello.sender.start_number == self._newcomer:
            return True
        if not self.seed_discovery.leads_to(sender) or not self.seed_discovery.admits_seeds:
            return False
        is_discovering = hello.discovery is DiscoveryState.LOOKING or not hello.has_data
        return not self._is_settled or is_discovering or self._is_replacement(sender, hello)

    def _is_replacement(self, sender: Address, hello: Hello) -> bool:
        """True if ``sender`` is a member whose disk was replaced: a new node with its name and address."""
        return hello.discovery is DiscoveryState.ALONE and any(
            (peer.member.peer, peer.member.name) == (sender, hello.name) for peer in self._table.known()
        )

    def _accepts_claim(self, hello: Hello) -> bool:
        """True if this node lets a cluster that counts it in have it.

        That one may have seen this node before it has joined another cluster.
        """
        return not self._is_settled or hello.is_unconditional or hello.discovery is not DiscoveryState.SETTLED

    def _should_adopt(self, local: ClusterIdentity, remote: ClusterIdentity, hello: Hello) -> bool:
        """True if their identity becomes that of both."""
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
        """True if this node would give way to a younger and much smaller cluster."""
        is_smaller = 0 < 2 * hello.entry_count < self._store.tree.root.row_count
        return is_smaller and local < remote and self._should_adopt(local, remote, hello)

    # -- details

    def _record_join(self, adopted: ClusterIdentity) -> None:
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
        """Two clusters that did not know each other become one, which may surprise the people of either."""
        if self._store.tree.root.row_count and remote.id != self._last_merged_id:
            self._last_merged_id = remote.id
            self._effects.log(
                "clusters-joined",
                peer=sender,
                reason="this node and the other one were started as separate clusters, and both hold data,"
                " which is now being merged",
            )
