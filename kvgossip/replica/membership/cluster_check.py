"""Checks in the handshake whether a peer belongs to this node's cluster, or whether their clusters merge.

If a peer's Hello carries another cluster ID, the first matching rule applies:

1. If this node took its identity from that peer and knows no members yet, it follows the peer.
2. If neither node has a reason to merge, the peer is rejected (``merge_rule.py``).
3. If the peer is a non-member with data, and this cluster is older and much larger, its identity is kept.
4. A node with data beats an empty one, a settled node beats an unsettled one, and in a tie the older ID wins
   (``Contender``).

A node that loses admits no new peer at first. It adopts the identity (``local_cluster.py``), and repeats the
handshake once that is on disk.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from shlex import quote

from msgspec import structs

from kvgossip.config import FEATURES, Tuning
from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.membership.local_cluster import Contender, Introducer, LocalCluster, is_older
from kvgossip.replica.membership.merge_rule import Encounter, MergeReason, find_merge_reason, is_young
from kvgossip.replica.membership.outdated_peers import OutdatedPeers
from kvgossip.replica.membership.seed_discovery import SeedDiscovery
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import ALIASES_MAX, NO_START, AddressAlias, Hello, Standalone

REMEMBERED_MAX = 256
"""How many rejected nodes are tracked. The oldest is evicted."""
LOG_DELAY_MS = 5_000
"""How long a node must stay foreign before it is logged, because a rejection can be temporary.

For example, a seed may advertise a different address from the one that was dialed. Until this node has
matched the two, it does not recognize the seed, and rejects its Hello.
"""
SILENT_ROUNDS_MAX = 8
"""A silent node is presumed gone after this many ``seed_interval_ms`` per seed, since seeds take turns."""


def standalone_remedy(seed: Address) -> str:
    return (
        "to join without this node's data, stop it, move its data directory away and start it again; to"
        f" merge the data, which can replace or delete that cluster's keys, run `kvgossip join {quote(seed)}`"
    )


class ClusterVerdict(Enum):
    REJECT = auto()
    """The two clusters stay apart."""
    KEEP = auto()
    """The peer has this node's identity, or is expected to adopt it."""
    ADOPT = auto()
    """This node must adopt the peer's identity."""


