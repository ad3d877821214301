"""Checks in the handshake whether a peer belongs to this node's cluster, or whether their clusters merge.

Every new node creates its own cluster *identity*: a cluster ID plus the key of its Merkle tree's hashes
(``digest_seed``). Joining a cluster is therefore a merge, in which one side adopts the other's identity.

Peers compare identities in the Hello, the handshake message. ``identity_arbiter.py`` decides whether to
reject the peer, to keep this node's identity or to adopt the peer's. This module acts on that verdict. Only
an *admitted* peer receives anything other than Hellos.

For example, an empty node A with the ID Y contacts its seed node B, which has data under the ID X:

1. B's Hello arrives, and X wins. A plans to adopt it (``is_adoption_planned``), and does not admit B yet.
2. A switches to X (``local_cluster.py``). It is now *settled*: it has found its cluster, and its other seeds
   can no longer lead it into a different one. It has not copied any data yet.
3. Once X is on disk, A repeats the handshake, and each admits the other.

``is_changing`` is True from step 1 until step 3.
"""

from collections.abc import Sequence
from dataclasses import replace

from kvgossip.config import FEATURES
from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.foreign_nodes import ForeignNodes
from kvgossip.node.membership.identity_arbiter import IdentityArbiter, Verdict
from kvgossip.node.membership.introducer import Introducer
from kvgossip.node.membership.local_cluster import LocalCluster
from kvgossip.node.membership.merge_rules import MergeRules
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Hello


class ClusterCheck:
    """Describes this node's cluster in outgoing Hellos, and admits or rejects the senders of others."""

    def __init__(
        self,
        local_cluster: LocalCluster,
        seed_discovery: SeedDiscovery,
        table: MemberTable,
        store: Store,
        effects: EffectQueue,
    ) -> None:
        self.local_cluster = local_cluster
        self.seed_discovery = seed_discovery
        self._table = table
        self._store = store
        self._rules = MergeRules(table, seed_discovery)
        self.foreign_nodes = ForeignNodes(effects, seed_discovery, cluster_name=local_cluster.name)
        """The rejected nodes of other clusters, about which the operator is warned."""
        self._arbiter = IdentityArbiter(local_cluster, seed_discovery, self._rules, table, store, effects)

    @property
    def contact_addresses(self) -> Sequence[Address]:
        """The seeds and the targets of ``kvgossip join``."""
        return (*self.seed_discovery.seeds, *self._rules.join_targets)

    def add_join_target(self, address: Address) -> None:
        """Record an operator's request to merge with the cluster of the node at ``address``."""
        if address not in self._rules.join_targets:
            self._rules.join_targets.append(address)

    def check_invariants(self) -> None:
        self.local_cluster.check_invariants()
        self.foreign_nodes.check_invariants()

    # -- outgoing Hellos

    def add_cluster_info(self, hello: Hello, to: Address, admitted_replica: ReplicaId | None) -> Hello:
        """Return ``hello`` with the fields that describe this node's cluster filled in.

        ``admitted_replica`` is the replica that this node has admitted at ``to``, if any.

        Every Hello to an admitted peer proposes a merge, which matters only if their cluster IDs differ.
        Suppose that A has admitted C, and that both had the ID Y before A adopted X. Without the proposal, C
        might reject A as a node of an unrelated cluster. With it, C can follow A to X. If both are settled,
        C accepts only an *unconditional* proposal, as after ``kvgossip join`` (``merge_rules.py``).
        """
        identity, member = self.local_cluster.identity, self._table.local_member
        peer_process = hello.receiver_start  # identifies the last known run of the peer's process
        is_unconditional = self._rules.is_unconditional(to, admitted_replica, peer_process)
        has_partial_copy = DATA_INCOMPLETE in member.troubles
        return replace(
            hello,
            cluster=identity.id,
            digest_seed=identity.digest_seed,
            proposes_merge=is_unconditional or admitted_replica is not None,
            has_data=self._should_announce_data(),
            discovery=self.seed_discovery.state,
            is_unconditional=is_unconditional,
            name=member.name,
            features=FEATURES,
            # A partial copy says nothing about the size of the cluster, so report 0 for unknown.
            entry_count=0 if has_partial_copy else self._store.tree.root.row_count,
            # A Hello can overtake gossip. This tells the peer that only a later version of this node's member
            # record can show that its bootstrap has finished.
            incomplete_version=member.version if has_partial_copy else 0,
        )

    def _should_announce_data(self) -> bool:
        """Return True if the Hello should say that this node's cluster has data."""
        if self.seed_discovery.is_settled:
            return True  # this node has found a cluster with data, even if it has not copied the data yet
        if self.local_cluster.is_adoption_planned:
            return False  # the peer could otherwise commit to the identity that this node is giving up
        return self.seed_discovery.has_ever_had_data  # an unsettled node can speak only for its own store

    # -- incoming Hellos

    def admit(self, sender: Address, hello: Hello, local_start: StartNumber, now_ms: int) -> bool:
        """Handle a Hello. Return True if ``sender`` is admitted.

        ``local_start`` identifies this run of the process, so that a merge proposed to an earlier run at this
        address is ignored.
        """
        verdict = self._arbiter.decide(sender, hello, local_start)
        if verdict is Verdict.REJECT:
            self.foreign_nodes.record(sender, hello.cluster, now_ms)
            return False

        self.foreign_nodes.remove(sender)
        if verdict is Verdict.ADOPT:
            identity = ClusterIdentity(hello.cluster, hello.digest_seed)
            introducer = Introducer(sender, hello.sender.replica)
            self.local_cluster.plan_adoption(identity, introducer, has_data=hello.has_data)
        self.seed_discovery.record_member(sender)  # if it is a seed node, this node no longer waits for it
        if self.local_cluster.is_changing:  # an adopted identity is not on disk yet
            self.local_cluster.notify_after_adoption([sender])
        return self._can_admit_now(hello)

    def _can_admit_now(self, hello: Hello) -> bool:
        """Return False if a peer that was not rejected must still wait for a later handshake."""
        is_new_peer = hello.sender.replica not in self._table.peers
        if is_new_peer and self.local_cluster.is_changing:
            return False  # this node would belong to its old and its new cluster at once
        # Merkle trees are comparable only under the same hash key, so one side may have to rehash first.
        return hello.digest_seed == self._store.digest_seed
