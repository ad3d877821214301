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
from kvgossip.node.membership.seed_discovery import SeedSearch
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import NO_START, Hello, Search

META_CLUSTER = "cluster"
META_FORMER_CLUSTER = "former-cluster"
"""The ID that a node gave up when it settled. Later IDs only get older, so no other one can recur."""


class ClusterCheck:
    """The identity of this node's cluster, and who shares it."""

    def __init__(
        self,
        store: Store,
        staging: GroupCommit,
        journal: EffectQueue,
        *,
        name: str,
        is_new: bool,
        rng: Random,
        wall_ms: int,
        table: MemberTable,
    ) -> None:
        """``is_new``: the directory was empty. Raises ``EncodingError`` for a garbled record."""
        self._store = store
        self._staging = staging
        self._journal = journal
        self._name = name
        self._table = table
        self.search = SeedSearch(store, staging, knows_others=lambda: bool(table.peers))
        self._asked: list[Address] = []
        self.strangers = ForeignNodes(journal, self.search, name=name)
        self._joined = b""
        """The cluster that joined this one last: one line in the log for it."""
        self._next: ClusterIdentity | None = None
        """An identity that is taken over as soon as no commit is in flight."""
        self._next_has_data = False
        self.guide: tuple[Address, ReplicaId] | None = None
        """The node that told the identity of the cluster with data which this one has joined."""
        self.has_joined_data = False
        """True if this node has given way to a cluster that holds data, since it started."""
        self.joined_through: BootstrapSource | None = None
        """The peer that last led this node into another cluster with data. Each join makes a new object."""
        self._former_id = store.get_meta(META_FORMER_CLUSTER)
        self._newcomer: StartNumber | None = None
        """The start of the peer that this node settled for, in order to take its cluster in."""
        self._told_by: set[Address] = set()
        """Who has said it. They hear of it once it is durable."""
        kept = store.get_meta(META_CLUSTER)
        if kept is not None:
            self.identity = ClusterRecord.decode(kept).identity
        else:
            born_ms = wall_ms if is_new else 0
            self.identity = ClusterIdentity.born(rng, wall_ms=born_ms, digest_seed=store.digest_seed)
            self.stage()

    # -- queries

    @property
    def wanted(self) -> Sequence[Address]:
        """The seeds, and what an operator has asked for."""
        return (*self.search.seeds, *self._asked)

    @property
    def is_changing(self) -> bool:
        """True from hearing of an identity that this node takes over until that is durable."""
        return self._next is not None or bool(self._told_by)

    def sign(self, hello: Hello, to: Address, known: ReplicaId | None) -> Hello:
        """``hello`` with what it says of this node's cluster.

        ``known``: the replica at ``to`` that was taken in; None if there is none.
        """
        is_firm = self.search.is_among(to, self._asked) or (known is not None and self._is_member(known))
        is_firm |= hello.your_start == self._newcomer
        is_incomplete = DATA_INCOMPLETE in self._table.me.troubles
        is_leaving = self._next is not None and not self.search.is_over  # nobody must settle where it was
        return replace(
            hello,
            cluster=self.identity.id,
            digest_seed=self.identity.digest_seed,
            is_kin=is_firm or known is not None,
            has_data=self._has_data and not is_leaving,
            search=self.search.state,
            is_firm=is_firm,
            name=self._table.me.name,
            features=FEATURES,
            entry_count=0 if is_incomplete else self._store.tree.root.row_count,
            incomplete_version=self._table.me.version if is_incomplete else 0,
        )

    @property
    def moves_alone(self) -> bool:
        """True if this node, which holds nothing, takes over the identity of a cluster that holds data now.

        It must not bring those along whom it knows: they may just be joining another cluster.
        """
        is_empty = not self.search.is_over and not self.search.was_written
        return self.is_due and self._next_has_data and is_empty

    @property
    def is_due(self) -> bool:
        """True if an identity can be taken over now, or those who told it can hear that."""
        if self._next is not None:
            return not self._staging.is_writing
        return bool(self._told_by) and not self._staging.is_staged(META_CLUSTER)

    # -- inputs

    def ask(self, address: Address) -> None:
        """An operator wants the node at ``address``, and its cluster, to be one with this node's."""
        if address not in self._asked:
            self._asked.append(address)

    def meet(self, sender: Address, hello: Hello, my_start: StartNumber, now_ms: int) -> bool:
        """True if ``sender`` belongs to this cluster and both name their entries alike.

        A Hello that means an earlier start at this address claims nothing about this one.
        """
        theirs, mine = ClusterIdentity(hello.cluster, hello.digest_seed), self._next or self.identity
        is_guide = self.guide is not None and hello.me.replica == self.guide[1]
        follows = theirs.id != mine.id and is_guide and not self._table.peers
        if theirs.id != mine.id and not follows:
            is_claimed = hello.is_kin and hello.your_start in (NO_START, my_start)
            if not (self._counts(sender, hello) or (is_claimed and self._agrees(hello))):
                self.strangers.note(sender, theirs.id, now_ms)
                return False
            if hello.has_data and not self._is_member(hello.me.replica):
                self._note_joined(sender, theirs)
                if self._is_outranked_by_newcomer(mine, theirs, hello):
                    self._newcomer = hello.me.start_number
                    self.search.settle()
        self.strangers.forget(sender)
        if follows or self._gives_way(mine, theirs, hello):
            self._next = theirs
            self._next_has_data |= hello.has_data
            if hello.has_data:
                self.guide = sender, hello.me.replica
        self.search.note_met(sender)
        if self._next is not None or self._told_by:
            self._told_by.add(sender)
            if not self._is_member(hello.me.replica):
                return False
        return theirs.digest_seed == self._store.digest_seed

    def tell(self, addresses: Iterable[Address]) -> None:
        """They are to hear of the identity that is being taken over."""
        self._told_by.update(addresses)

    def adopt(self) -> set[Address]:
        """Take over the identity that was heard of, if that is possible now.

        Returns who is to hear of it: those who have said it, once it is durable.
        """
        if not self.is_due:
            return set()
        if self._next is None:
            told_by, self._told_by = self._told_by, set()
            return told_by
        taken, self._next = self._next, None
        has_data, self._next_has_data = self._next_has_data, False
        if taken.digest_seed != self._store.digest_seed:
            try:
                self._store.reseed(taken.digest_seed)
            except StoreError as error:
                self._journal.log("cluster-not-joined", reason=str(error))
                self._told_by.clear()
                return set()
            self._staging.handle_reseeded()
        if has_data and taken.id != self.identity.id:
            self._record_join(taken)
        self.identity = taken
        if has_data:
            self.has_joined_data = True
            self.search.settle()
        self.stage()
        return set()

    def stage(self) -> None:
        """Write the records of the cluster with the next batch."""
        self._staging.stage_meta(META_CLUSTER, ClusterRecord(self._name, self.identity).encode())
        if self._former_id is not None:
            self._staging.stage_meta(META_FORMER_CLUSTER, self._former_id)
        self.search.stage()

    def check_invariants(self) -> None:
        self.search.check_invariants()
        self.strangers.check_invariants()
        assert self._next is not None or not self._next_has_data, (
            "no cluster is joined, and that one has data"
        )
        is_found = self.search.is_over or not self.has_joined_data
        assert is_found, "a node that has joined a cluster with data looks for another one"

    # -- who belongs together

    @property
    def _is_settled(self) -> bool:
        """True if its seeds join this node to no other cluster."""
        return self.search.is_over or self._next_has_data

    @property
    def _has_data(self) -> bool:
        """True if this node, or its cluster, holds data."""
        return self._is_settled or self.search.was_written

    def _is_member(self, replica: ReplicaId) -> bool:
        return replica in self._table.peers

    def _counts(self, sender: Address, hello: Hello) -> bool:
        """True if this node counts ``sender`` to its cluster, whatever that one says."""
        if self._is_member(hello.me.replica) or self.search.is_among(sender, self._asked):
            return True
        if hello.me.start_number == self._newcomer:
            return True
        if not self.search.leads_to(sender) or not self.search.takes_in:
            return False
        is_looking = hello.search is Search.LOOKING or not hello.has_data
        return not self._is_settled or is_looking or self._takes_a_place(sender, hello)

    def _takes_a_place(self, sender: Address, hello: Hello) -> bool:
        """True if ``sender`` is a member whose disk was replaced: a new node with its name and address."""
        return hello.search is Search.ALONE and any(
            (peer.member.peer, peer.member.name) == (sender, hello.name) for peer in self._table.known()
        )

    def _agrees(self, hello: Hello) -> bool:
        """True if this node lets a cluster that counts it in have it.

        That one may have seen this node before it has joined another cluster.
        """
        return not self._is_settled or hello.is_firm or hello.search is not Search.SETTLED

    def _gives_way(self, mine: ClusterIdentity, theirs: ClusterIdentity, hello: Hello) -> bool:
        """True if their identity becomes that of both."""
        if theirs.id == mine.id:
            return theirs < mine
        my_rank = self._has_data and (Search.SETTLED if self._is_settled else self.search.state)
        their_rank = hello.has_data and hello.search
        return their_rank > my_rank if their_rank != my_rank else theirs < mine

    def _is_outranked_by_newcomer(self, mine: ClusterIdentity, theirs: ClusterIdentity, hello: Hello) -> bool:
        """True if this node would give way to a younger and much smaller cluster."""
        is_smaller = 0 < 2 * hello.entry_count < self._store.tree.root.row_count
        return is_smaller and mine < theirs and self._gives_way(mine, theirs, hello)

    # -- details

    def _record_join(self, taken: ClusterIdentity) -> None:
        assert self.guide is not None
        is_established = self.search.was_written and (self.search.is_over or self.identity < taken)
        self.joined_through = BootstrapSource(
            *self.guide, is_upstream=taken.id != self._former_id, keeps_serving=is_established
        )
        if not self.search.is_over:
            self._former_id = self.identity.id

    def _note_joined(self, sender: Address, theirs: ClusterIdentity) -> None:
        """Two clusters that did not know each other become one, which may surprise the people of either."""
        if self._store.tree.root.row_count and theirs.id != self._joined:
            self._joined = theirs.id
            self._journal.log(
                "clusters-joined",
                peer=sender,
                reason="this node and the other one were started as separate clusters, and both hold data,"
                " which is now being merged",
            )
