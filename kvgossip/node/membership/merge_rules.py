"""Decides whether this node may merge with a peer that has a different cluster ID.

Every new node creates its own cluster ID, so even joining a cluster is a merge. But unrelated clusters must
stay apart, although their names and secrets may be the same defaults, and one may reuse an address of the
other. Each node therefore says in its Hello (the handshake message) whether it has found its cluster:

    LOOKING   Not yet: one of its seeds has not responded.
    ALONE     Not yet: it has no seed left to wait for, but still lacks either data or peers.
    SETTLED   Yes: it belongs to a cluster with data.

Two nodes merge if either has a reason to. There are two kinds of reason:

* The peer is one of its seeds. This never merges two settled nodes (``_is_eligible_seed``).
* An *unconditional* reason, such as an operator's ``kvgossip join``, merges even those.

Often only one side knows the reason. If a new node A has B as its seed, B has never heard of A. So A
proposes the merge in its Hello, and says whether its reason is unconditional. B accepts the proposal.
``identity_arbiter.py`` then decides which of the two IDs survives.

A ``StartNumber`` identifies one run of a node's process, from its start to its exit.
"""

from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.node.membership.seed_discovery import SeedDiscovery
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.wire.messages import NO_START, DiscoveryState, Hello


class MergeRules:
    def __init__(self, table: MemberTable, discovery: SeedDiscovery) -> None:
        self._table = table
        self._discovery = discovery
        self.join_targets: list[Address] = []
        """The addresses that an operator has passed to ``kvgossip join``."""
        self._merging_process: StartNumber | None = None

    def continue_merge_with(self, process: StartNumber) -> None:
        """Keep allowing a merge that has begun, although this node is about to settle.

        A merge takes several Hellos, and each is checked anew. ``process`` identifies the peer's current run.
        """
        self._merging_process = process

    def allows(self, sender: Address, hello: Hello, *, local_start: StartNumber, is_settled: bool) -> bool:
        """Return True if either node has a valid reason to merge.

        ``local_start`` identifies this run of the process, and ``is_settled`` describes this node.
        """
        return (
            self.is_unconditional(sender, hello.sender.replica, hello.sender.start_number)
            or self._is_eligible_seed(sender, hello, is_settled=is_settled)
            or _is_valid_proposal(hello, local_start, is_settled=is_settled)
        )

    def is_unconditional(self, address: Address, replica: ReplicaId | None, process: StartNumber) -> bool:
        """Return True if this node and the given peer must merge even if both have settled."""
        is_member = replica in self._table.peers  # the two shared a cluster before their IDs diverged
        is_join_target = self._discovery.is_among(address, self.join_targets)
        return is_member or is_join_target or process == self._merging_process

    def _is_eligible_seed(self, sender: Address, hello: Hello, *, is_settled: bool) -> bool:
        """Return True if ``sender`` is a seed with which this node may merge.

        An unsettled node merges with any seed, and a restored one with none. For other settled nodes:

            the seed is                   merge
            without data, or LOOKING      yes
            ALONE, with data              only if a member has its address and name
            SETTLED (always with data)    no
        """
        if not self._discovery.is_seed(sender):
            return False
        if self._discovery.is_restored:
            return False  # an operator who tests a backup must not join the live cluster by accident
        if not is_settled:
            return True
        # This node has found its cluster, so it accepts only a seed that is not a cluster in its own right.
        if not hello.has_data or hello.discovery is DiscoveryState.LOOKING:
            return True
        # A member whose disk was replaced may have accepted writes before its old cluster found it.
        return hello.discovery is DiscoveryState.ALONE and self._has_member(sender, hello.name)

    def _has_member(self, address: Address, name: str) -> bool:
        members = (known.member for known in self._table.known())
        return any(member.peer == address and member.name == name for member in members)


def _is_valid_proposal(hello: Hello, local_start: StartNumber, *, is_settled: bool) -> bool:
    # ``NO_START`` means that the sender knows no run of this process yet.
    is_for_earlier_run = hello.receiver_start not in (NO_START, local_start)
    if not hello.proposes_merge or is_for_earlier_run:
        return False
    # The proposal may date from before this node settled in a different cluster.
    are_both_settled = is_settled and hello.discovery is DiscoveryState.SETTLED
    return hello.is_unconditional or not are_both_settled