class ClusterCheck(Component):
    """Describes this node's cluster in outgoing Hellos, and admits or rejects the senders of others."""

    def __init__(
        self,
        local_cluster: LocalCluster,
        seed_discovery: SeedDiscovery,
        table: MemberTable,
        store: Store,
        effects: EffectQueue,
        tuning: Tuning,
    ) -> None:
        self.local_cluster = local_cluster
        self.seed_discovery = seed_discovery
        self._table = table
        self._store = store
        self._effects = effects
        self.foreign_nodes = ForeignNodes(effects, seed_discovery, tuning, cluster_name=local_cluster.name)
        self.outdated_peers = OutdatedPeers(table, seed_discovery.seeds, effects)
        self._wall_ms = 0
        self.join_targets: dict[Address, StartNumber | None] = {}
        """The targets of ``kvgossip join``, each with the run of the node there once the merge has happened.

        The request then covers only that run, and not another cluster that reuses the address later.
        """
        self.first_join_targets: set[Address] = set()
        """The targets that this node was given while it was empty."""
        self._young_process: StartNumber | None = None
        """The run of the peer that was last admitted because both clusters are young and share a seed."""
        self._merging_process: StartNumber | None = None
        """The run of the peer with which a merge may continue, although this node settled during it."""
        self._last_merged_id = b""
        """The ID of the last cluster that merged with this one, so that each merge is logged once."""
        self.is_checking_seeds = False
        """True while a standalone node gives its seeds time to say whether they have other data."""

    @property
    def contact_addresses(self) -> Sequence[Address]:
        """The seeds and the targets of ``kvgossip join``."""
        return (*self.seed_discovery.seeds.addresses, *self.join_targets)

    @property
    def may_find_peers(self) -> bool:
        """True if a seed or the target of a ``join`` may lead to another node."""
        has_join_target = any(address != self._table.local_member.peer for address in self.join_targets)
        return has_join_target or bool(self.seed_discovery.seeds.silent())

    @property
    def has_outdated_contact(self) -> bool:
        """True if a seed or the target of a ``join`` leads to a node whose release is too old."""
        return any(map(self.outdated_peers.is_at, self.contact_addresses))

    @property
    def seed_with_other_data(self) -> Address | None:
        """The seed because of which this standalone node is closed, even if that seed is down now."""
        if not self.seed_discovery.is_standalone or self._table.peers:
            return None
        return next(filter(self.seed_discovery.seeds.leads_to, self.foreign_nodes.with_data()), None)

    @property
    def standalone(self) -> Standalone:
        if not self.seed_discovery.is_standalone:
            return Standalone.NO
        is_closed = (self.is_checking_seeds and not self._table.peers) or self.seed_with_other_data
        return Standalone.CLOSED if is_closed else Standalone.OPEN

    def is_contact(self, advertised: Address) -> bool:
        """Return True if a seed or the target of a ``join`` leads to the node at ``advertised``."""
        return self.seed_discovery.seeds.leads_to(advertised) or self.is_join_target(advertised)

    def is_join_target(self, advertised: Address) -> bool:
        return self.seed_discovery.seeds.is_among(advertised, tuple(self.join_targets))

    def is_merge_refused(self, now_ms: int) -> bool:
        """Return True if this node keeps rejecting a node of the cluster that it was probably meant for.

        That is a seed, or a node that this one met while it was young, unless it has ever had a member. The
        peers of a recreated first node are an example. Any other is a stranger, and no health problem.
        """
        return any(
            node.cluster != self.local_cluster.next_identity.id
            and (self.seed_discovery.seeds.leads_to(address) or (node.was_met_young and self._is_unattached))
            for address, node in self.foreign_nodes.persistent(now_ms)
        )

    @property
    def _is_unattached(self) -> bool:
        return not self._table.peers and not self.seed_discovery.is_settled

    def add_join_target(self, address: Address) -> None:
        """Record an operator's request to merge with the cluster of the node at ``address``."""
        self.join_targets[address] = None
        if not self.seed_discovery.has_ever_had_data:
            self.first_join_targets.add(address)

    def react(self, now: Now) -> None:
        """Note the time, and settle this node if that is due. Call this after every input."""
        self._wall_ms = now.wall_ms
        if not self.seed_discovery.is_settled:
            created_ms = self.local_cluster.identity.created_ms
            self.seed_discovery.settle_if_done(cluster_created_ms=created_ms, wall_ms=now.wall_ms)

    def check_invariants(self) -> None:
        self.local_cluster.check_invariants()
        self.seed_discovery.check_invariants()

    # -- outgoing Hellos

    def add_cluster_info(self, hello: Hello, to: Address, admitted_replica: ReplicaId | None) -> Hello:
        """Return ``hello`` with the fields that describe this node's cluster filled in.

        ``admitted_replica`` is the replica that this node has admitted at ``to``, if any.

        Every Hello to an admitted peer proposes a merge, which matters only if their cluster IDs differ.
        Suppose that A has admitted C, and that both had the ID Y before A adopted X. Without the proposal, C
        might reject A as a node of an unrelated cluster. With it, C can follow A to X. If both are settled,
        C accepts only an unconditional proposal.
        """
        identity, member = self.local_cluster.identity, self._table.local_member
        peer_process = hello.receiver_start  # identifies the last known run of the peer's process
        is_unconditional = (
            admitted_replica in self._table.peers
            or bool(self._joins_with(to, peer_process))
            or peer_process == self._merging_process
            or (peer_process == self._young_process and self._is_young)
        )
        has_partial_copy = DATA_INCOMPLETE in member.health_problems
        return structs.replace(
            hello,
            cluster=identity.id,
            digest_seed=identity.digest_seed,
            proposes_merge=is_unconditional or admitted_replica is not None,
            has_data=self._should_announce_data(),
            discovery=self.seed_discovery.state,
            is_unconditional=is_unconditional,
            is_established=not self._is_young,
            name=member.name,
            features=FEATURES,
            # A partial copy says nothing about the size of the cluster, so report 0 for unknown.
            entry_count=0 if has_partial_copy else self._store.tree.root.row_count,
            incomplete_version=member.version if has_partial_copy else 0,
            aliases=self._aliases_for(to),
            standalone=self.standalone,
        )

    def _aliases_for(self, to: Address) -> tuple[AddressAlias, ...]:
        if self.seed_discovery.is_settled:
            return ()  # the Hello announces data, which ends the receiver's wait for its seeds anyway
        return tuple(AddressAlias(*pair) for pair in self.seed_discovery.seeds.aliases_for(to)[:ALIASES_MAX])

    def _should_announce_data(self) -> bool:
        """Return True if the Hello should say that this node's cluster has data."""
        if self.seed_discovery.is_settled:
            return True  # this node has found a cluster with data, even if it has not copied the data yet
        if self.local_cluster.is_adoption_planned:
            return False  # the peer could otherwise commit to the identity that this node is giving up
        return self.seed_discovery.has_ever_had_data  # an unsettled node can speak only for its own store

    # -- incoming Hellos

    def admit(
        self,
        sender: Address,
        hello: Hello,
        local_start: StartNumber,
        now: Now,
        *,
        is_quarantined: bool,
        is_at_stopped_address: bool,
    ) -> bool:
        """Handle a Hello. Return True if ``sender`` is admitted.

        ``local_start`` identifies this run of the process, so that a merge proposed to an earlier run at this
        address is ignored.

        A *quarantined* node has accounts from a backup that nobody has confirmed. It joins no other cluster,
        whose nodes would notice no merge, and would accept those accounts at once.
        """
        self.react(now)  # this may be the first input after a long pause
        self.seed_discovery.seeds.record_sender(sender)
        self.outdated_peers.remove(sender)
        verdict = self._decide(sender, hello, local_start)
        is_barred = is_quarantined and verdict is ClusterVerdict.ADOPT and self._is_outsider(hello)
        if verdict is ClusterVerdict.REJECT or is_barred:
            self.foreign_nodes.record(
                sender,
                hello.cluster,
                now.monotonic_ms,
                has_data=hello.has_data,
                is_barred=is_barred,
                is_young=self._is_young,
                is_incidental=(hello.seeks_stopped_member or is_at_stopped_address)
                and not self.is_contact(sender),
            )
            return False

        self.foreign_nodes.remove(sender)
        if hello.cluster == self.local_cluster.identity.id:
            process = hello.sender.start_number
            self.join_targets.update(dict.fromkeys(self._joins_with(sender, process), process))
        if verdict is ClusterVerdict.ADOPT:
            identity = ClusterIdentity(hello.cluster, hello.digest_seed)
            introducer = Introducer(sender, hello.sender.replica)
            self.local_cluster.plan_adoption(identity, introducer, has_data=hello.has_data)
        self.seed_discovery.record_member(sender)  # if it is a seed node, this node no longer waits for it
        for alias in hello.aliases:
            self.seed_discovery.seeds.record_reported(Address(alias.dialed), Address(alias.advertised))
        if self.local_cluster.is_changing:  # an adopted identity is not on disk yet
            self.local_cluster.notify_after_adoption([sender])
        return self._can_admit_now(hello)

    def _is_outsider(self, hello: Hello) -> bool:
        replica, cluster = hello.sender.replica, self.local_cluster
        is_known = replica in self._table.peers or cluster.was_introduced_by(replica)
        return not is_known and hello.cluster != cluster.identity.id

    def _can_admit_now(self, hello: Hello) -> bool:
        """Return False if a peer that was not rejected must still wait for a later handshake."""
        is_new_peer = hello.sender.replica not in self._table.peers
        if is_new_peer and self.local_cluster.is_changing:
            return False  # this node would belong to its old and its new cluster at once
        # Merkle trees are comparable only under the same hash key, so one side may have to rehash first.
        return hello.digest_seed == self._store.digest_seed

    # -- the verdict on a Hello

    def _decide(self, sender: Address, hello: Hello, local_start: StartNumber) -> ClusterVerdict:
        """Return the verdict on a Hello. Rule 3 may settle this node."""
        local = self.local_cluster.as_contender()
        remote = Contender(ClusterIdentity(hello.cluster, hello.digest_seed), hello.discovery, hello.has_data)
        if remote.identity.id == local.identity.id:
            # The hash keys may still differ, as after a restore.
            return ClusterVerdict.ADOPT if remote.beats(local) else ClusterVerdict.KEEP
        if self._is_only_link_to_cluster(hello.sender.replica):
            return ClusterVerdict.ADOPT  # rule 1
        reason = find_merge_reason(self._describe_encounter(sender, hello, local_start, local, remote))
        if reason is None:
            return ClusterVerdict.REJECT  # rule 2
        if reason is MergeReason.SHARED_SEED:
            self._young_process = hello.sender.start_number
        return self._resolve_merge(sender, hello, local=local, remote=remote)

    def _resolve_merge(
        self, sender: Address, hello: Hello, *, local: Contender, remote: Contender
    ) -> ClusterVerdict:
        """Choose the identity that survives a merge that is allowed."""
        is_separate_cluster = remote.has_data and hello.sender.replica not in self._table.peers
        if is_separate_cluster:
            self._log_cluster_merge(sender, remote.identity)
        if not remote.beats(local):  # rule 4 goes first, because rule 3 is needed only if this node loses
            return ClusterVerdict.KEEP
        if is_separate_cluster and self._is_older_and_much_larger(local, remote, hello.entry_count):
            self._settle_to_keep_identity(hello.sender.start_number)
            return ClusterVerdict.KEEP
        if is_separate_cluster and self._table.peers and self.seed_discovery.has_ever_had_data:
            # A settled member with an older ID may take this node back before the peer knows it as a member.
            self._merging_process = hello.sender.start_number
        return ClusterVerdict.ADOPT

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
        identity to any settled cluster, even a new and tiny one. This node's next Hello says that it is
        settled, so the peer sees a tie under rule 4, and adopts the older ID.
        """
        # A merge takes several Hellos, each is checked anew, and two settled nodes would normally stay apart.
        self._merging_process = peer_process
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

    # -- the facts for rule 2

    def _describe_encounter(
        self, sender: Address, hello: Hello, local_start: StartNumber, local: Contender, remote: Contender
    ) -> Encounter:
        discovery, process = self.seed_discovery, hello.sender.start_number
        # The peer's clock and this node's must agree that it is young.
        is_peer_young = not hello.is_established and is_young(remote.identity, self._wall_ms)
        members = (known.member for known in self._table.known())
        return Encounter(
            hello=hello,
            is_settled=local.is_settled,
            is_restored=discovery.is_restored,
            is_founder=discovery.is_founder,
            has_data=local.has_data,
            discovery=local.discovery,
            standalone=self.standalone,
            are_both_young=self._is_young and is_peer_young,
            is_member=hello.sender.replica in self._table.peers or process == self._merging_process,
            is_join_target=bool(self._joins_with(sender, process)),
            is_seed=discovery.seeds.leads_to(sender),
            is_shared_seed=discovery.seeds.is_shared_with(sender),
            replaces_member=any(member.peer == sender and member.name == hello.name for member in members),
            has_proposal=hello.proposes_merge and hello.receiver_start in (NO_START, local_start),
        )

    @property
    def _is_young(self) -> bool:
        identity = self.local_cluster.next_identity
        return is_young(identity, self._wall_ms) and not self.seed_discovery.is_restored

    def _joins_with(self, address: Address, process: StartNumber) -> list[Address]:
        """Return the join targets that stand for this run of the node at ``address``."""
        return [
            target
            for target, joined in self.join_targets.items()
            if joined in (None, process) and self.seed_discovery.seeds.is_among(address, (target,))
        ]


# -- rejected nodes


@dataclass(slots=True)
class _ForeignNode:
    cluster: bytes
    log_at_ms: int | None
    """When to log the node, or None if it has been logged."""
    is_barred: bool
    """True if only the local node's unconfirmed accounts prevent the merge."""
    was_met_young: bool
    """True if the local cluster was young at the first rejection. A split does not end when it gets older."""
    first_ms: int
    last_ms: int
    """The times of the first and last rejection since the node was last presumed gone."""
    is_incidental: bool
    """True if the two nodes met only while one was looking for a stopped member. This is not reported."""
    is_reachable: bool = True
    has_data: bool = False


