"""Decides in the handshake whether this node rejects a peer, or whose cluster identity the two will share.

Every new node creates its own *identity*: a cluster ID plus the hash key of its Merkle tree. Joining a
cluster is therefore a merge, in which one side adopts the other's identity. A node is *settled* once it has
found its cluster, normally by joining one with data.

If a peer's Hello (the handshake message) carries another cluster ID, the first matching rule applies:

1. If this node took its identity from that peer and knows no members yet, it follows the peer.
2. If neither node has a reason to merge, the peer is rejected (``merge_rules.py``). The main reasons are that
   they know each other as members, that an operator ran ``kvgossip join``, or that one is a seed node of the
   other and they are not both settled.
3. If the peer is a non-member with data, and this cluster is older and much larger, its identity is kept.
4. A node with data beats an empty one, a settled node beats an unsettled one, and in a tie the older ID wins
   (``identity_precedence.py``).
"""

from enum import Enum, auto

from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.membership.identity_precedence import Contender, is_older
from kvgossip.node.membership.local_cluster import LocalCluster
from kvgossip.node.membership.merge_rules import MergeRules
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Hello


class Verdict(Enum):
    REJECT = auto()
    """The two clusters stay apart."""
    KEEP = auto()
    """The peer has this node's identity, or is expected to adopt it."""
    ADOPT = auto()
    """This node must adopt the peer's identity."""


class IdentityArbiter:
    def __init__(
        self,
        cluster: LocalCluster,
        discovery: SeedDiscovery,
        rules: MergeRules,
        table: MemberTable,
        store: Store,
        effects: EffectQueue,
    ) -> None:
        self._cluster = cluster
        self._discovery = discovery
        self._rules = rules
        self._table = table
        self._store = store
        self._effects = effects
        self._last_merged_id = b""
        """The ID of the last cluster that merged with this one, so that each merge is logged once."""

    def decide(self, sender: Address, hello: Hello, local_start: StartNumber) -> Verdict:
        """Apply the rules, of which rule 3 may settle this node. ``local_start`` identifies this process."""
        local = self._cluster.as_contender()
        remote = Contender(ClusterIdentity(hello.cluster, hello.digest_seed), hello.discovery, hello.has_data)
        if remote.identity.id == local.identity.id:
            # The hash keys may still differ, as after a restore.
            return Verdict.ADOPT if remote.beats(local) else Verdict.KEEP
        if self._is_only_link_to_cluster(hello.sender.replica):
            return Verdict.ADOPT  # rule 1
        if not self._rules.allows(sender, hello, local_start=local_start, is_settled=local.is_settled):
            return Verdict.REJECT  # rule 2
        return self._resolve_merge(sender, hello, local=local, remote=remote)

    def _resolve_merge(
        self, sender: Address, hello: Hello, *, local: Contender, remote: Contender
    ) -> Verdict:
        """Choose the identity that survives a merge that is allowed."""
        is_separate_cluster = remote.has_data and hello.sender.replica not in self._table.peers
        if is_separate_cluster:
            self._log_cluster_merge(sender, remote.identity)
        if not remote.beats(local):  # rule 4 goes first, because rule 3 is needed only if this node loses
            return Verdict.KEEP
        if is_separate_cluster and self._is_older_and_much_larger(local, remote, hello.entry_count):
            self._settle_to_keep_identity(hello.sender.start_number)
            return Verdict.KEEP
        return Verdict.ADOPT

    def _is_only_link_to_cluster(self, replica: ReplicaId) -> bool:
        """Return True if this node took its identity from ``replica`` and knows no members yet.

        If that peer's cluster then changes its identity, this node follows it. Being settled, it would
        otherwise refuse, and be left alone with an identity that the others have given up.
        """
        return self._cluster.was_introduced_by(replica) and not self._table.peers

    def _is_older_and_much_larger(self, local: Contender, remote: Contender, remote_row_count: int) -> bool:
        is_size_known = remote_row_count > 0
        is_much_larger = is_size_known and self._store.tree.root.row_count > 2 * remote_row_count
        return is_much_larger and is_older(local.identity, than=remote.identity)

    def _settle_to_keep_identity(self, peer_process: StartNumber) -> None:
        """Settle early, so that this node's older ID wins the current merge.

        A node without peers, or with a dead seed, stays unsettled however long it runs. It would lose its
        identity to any settled cluster, even a new and tiny one. This node's next Hello says that it is
        settled, so the peer sees a tie under rule 4, and adopts the older ID.
        """
        self._rules.continue_merge_with(peer_process)  # two settled nodes would normally stay apart
        self._discovery.settle()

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
