"""Checks in the handshake whether a peer belongs to this node's cluster, or whether their clusters merge.

Every new node creates its own cluster *identity*: a cluster ID plus the key of its Merkle tree's hashes
(``digest_seed``). Joining a cluster is therefore a merge, in which one side adopts the other's identity.
Peers compare identities in the Hello, the handshake message. If the IDs differ, ``admit`` asks two questions:

1. May the two merge (``merge_rules.py``)? If not, the peer receives nothing but a Hello, in case it has its
   own reason to merge.
2. Whose identity survives (``identity_precedence.py``)? A node with data beats an empty one, a settled node
   beats an unsettled one, and in a tie the older ID wins.

A node is *settled* once it has joined a cluster with data, or has data and peers and has heard from all of
its seeds. Its seeds can then no longer lead it into another cluster, but a member or ``kvgossip join`` can.

There are two exceptions. A node that knows no members yet always follows the peer from which it took its
identity. And a node keeps its identity against a non-member if its cluster is both older and much larger.

For example, an empty node A contacts its seed B, which has data. They may merge, and B's identity wins. A
plans to adopt it, and does not admit B yet. Once the identity is on disk (``local_cluster.py``), A repeats
the handshake, and each admits the other.
"""

from collections.abc import Sequence
from dataclasses import replace

from kvgossip.config import FEATURES
from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.foreign_nodes import ForeignNodes
from kvgossip.node.membership.identity_precedence import Contender, is_older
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
        self._effects = effects
        self._rules = MergeRules(table, seed_discovery)
        self.foreign_nodes = ForeignNodes(effects, seed_discovery, cluster_name=local_cluster.name)
        """The rejected nodes of other clusters, about which the operator is warned."""
        self._last_merged_id = b""
        """The ID of the last cluster that merged with this one, so that each merge is logged once."""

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

        The peer may know no reason to merge, so this node proposes a merge to any peer that it has admitted.
        To a known member, a join target or a peer with which a merge must continue, the proposal is
        *unconditional*: it holds even if both nodes are settled.
        """
        identity, member = self.local_cluster.identity, self._table.local_member
        peer_process = hello.receiver_start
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
        if self.seed_discovery.is_settled:
            return True  # the cluster has data, even if this node has not copied it yet
        if self.local_cluster.is_adoption_planned:
            return False  # the peer could otherwise settle on the identity that this node is giving up
        return self.seed_discovery.has_ever_had_data

    # -- incoming Hellos

    def admit(self, sender: Address, hello: Hello, local_start: StartNumber, now_ms: int) -> bool:
        """Handle a Hello. Return True if ``sender`` belongs to this cluster and uses the same hash key.

        ``local_start`` identifies this run of the process, so that a merge proposed to an earlier run at this
        address is ignored.
        """
        local = self.local_cluster.as_contender()
        remote = Contender(ClusterIdentity(hello.cluster, hello.digest_seed), hello.discovery, hello.has_data)
        replica = hello.sender.replica
        is_member = replica in self._table.peers

        if remote.identity.id == local.identity.id:
            must_adopt = remote.beats(local)  # the hash keys may still differ, as after a restore
        elif self._is_only_link_to_cluster(replica):
            must_adopt = True
        elif self._rules.allows(sender, hello, local_start=local_start, is_settled=local.is_settled):
            must_adopt = self._resolve_merge(sender, hello, local=local, remote=remote)
        else:
            self.foreign_nodes.record(sender, remote.identity.id, now_ms)
            return False

        self.foreign_nodes.remove(sender)
        if must_adopt:
            introducer = Introducer(sender, replica)
            self.local_cluster.plan_adoption(remote.identity, introducer, has_data=remote.has_data)
        self.seed_discovery.record_member(sender)  # if it is a seed, this node no longer waits for it

        # From planning an adoption until it is on disk, no new peer is admitted, so
        # that this node never belongs to two clusters.
        if self.local_cluster.is_changing:
            self.local_cluster.notify_after_adoption([sender])
            if not is_member:
                return False
        # The IDs are equal or about to be. But Merkle trees are comparable only under the same hash key, so a
        # peer that has yet to adopt this node's key is admitted on a later Hello.
        return hello.digest_seed == self._store.digest_seed

    def _resolve_merge(self, sender: Address, hello: Hello, *, local: Contender, remote: Contender) -> bool:
        """Return True if this node must adopt the peer's identity in a merge that is allowed."""
        is_separate_cluster = remote.has_data and hello.sender.replica not in self._table.peers
        if is_separate_cluster:
            self._log_cluster_merge(sender, remote.identity)
        if not remote.beats(local):
            return False
        if is_separate_cluster and self._is_older_and_much_larger(local, remote, hello.entry_count):
            self._settle_to_keep_identity(hello.sender.start_number)
            return False
        return True

    def _is_only_link_to_cluster(self, replica: ReplicaId) -> bool:
        """Return True if this node took its identity from ``replica`` and knows no members yet.

        If that peer's cluster then changes its identity, this node follows it. Being settled, it would
        otherwise refuse, and be left alone with an identity that the others have given up.
        """
        return self.local_cluster.was_introduced_by(replica) and not self._table.peers

    def _is_older_and_much_larger(self, local: Contender, remote: Contender, remote_row_count: int) -> bool:
        is_size_known = remote_row_count > 0
        is_much_larger = is_size_known and self._store.tree.root.row_count > 2 * remote_row_count
        return is_much_larger and is_older(local.identity, than=remote.identity)

    def _settle_to_keep_identity(self, peer_process: StartNumber) -> None:
        """Settle early, so that this node's older ID wins the current merge.

        A node without peers, or with a dead seed, stays unsettled however long it runs. It would lose its
        identity to any settled cluster, even a new and tiny one.
        """
        self._rules.continue_merge_with(peer_process)  # two settled nodes would normally stay apart
        self.seed_discovery.settle()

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