class ForeignNodes(Component):
    """The nodes most recently rejected for belonging to another cluster, by advertised address."""

    def __init__(
        self, effects: EffectQueue, discovery: SeedDiscovery, tuning: Tuning, *, cluster_name: str
    ) -> None:
        self._effects = effects
        self._discovery = discovery
        self._seeds = discovery.seeds
        self._tuning = tuning
        self._cluster_name = cluster_name
        self._nodes: dict[Address, _ForeignNode] = {}

    @property
    def addresses(self) -> Collection[Address]:
        return self._nodes.keys()

    def with_data(self) -> Iterator[Address]:
        return (address for address, node in self._nodes.items() if node.has_data)

    def is_at(self, address: Address) -> bool:
        """Return True if dialing ``address`` leads to a node whose last Hello was rejected."""
        return any(self._seeds.is_among(advertised, (address,)) for advertised in self._nodes)

    def persistent(self, now_ms: int) -> Iterator[tuple[Address, _ForeignNode]]:
        """Yield the nodes that were rejected again after ``LOG_DELAY_MS``, and are still there."""
        for address, node in self._nodes.items():
            is_there = node.is_reachable and not self._is_silent(node, now_ms)
            if is_there and not node.is_incidental and node.last_ms >= node.first_ms + LOG_DELAY_MS:
                yield address, node

    def handle_send_failed(self, to: Address) -> None:
        for advertised, node in self._nodes.items():
            if self._seeds.is_among(advertised, (to,)):
                node.is_reachable = False

    def record(
        self,
        sender: Address,
        cluster: bytes,
        now_ms: int,
        *,
        has_data: bool,
        is_barred: bool,
        is_young: bool,
        is_incidental: bool,
    ) -> None:
        self._effects.count("strangers_met")
        known = self._nodes.get(sender)
        is_new = known is None or (known.cluster, known.is_incidental) != (cluster, is_incidental)
        if known is None or is_new or (is_barred and not known.is_barred):
            log_at_ms = None if is_incidental else now_ms + LOG_DELAY_MS
            self._nodes[sender] = _ForeignNode(
                cluster,
                log_at_ms,
                is_barred,
                is_young,
                first_ms=now_ms,
                last_ms=now_ms,
                is_incidental=is_incidental,
            )
        else:
            if self._is_silent(known, now_ms):
                known.first_ms = now_ms
            known.last_ms, known.is_reachable = now_ms, True
        self._nodes[sender].has_data = has_data
        if len(self._nodes) > REMEMBERED_MAX:
            del self._nodes[next(iter(self._nodes))]

    def remove(self, sender: Address) -> None:
        """Stop tracking ``sender``, which has turned out to belong to this cluster."""
        self._nodes.pop(sender, None)

    def handle_timer(self, now: Now) -> None:
        """Log the nodes that are still foreign after ``LOG_DELAY_MS``."""
        for sender, node in self._nodes.items():
            if node.log_at_ms is not None and now.monotonic_ms >= node.log_at_ms:
                node.log_at_ms = None
                self._log(sender)

    def next_deadline_ms(self) -> int | None:
        deadlines_ms = [node.log_at_ms for node in self._nodes.values() if node.log_at_ms is not None]
        return min(deadlines_ms, default=None)

    def check_invariants(self) -> None:
        assert len(self._nodes) <= REMEMBERED_MAX

    def _is_silent(self, node: _ForeignNode, now_ms: int) -> bool:
        round_ms = self._tuning.seed_interval_ms * max(len(self._seeds.addresses), 1)
        return now_ms - node.last_ms > max(SILENT_ROUNDS_MAX * round_ms, LOG_DELAY_MS)

    def _log(self, sender: Address) -> None:
        is_seed = self._seeds.leads_to(sender)
        explanation = (
            "seeds only add new nodes to a cluster" if is_seed else "no merge of the two was requested"
        )
        remedy = f"if they belong together, run kvgossip join {quote(sender)}"
        if is_seed and self._discovery.is_standalone:
            explanation, remedy = "this node has data that it stored alone", standalone_remedy(sender)
        reason = (
            f"it belongs to another cluster that is also called {self._cluster_name}, and {explanation};"
            f" {remedy}"
        )
        if self._nodes[sender].is_barred:
            reason = (
                "it belongs to another cluster, which would accept the unconfirmed accounts from this node's"
                f" backup; review them, run kvgossip account confirm, and then kvgossip join {quote(sender)}"
            )
        self._effects.log("cluster-differs", peer=sender, reason=reason)
