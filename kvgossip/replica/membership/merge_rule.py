"""The one rule that decides whether two nodes with different cluster IDs merge their clusters.

Each node applies it to the other's Hello. Often only one of them knows a reason: if a new node A has B as its
seed, B has never heard of A. If A's identity loses, A simply adopts B's. Otherwise it *proposes* the merge in
its next Hello. B cannot stop A from adopting its identity, so A must check the conditions on both sides. That
is why a Hello says whether its sender is settled, has data and is young.

A cluster is *young* for ``FORMATION_MS`` after its ID was created. A *shared* seed, such as a load balancer
or a round-robin name, leads to different nodes at different times, so new nodes behind it can pair off,
accept writes and settle as separate clusters. These must still merge. But if the seed is later pointed at
another cluster, one of the two is no longer young.

A node is *standalone* if an earlier run stored data with neither seeds nor members. Without seeds, it is a
cluster of one, which new nodes may join. With seeds, it may instead be the remains of a trial, whose keys
must not replace those of a real cluster. It then merges with other data only through ``kvgossip join``. While
those seeds have other data, or have not had time to say so, it is *closed*: it serves no clients, and not
even an empty node joins it.

``docs/internals/protocol.md`` has the rule as a table, and ``tests/releases/test_merge_rule.py`` enumerates
it.
"""

from dataclasses import dataclass
from enum import Enum, auto

from kvgossip.model.cluster_identity import ClusterIdentity
from kvgossip.wire.messages import DiscoveryState, Hello, Standalone

FORMATION_MS = 600_000


class MergeReason(Enum):
    MEMBER = auto()
    """The two shared a cluster before one of them changed its ID, or are in the middle of a merge."""
    JOIN = auto()
    """An operator ran ``kvgossip join``."""
    OWN_SEED = auto()
    """This node has not settled, and the peer is its seed."""
    NEW_SEED = auto()
    """The peer is a seed of this node, and not a cluster in its own right."""
    SHARED_SEED = auto()
    """Two young clusters have formed behind one seed."""
    PROPOSAL = auto()
    """The peer has one of the other reasons."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Encounter:
    """What a node knows when it receives a Hello with another cluster ID."""

    hello: Hello
    is_settled: bool
    is_restored: bool
    is_founder: bool
    has_data: bool
    discovery: DiscoveryState
    standalone: Standalone
    are_both_young: bool
    is_member: bool
    is_join_target: bool
    is_seed: bool
    is_shared_seed: bool
    """True if a seed that leads to the peer has also led to this node's cluster."""
    replaces_member: bool
    """True if a member has the peer's address and name, as it does after its disk was replaced."""
    has_proposal: bool
    """True if the Hello proposes a merge to this run of the process, and not to an earlier one."""


def find_merge_reason(encounter: Encounter) -> MergeReason | None:
    """Return why the two clusters merge, or None if they stay apart."""
    hello = encounter.hello
    is_peer_settled = hello.discovery is DiscoveryState.SETTLED
    if encounter.is_member:
        return MergeReason.MEMBER
    if encounter.is_join_target:
        return MergeReason.JOIN
    if _needs_join(encounter, other=hello) or _needs_join(hello, other=encounter):
        return MergeReason.PROPOSAL if encounter.has_proposal and hello.is_unconditional else None
    # An operator who tests a backup must not join the live cluster by accident.
    if encounter.is_seed and not encounter.is_restored:
        if not encounter.is_settled:
            return MergeReason.OWN_SEED
        is_forming = hello.discovery is DiscoveryState.LOOKING and encounter.are_both_young
        has_new_disk = encounter.replaces_member and not is_peer_settled and not hello.standalone
        if not hello.has_data or is_forming or has_new_disk:
            return MergeReason.NEW_SEED
        # Only a founder counts, so that a new node cannot connect two clusters that share a name in DNS.
        if encounter.is_shared_seed and encounter.is_founder and encounter.are_both_young:
            return MergeReason.SHARED_SEED
    # A conditional proposal may date from before this node settled in a different cluster.
    if encounter.has_proposal and (hello.is_unconditional or not (encounter.is_settled and is_peer_settled)):
        return MergeReason.PROPOSAL
    return None


def is_young(identity: ClusterIdentity, wall_ms: int) -> bool:
    return abs(wall_ms - identity.created_ms) < FORMATION_MS


def _needs_join(node: Encounter | Hello, *, other: Encounter | Hello) -> bool:
    if node.standalone is Standalone.OPEN:
        return other.has_data and node.discovery is DiscoveryState.LOOKING
    return node.standalone is Standalone.CLOSED
