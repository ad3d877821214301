"""Peers of one node: which replica answers at which address, which are members, and what the disk keeps.

Joins acquaintance (who is at an address) to membership (who belongs to the cluster). A frame counts as a
proof of life only for the replica that said Hello from its address.
"""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from shlex import quote
from typing import TypeVar

from kvgossip.config import TYPES_SINCE, Tuning
from kvgossip.errors import EncodingError
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.ids import Address, ReplicaId, format_id
from kvgossip.model.member import EPHEMERAL_TAG, MemberRow
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import MemberEvent, Now
from kvgossip.node.interface.results import Refusal, Refused
from kvgossip.node.interface.status import MemberStatus, state_name, state_of
from kvgossip.node.membership.cluster_check import ClusterCheck
from kvgossip.node.membership.local_member import LocalMember
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.address_book import AddressBook, shows_copy
from kvgossip.protocol.swim.member_table import MEMBERS_MAX, MemberChange, TrackedMember
from kvgossip.protocol.swim.membership import MemberMessage, Membership
from kvgossip.protocol.swim.replaced_members import REPLACED_PROBES
from kvgossip.store.interface import Store
from kvgossip.wire import messages as m

META_MEMBERS = "member/"
HELD_MAX = 32
"""Messages that wait until one address has said what it knows of this node. More are dropped; their machines
send them again."""

MEMBER_TABLE_MESSAGES = (m.MemberSyn, m.MemberAck, m.MemberAck2, m.MemberNews)
MEMBER_MESSAGES = (m.Ping, m.Ack, m.PingReq, m.Nack, *MEMBER_TABLE_MESSAGES)
AGGREGATE_MESSAGES = (m.AggregatePush, m.AggregateAnswer)
WITHOUT_WORD = (m.Hello, *MEMBER_MESSAGES, *AGGREGATE_MESSAGES)
"""What may be sent before both sides have said what they know of each other. Data may not."""
WITH_RECORDS = (m.MemberAck, m.MemberAck2, m.MemberNews)

_WithRecords = TypeVar("_WithRecords", bound=m.MemberAck | m.MemberAck2 | m.MemberNews)


