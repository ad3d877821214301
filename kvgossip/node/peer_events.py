"""What a node does when a peer comes, says who it is, falls silent or goes.

``Peers`` knows the other nodes. What follows from a change among them, for the machines that talk to them and
for the log, follows here and nowhere else.
"""

from kvgossip.model.ids import Address, format_id
from kvgossip.model.member import Member
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.lifecycle.bootstrap import Bootstrap
from kvgossip.node.lifecycle.writer_id_check import WriterProof
from kvgossip.node.membership.local_member import LocalMember
from kvgossip.node.membership.peer_registry import Peers
from kvgossip.node.membership.zone_members import read_zone_map
from kvgossip.node.replication.anti_entropy import Exchanges
from kvgossip.node.replication.disseminator import Disseminator
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.swim.member_table import MEMBERS_MAX, addresses
from kvgossip.wire.messages import Hello

REFUSED_TOLD_MS = 60_000
"""That strangers are refused is logged at most this often."""


class MemberReactions:
    """Hands a Hello to ``Peers``, and what has changed among the members to the machines."""

    def __init__(
        self,
        peers: Peers,
        me: LocalMember,
        staging: GroupCommit,
        *,
        admission: Admission,
        proof: WriterProof,
        spreading: Disseminator,
        exchanges: Exchanges,
        catching_up: Bootstrap,
        journal: EffectQueue,
    ) -> None:
        self._peers = peers
        self._table = peers.membership.table
        self._me = me
        self._staging = staging
        self._admission = admission
        self._proof = proof
        self._spreading = spreading
        self._exchanges = exchanges
        self._catching_up = catching_up
        self._journal = journal
        self._refused_count, self._refused_again_ms = 0, 0
        """How many refused strangers are in the log, and when the next may be."""

    def receive_hello(self, sender: Address, hello: Hello, now_ms: int) -> None:
        was = self._peers.acquaintances.renewed_at(sender, hello.me)
        is_new, copied = self._peers.receive_hello(sender, hello, now_ms)
        if copied is not None and self._become_another(copied, now_ms):
            self._peers.greet(sender)
        if is_new:
            self._exchanges.handle_new_start(sender)
        if self._peers.acquaintances.replica_at(sender) == hello.me.replica:
            self._catching_up.handle_hello(sender, hello, now_ms)
        if was is not None:
            self._journal.log(
                "peer-was-copy",
                peer=sender,
                replica=format_id(hello.me.replica),
                reason=f"its data directory is a copy of that of {format_id(was)}, so it continues as a new"
                " replica",
            )
        self._peers.handle_heard(sender, now_ms)

    @property
    def are_due(self) -> bool:
        """True if something has changed among the members."""
        return (
            self._peers.kinship.is_due
            or self._table.has_news
            or self._table.strangers_refused > self._refused_count
        )

    def react(self, now: Now) -> None:
        """Tell the log and the machines what has changed among the members."""
        if self._peers.adopt_identity():
            self._proof.hurry()
            self._set_targets(now.monotonic_ms)
        if self._table.take_found_copy():
            self._become_another("a newer instance of the same replica is already a member", now.monotonic_ms)
        if self._table.strangers_refused > self._refused_count and now.monotonic_ms >= self._refused_again_ms:
            self._log_refused(self._table.strangers_refused, now.monotonic_ms)
        changes = self._peers.take_changes(now)
        if changes:
            self._proof.hurry()
        if any(change.kind != "suspect" for change in changes):
            self._set_targets(now.monotonic_ms)
            self._peers.vote_on_clock(now)
        if changes:
            self._catching_up.handle_members(now.monotonic_ms)
        for change in changes:
            if change.kind == "alive":
                self._exchanges.meet(change.member.peer, now.monotonic_ms)
            elif change.kind == "left" and self._is_there(change.member):
                self._exchanges.handle_left(change.member.peer)

    def _is_there(self, member: Member) -> bool:
        """True unless another replica answers at the address of ``member`` by now."""
        return self._peers.acquaintances.replica_at(member.peer) == member.replica

    def _become_another(self, why: str, now_ms: int) -> bool:
        """This data directory is a copy of another, and both are members: go on as a new one.

        False if nothing can be written: then this node stays what it is.
        """
        if self._admission.is_closed:
            return False
        self._me.renew()
        self._staging.renew_writer(why)
        self._peers.handle_new_identity()
        self._spreading.handle_members(now_ms)
        self._catching_up.announce()
        self._journal.log("copy-found", reason=why, replica=format_id(self._me.identity.replica))
        return True

    def _log_refused(self, count: int, now_ms: int) -> None:
        self._journal.log("members-refused", count=count - self._refused_count, limit=MEMBERS_MAX)
        self._refused_count, self._refused_again_ms = count, now_ms + REFUSED_TOLD_MS

    def _set_targets(self, now_ms: int) -> None:
        """Who is live may have changed. Data is compared with those that can serve, if there are any."""
        zone = self._table.me.zone
        live = list(self._table.live())
        fit = [peer for peer in live if self._catching_up.is_of_use(peer.member)] or live
        fit_far = addresses(peer for peer in fit if peer.member.zone != zone)
        self._spreading.handle_members(now_ms)
        self._exchanges.zones.set_map(read_zone_map(self._table), now_ms)
        self._exchanges.schedule.set_targets(addresses(fit), fit_far)