class Peers:
    """The other nodes, as this one knows them."""

    def __init__(
        self,
        me: LocalMember,
        store: Store,
        staging: GroupCommit,
        *,
        cluster: str,
        clock: WallClock,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        journal: EffectQueue,
        now: Now,
    ) -> None:
        """Member records on disk that cannot be read are logged; gossip brings them anew."""
        self._me = me
        self._staging = staging
        self._clock = clock
        self._outbox = outbox
        self._journal = journal
        self._tuning = tuning
        self._held: dict[Address, list[m.Message]] = {}
        self.acquaintances = AddressBook(outbox, lambda r: staging.committed_clock.greatest(r))
        rows = _read_members(store, journal)
        self._since_wall_ms = {
            row.member.replica: row.since_wall_ms for row in rows if not row.standing.is_present
        }
        """Since when each member that is gone is gone."""
        self._told_since_wall_ms: dict[ReplicaId, int] = {}
        """The same by the word of a peer, for members that this node has only just learned of."""
        self.membership = Membership(
            me.record(), rows, tuning=tuning, rng=rng, outbox=outbox, now_ms=now.monotonic_ms
        )
        self.kinship = ClusterCheck(
            store,
            staging,
            journal,
            name=cluster,
            is_new=me.identity.is_new,
            rng=rng,
            wall_ms=now.wall_ms,
            table=self.membership.table,
        )

    # -- inputs

    def greet(self, to: Address) -> None:
        """Say Hello, as at every new connection."""
        self.acquaintances.greet(to, self._me.known())

    def request_hello(self, to: Address) -> None:
        """Send a Hello that the peer answers even if the two already know each other."""
        hello = self.acquaintances.hello_for(to, self._me.known())
        self._outbox.send(to, replace(hello, has_your_word=False))

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        """The seeds were resolved again."""
        self.kinship.search.set_seeds(seeds)
        self.membership.set_seeds(self.kinship.wanted)

    def join(self, address: Address) -> None:
        """An operator wants this cluster and that of the node at ``address`` to be one."""
        self.kinship.ask(address)
        self.membership.set_seeds(self.kinship.wanted)
        self.greet(address)

    def adopt_identity(self) -> bool:
        """Take over the identity of another cluster, if it was joined, and tell everybody.

        True if this node knows nobody now.
        """
        moves_alone = self.kinship.moves_alone
        if moves_alone:
            known = [peer.member.peer for peer in self.membership.table.known()]
            self.membership.begin_anew()
            self._held.clear()
            for address in known:
                self.acquaintances.forget(address)
            self.kinship.tell(known)
        told_by = self.kinship.adopt()
        if told_by:
            for address in sorted({*self.membership.live_addresses(), *told_by}):
                self.request_hello(address)
        return moves_alone

    def receive_hello(self, sender: Address, hello: m.Hello, now_ms: int) -> tuple[bool, str | None]:
        """(is another start there, how it shows that this node's directory is a copy, or None)."""
        me = self._me.known()
        if hello.me.replica == me.replica:
            return False, f"the node at {sender} has the same replica ID"
        if not self.kinship.meet(sender, hello, me.start_number, now_ms):
            self.acquaintances.refuse(sender, hello, me)
            return False, None
        copied = None
        if hello.you is not None and shows_copy(me, hello.you):
            copied = f"the node at {sender} knows a later state of this replica"
        is_new = self.acquaintances.handle_hello(sender, hello, me)
        if is_new:
            self.membership.handle_acquainted(sender, hello.me.replica)
        if hello.cluster != self.kinship.identity.id:
            self.greet(sender)  # it takes over this node's identity when it hears of it
        if self.acquaintances.has_word_of(sender):
            for message in self._held.pop(sender, ()):
                self._outbox.send(sender, message)
        return is_new, copied

    def accepts(self, sender: Address, message: m.Message) -> bool:
        """True if whoever is at ``sender`` has said enough of itself for this message."""
        if isinstance(message, WITHOUT_WORD):
            return self.acquaintances.replica_at(sender) is not None
        return self.acquaintances.has_word_of(sender)

    def outgoing(self, to: Address, message: m.Message) -> list[m.Message]:
        """What to send now. A Hello goes first. Data waits until ``to`` has said what it knows of this node.

        Nothing goes to this node itself. Its own address may belong to a known member: the one that it was
        before its directory was deleted.
        """
        if to == self.membership.table.me.peer:
            return []
        if isinstance(message, m.Hello):
            return [self._signed(to, message)]
        if isinstance(message, WITHOUT_WORD):
            is_unmet_seed = self.acquaintances.replica_at(to) is None and to in self.kinship.wanted
            if self.acquaintances.is_stranger(to) or is_unmet_seed:  # a seed may advertise another address
                return [self._signed(to, self.acquaintances.hello_for(to, self._me.known())), message]
            return [message]
        if self.acquaintances.has_word_of(to):
            return [message]
        held = self._held.setdefault(to, [])
        if len(held) < HELD_MAX:
            held.append(message)
        return [self._signed(to, self.acquaintances.hello_for(to, self._me.known()))]

    def with_ages(self, message: _WithRecords, now: Now) -> _WithRecords:
        """``message``, saying of each member that is gone for how long it has been.

        Otherwise each new node would begin to count from zero, and a cluster whose nodes are replaced more
        often than ``forget_after_ms`` would never forget anybody.
        """
        if all(record.standing.is_present for record in message.records):
            return message

        def with_age(record: m.Record) -> m.Record:
            since_ms = self._since_wall_ms.get(record.member.replica, now.wall_ms)
            gone_ms = 0 if record.standing.is_present else max(now.wall_ms - since_ms, 0)
            return replace(record, gone_ms=gone_ms)

        return replace(message, records=tuple(map(with_age, message.records)))

    def _signed(self, to: Address, hello: m.Hello) -> m.Hello:
        """A Hello that says which cluster this node belongs to."""
        return self.kinship.sign(hello, to, self.acquaintances.replica_at(to))

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self._held.pop(to, None)
        self.membership.handle_send_failed(to, now_ms)

    def receive(self, sender: Address, message: MemberMessage, now: Now) -> None:
        if isinstance(message, m.Ping | m.Ack) and message.wall_ms:
            replica = self.acquaintances.replica_at(sender)
            if replica is not None:
                self._clock.note(replica, message.wall_ms, now)
        elif isinstance(message, WITH_RECORDS):
            self._note_ages(message.records, now)
        self.membership.receive(sender, message, now.monotonic_ms)

    def _note_ages(self, records: Sequence[m.Record], now: Now) -> None:
        """Take over how long members have been gone, unless this node knows them and has its own count."""
        table = self.membership.table
        for record in records:
            replica = record.member.replica
            is_new = replica not in table.peers and len(self._told_since_wall_ms) < MEMBERS_MAX
            if record.gone_ms and is_new:
                self._told_since_wall_ms[replica] = max(now.wall_ms - record.gone_ms, 0)

    def handle_heard(self, sender: Address, now_ms: int) -> None:
        """Any frame came from ``sender``: a proof of life, once it has said what it knows of this node."""
        replica = self.acquaintances.replica_at(sender)
        if replica is not None and self.acquaintances.has_word_of(sender):
            self.membership.handle_heard(replica, now_ms)

    def vote_on_clock(self, now: Now) -> None:
        """Correct the wall clock by those of the live peers: the voters or their clocks may have changed."""
        self._clock.vote({peer.member.replica for peer in self.membership.table.live()}, now)

    def handle_new_identity(self) -> None:
        """This node is another member from now on."""
        self.membership.table.set_me(self._me.record())
        self.acquaintances.handle_new_identity()

    def handle_timer(self, now: Now) -> None:
        self.membership.handle_timer(now.monotonic_ms)
        self._forget_expired(now)
        self.vote_on_clock(now)

    def take_changes(self, now: Now) -> list[MemberChange]:
        """What changed. It is logged, and the member table on disk follows."""
        changes = self.membership.table.take_changes()
        told, self._told_since_wall_ms = self._told_since_wall_ms, {}
        for change in changes:
            if not change.standing.is_present:
                self._since_wall_ms[change.member.replica] = now.wall_ms
                if change.kind == "joined" and change.member.replica in told:
                    self._since_wall_ms[change.member.replica] = told[change.member.replica]
            if change.kind not in ("alive", "suspect"):
                self._stage(change.member.replica)
        for replica in self.membership.table.take_dropped():
            self._stage(replica)
        for change in changes:
            self._journal.notify(_event(change))
            if change.kind == "suspect":
                self._journal.count("suspicions")
        return changes

    def stage(self) -> None:
        """Write the identities of this node and its cluster, and the whole member table."""
        self._me.stage()
        self.kinship.stage()
        for replica in self.membership.table.peers:
            self._stage(replica)

    def _forget_expired(self, now: Now) -> None:
        """Forget members that have been gone for long, if most of those that are waited for are present.

        Otherwise this node may be in a minority that is cut off. The claim that a member is forgotten is
        kept for the same time again, so that a node that was away does not bring the member back.
        """
        if not self._since_wall_ms:
            return
        table = self.membership.table
        is_majority = table.has_majority
        ephemeral_ms = REPLACED_PROBES * self._tuning.probe_interval_ms
        for replica, since_ms in list(self._since_wall_ms.items()):
            peer = table.peers.get(replica)
            is_due = now.wall_ms - since_ms >= self._tuning.forget_after_ms
            if peer is None or peer.standing.is_present:
                del self._since_wall_ms[replica]
            elif peer.is_forgotten:
                if is_due:
                    self._drop(peer)
            elif is_majority and (
                is_due or (EPHEMERAL_TAG in peer.member.tags and now.wall_ms - since_ms >= ephemeral_ms)
            ):
                self.membership.forget(replica)

    def _drop(self, peer: TrackedMember) -> None:
        """Remove the last traces of a member that was forgotten long ago."""
        replica, address = peer.member.replica, peer.member.peer
        self.membership.table.drop(replica)
        if self.acquaintances.replica_at(address) in (replica, None):
            self.acquaintances.forget(address)
            self._held.pop(address, None)

    def check_invariants(self) -> None:
        self.membership.check_invariants()
        self.kinship.check_invariants()
        table, mine = self.membership.table, self._me.identity
        is_mine = (table.me.replica, table.me.generation) == (mine.replica, mine.generation)
        assert is_mine, "a node announces another start than its own"
        for replica, peer in table.peers.items():
            is_noted = peer.standing.is_present or replica in self._since_wall_ms
            assert is_noted, "a member that is gone would never be forgotten"
        for address, held in self._held.items():
            assert len(held) <= HELD_MAX
            assert not self.acquaintances.has_word_of(address), "messages wait for a word that has come"
        for address in self.kinship.strangers.addresses:
            assert self.acquaintances.replica_at(address) is None, "a stranger was taken in"

    # -- queries

    def refusal_of_types(self, since: int = TYPES_SINCE) -> Refused | None:
        """Why nobody can make a write yet that needs the feature level ``since``; None if that works.

        A member of release 0.2.0 has no link to this node, but may have one to a node of 0.3.0.
        """
        for peer in self.membership.table.waited_for():
            member = peer.member
            if member.features < since:
                detail = (
                    f"member {member.name} runs kvgossip {member.software}, which does not support this kind"
                    " of write: upgrade it or, if it will never return, run `kvgossip forget"
                    f" {quote(member.name)}`"
                )
                return Refused(Refusal.OLD_MEMBER, detail)
        return None

    def is_far(self, address: Address) -> bool:
        """True if a member of another zone answers at ``address``."""
        replica = self.acquaintances.replica_at(address)
        member = None if replica is None else self.membership.table.find(replica)
        return member is not None and member.zone != self.membership.table.me.zone

    def shares_zone(self, address: Address) -> bool:
        """True if this node has a zone, and a member of that zone answers at ``address``."""
        table, replica = self.membership.table, self.acquaintances.replica_at(address)
        member = None if replica is None else table.find(replica)
        return member is not None and member.zone == table.me.zone != ""

    def statuses(self, now: Now) -> list[MemberStatus]:
        """This node first, then the others by name."""
        table = self.membership.table
        successors = self.membership.successors()
        others = [
            self._status(peer, now.monotonic_ms, successors.get(peer.member.replica))
            for peer in table.known()
        ]
        others.sort(key=lambda status: (status.member.name, status.member.replica))
        incarnation = table.standing.incarnation
        return [
            MemberStatus(table.me, state_name(table.standing), incarnation, 0, 0.0, 0, is_self=True),
            *others,
        ]

    def sample(self, now: Now) -> MemberStatus | None:
        """One live and fit member other than this node, independent of all earlier choices."""
        peer = self.membership.choice.sample()
        return None if peer is None else self._status(peer, now.monotonic_ms)

    def _status(self, peer: TrackedMember, now_ms: int, replaced_by: ReplicaId | None = None) -> MemberStatus:
        replica = peer.member.replica
        return MemberStatus(
            member=peer.member,
            state=state_of(peer),
            incarnation=peer.standing.incarnation,
            heard_ms_ago=None if peer.heard_ms is None else now_ms - peer.heard_ms,
            phi=self.membership.phi(replica, now_ms),
            round_trip_ms=peer.round_trip_ms,
            is_self=False,
            replaced_by=replaced_by,
        )

    def _stage(self, replica: ReplicaId) -> None:
        peer = self.membership.table.peers.get(replica)
        name = f"{META_MEMBERS}{format_id(replica)}"
        since_ms = self._since_wall_ms.get(replica, 0)
        row = None if peer is None else MemberRow(peer.member, peer.standing, since_ms)
        self._staging.stage_meta(name, None if row is None else encode_member(row))


def _read_members(store: Store, journal: EffectQueue) -> list[MemberRow]:
    """A row keeps no troubles. So what is read counts as older: the record that it was made from is news."""
    rows: list[MemberRow] = []
    for name, data in store.scan_meta(META_MEMBERS):
        try:
            row = decode_member(data)
        except EncodingError:
            journal.log("member-record-garbled", record=name)
            continue
        member = replace(row.member, version=max(row.member.version - 1, 0))
        rows.append(replace(row, member=member))
    return rows


def _event(change: MemberChange) -> MemberEvent:
    member = change.member
    return MemberEvent(
        f"member-{change.kind}",
        {"peer": member.peer, "member": member.name, "replica": format_id(member.replica)},
        member,
        change.standing,
    )
