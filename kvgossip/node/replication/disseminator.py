"""Spreading: which way news takes to the other nodes.

What a client wrote goes into the log of own writes, if this node sends it to all its peers at once: they are
of one zone and no more than ``own_fanout``, and rumors are pushed to those who may lack them. All else is a
rumor: writes in other clusters, large entries, and what came from a peer. But news that came from the log of
a peer is held back until that one says that all have it.

Gossip stays within a zone. The node that accepts a write also sends it to one node in each other zone, which
gossips it there as if it were its own. Nobody else sends it across, unless the writer asks it to relay the
write to zones that it cannot reach, or runs release 0.3.0, which relies on its peers to do that.
"""

from collections.abc import Callable, Mapping, Sequence

from xxhash import xxh3_64_intdigest

from kvgossip.config import BACKLOG_SINCE, RumorDirection, RumorTargets, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key, StartNumber
from kvgossip.model.member import Member
from kvgossip.model.superseded_dots import NO_TRAIL, SupersededDots
from kvgossip.node.membership.zone_members import read_zone_map
from kvgossip.node.write_path.merge_job import MergeJob, RumorOrigin
from kvgossip.node.write_path.staged_row import StagedRow
from kvgossip.protocol.anti_entropy.scheduler import AntiEntropy
from kvgossip.protocol.cross_zone.receivers import ZONE_SEQUENCES
from kvgossip.protocol.cross_zone.sender import ZoneSender
from kvgossip.protocol.cross_zone.zone_map import ZoneMap
from kvgossip.protocol.flow_control.retransmission import STALL_MS_MAX
from kvgossip.protocol.gossip.deferred_rumors import DeferredRumors
from kvgossip.protocol.gossip.log_replay import HEALING_MS
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCES, LogPeer, ReplicationLog
from kvgossip.protocol.gossip.rumor_mongering import RumorMonger
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable, addresses
from kvgossip.wire.messages import MISSED_NOTE, NOT_ALL, Carried, LogNote, RouteAnswer, RouteAsk, RumorAnswer

_News = tuple[Key, int, StagedRow | None]
"""A key, the digest of its version, and the row that was committed for the key."""
_new = tuple.__new__


class Disseminator:
    """The rumors of one node, its log, and what it holds back."""

    def __init__(
        self,
        table: MemberTable,
        rumors: RumorMonger,
        across: ZoneSender,
        outbox: Outbox,
        tuning: Tuning,
        start: StartNumber,
        is_limited: Callable[[Address], bool],
    ) -> None:
        self._table = table
        self._tuning = tuning
        self._rumors = rumors
        self._across = across
        self._zones = ZoneMap()
        """Empty with direct mail, which ignores zones."""
        self._log = ReplicationLog(tuning, outbox, start, is_limited)
        self._held: DeferredRumors[_News] = DeferredRumors(tuning, self._pass_on_held)
        self._may_log = (
            tuning.rumor_targets is RumorTargets.INFORMED and tuning.rumor_direction is RumorDirection.PUSH
        )
        self._live_count = 0
        self._healing_until_ms = 0
        """Until then a peer is taken to be sending much that this node has missed."""
        self._announced_ms: dict[Address, int] = {}
        """The peers that have announced more of that, and until when it is expected."""

    # -- queries

    @property
    def hot_count(self) -> int:
        return max(self._rumors.hot_count, self._across.backlog_count) + self._log.hot_count

    @property
    def unshared_count(self) -> int:
        """How many new versions no peer is known to have."""
        only_across = 0 if self._zones.near else self._across.backlog_count
        return self._rumors.unshared_count + self._log.unshared_count + only_across

    @property
    def spared_count(self) -> int:
        return self._held.spared_count

    @property
    def was_dropped(self) -> bool:
        """True if a version was dropped for want of room: an exchange has to bring it to the others."""
        return self._rumors.was_dropped or bool(self._log.skipping) or bool(self._across.skipped)

    def is_healing(self, now_ms: int) -> bool:
        """True while logs carry much that this node or a peer has missed."""
        return now_ms < max([self._healing_until_ms, *self._announced_ms.values()]) or self._log.is_healing(
            now_ms
        )

    def is_delivering(self, peer: Address, lacked_count: int, now_ms: int) -> bool:
        """True while the ``lacked_count`` entries that ``peer`` lacks are on their way over a slow link."""
        return self._log.is_delivering(peer, lacked_count, now_ms)

    def counters(self) -> dict[str, int]:
        rumors, log = self._rumors, self._log
        return {
            "rumors_sent": rumors.sent_count + log.sent_count + self._across.sent_count,
            "rumors_useful": rumors.useful_count + log.useful_count + self._across.useful_count,
            "rumors_removed": rumors.removed_count + log.added_count - log.hot_count,
            "rumors_spared": self._held.spared_count,
        }

    # -- news

    def handle_written(self, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Spread those of some durable rows that clients wrote here, with what peers have added to them."""
        rumors, inline_bytes_max = self._rumors, self._tuning.rumor_inline_bytes_max
        has_log, has_rumors = self._log.has_readers, bool(rumors.hot_count)
        if not has_log and not self._table.peers:
            return  # a node by itself: whoever joins gets them by an exchange
        entries: list[Carried] = []
        overtaken: dict[int, tuple[Dot, ...]] = {}
        for key, row in rows.items():
            if not row.becomes_hot or row.data is None or row.digest is None:
                continue
            is_logged = has_log and len(row.data) <= inline_bytes_max
            if is_logged and not (has_rumors and rumors.is_hot(key)):  # else it overtakes that rumor
                if row.overtaken:
                    overtaken[len(entries)] = row.overtaken
                entries.append(_new(Carried, (key, row.data)))
            else:
                rumors.make_hot(key, row.digest, None, now_ms, row.trail)
                self._across.add(key, row.trail, now_ms)
        if entries:
            self._log.add(entries, overtaken, now_ms)

    def handle_merged(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Spread the news of a message, which is durable with ``rows``."""
        origin = job.origin
        note = origin.note if isinstance(origin, RumorOrigin) else None
        if note is not None and _is_missed(note):
            if job.news:
                self._healing_until_ms = now_ms + HEALING_MS
            return
        news = [(k, digest, row) for k, digest in job.news if not ((row := rows.get(k)) and row.becomes_hot)]
        if isinstance(origin, RumorOrigin) and note is not None and self._held.trusts(note):
            if news and self._live_count > 1:
                start = origin.sequence - len(job.was_news)
                self._held.hold(job.sender, news, note, start=start, end=origin.sequence, now_ms=now_ms)
            return
        if self._zones.far:
            self._spread_among_zones(job.sender, news, now_ms)
            if isinstance(origin, RumorOrigin) and origin.relay_to:
                trails = {key: _trail_of(row, digest) for key, digest, row in news}
                updates = [(key, trails.get(key, NO_TRAIL)) for key in origin.relayed_keys]
                self._across.forward(job.sender, origin.relay_to, updates, now_ms)
            return
        for key, digest, row in news:
            self._rumors.make_hot(key, digest, job.sender, now_ms, _trail_of(row, digest))

    def replace_dropped(self, schedule: AntiEntropy, now_ms: int) -> None:
        """Let exchanges bring what was dropped."""
        if self._rumors.take_dropped():
            schedule.want_each(now_ms)
        for peer in (*self._log.take_skipping(), *self._across.take_skipped()):
            schedule.want(peer, now_ms)

    def hurry(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        self._held.pass_on_all(now_ms)
        self._rumors.hurry(now_ms)
        self._across.hurry(now_ms)
        self._log.hurry(now_ms)

    def end_pause(self, now_ms: int) -> None:
        """A client waits until peers have its write."""
        self._log.end_pause(now_ms)

    # -- peers

    def handle_members(self, now_ms: int) -> None:
        """Who is live may have changed, or who this node is."""
        table = self._table
        live = list(table.live())
        targets = addresses(live)
        if self._tuning.rumor_targets is not RumorTargets.MAIL:
            self._zones = read_zone_map(table)
            self._across.set_map(self._zones, now_ms)
        far = self._zones.far
        self._rumors.set_targets([peer.address for peer in self._zones.near] if far else targets)
        self._rumors.serial_peers = {p.member.peer for p in live if p.member.features < BACKLOG_SINCE}
        self._live_count = len(targets)
        if not self._may_log or far or len(targets) > self._tuning.own_fanout:
            self._held.members = NOT_ALL
            self._log.close(now_ms)
            return
        members = sorted((peer.member for peer in live), key=lambda member: (member.peer, member.replica))
        readers = {m.peer: LogPeer(m.peer, m.replica, m.features >= BACKLOG_SINCE) for m in members}
        readers.pop(table.me.peer, None)  # what this node was before its directory was deleted
        present = {member.replica for member in members}
        down = [peer.member.replica for peer in table.waited_for() if peer.member.replica not in present]
        self._held.members = fingerprint = _fingerprint([table.me, *members])
        self._log.set_peers(list(readers.values()), down=down, members=fingerprint, now_ms=now_ms)

    def handle_note(self, sender: Address, note: LogNote, now_ms: int) -> None:
        """A push from the log of ``sender`` has come."""
        if _is_missed(note):
            self._announced_ms = {peer: ms for peer, ms in self._announced_ms.items() if ms > now_ms}
            if note.wait_ms or sender in self._announced_ms:
                self._announced_ms[sender] = now_ms + min(note.wait_ms or HEALING_MS, STALL_MS_MAX)
        elif not self._table.has_news:  # else the fingerprint is about to change
            self._held.handle_note(sender, note, now_ms)

    def handle_answer(self, sender: Address, answer: RumorAnswer, now_ms: int) -> None:
        if answer.sequence >= LOG_SEQUENCES:
            self._log.handle_answer(sender, answer, now_ms)
        elif answer.sequence >= ZONE_SEQUENCES:
            self._across.handle_answer(sender, answer, now_ms)
        else:
            self._rumors.handle_answer(sender, answer, now_ms)

    def handle_route(self, sender: Address, message: RouteAsk | RouteAnswer, now_ms: int) -> None:
        if isinstance(message, RouteAsk):
            self._across.handle_route_ask(sender, message, now_ms)
        else:
            self._across.handle_route_answer(sender, message, now_ms)

    def handle_heard(self, sender: Address, now_ms: int) -> bool:
        """Any frame came from ``sender``. True if it had been left out."""
        was_silent = self._log.handle_heard(sender, now_ms)
        was_silent |= self._across.handle_heard(sender, now_ms)
        return self._rumors.handle_heard(sender, now_ms) or was_silent

    def handle_fetching(self, sender: Address, key: Key, now_ms: int) -> None:
        """``sender`` has asked for a chunk of the large entry at ``key``."""
        self._rumors.handle_fetching(sender, key, now_ms)
        self._across.handle_fetching(sender, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self._rumors.handle_send_failed(to, now_ms)
        self._across.handle_send_failed(to, now_ms)
        self._log.handle_send_failed(to, now_ms)
        self._announced_ms.pop(to, None)

    # -- time

    def handle_timer(self, now_ms: int) -> None:
        self._held.handle_timer(now_ms)
        self._log.handle_timer(now_ms)
        self._rumors.handle_timer(now_ms)
        self._across.handle_timer(now_ms)

    def next_deadline_ms(self) -> int | None:
        each = (
            self._rumors.next_deadline_ms(),
            self._across.next_deadline_ms(),
            self._log.next_deadline_ms(),
            self._held.next_deadline_ms(),
        )
        return min([deadline_ms for deadline_ms in each if deadline_ms is not None], default=None)

    def check_invariants(self) -> None:
        self._rumors.check_invariants()
        self._across.check_invariants()
        self._log.check_invariants()
        self._held.check_invariants()

    def _spread_among_zones(self, sender: Address, news: Sequence[_News], now_ms: int) -> None:
        """Gossip what a peer has sent, while other zones are live."""
        peer = self._zones.find(sender)
        source = sender if peer is None or peer.zone == self._zones.zone else None
        for key, digest, row in news:
            trail = _trail_of(row, digest)
            self._rumors.make_hot(key, digest, source, now_ms, trail)
            self._across.note_replaced(key, trail)
            if peer is not None and not peer.knows_gateways:
                self._across.add(key, trail, now_ms, except_zone=peer.zone)

    def _pass_on_held(self, sender: Address, news: Sequence[_News], now_ms: int) -> None:
        for key, digest, row in news:
            self._rumors.make_hot(key, digest, sender, now_ms, _trail_of(row, digest), was_held=True)


def _is_missed(note: LogNote) -> bool:
    return note.members == NOT_ALL and note._replace(wait_ms=0) == MISSED_NOTE


def _trail_of(row: StagedRow | None, digest: int) -> SupersededDots:
    return NO_TRAIL if row is None or row.digest != digest else row.trail


def _fingerprint(members: Sequence[Member]) -> int:
    """Names a set of members with their addresses: copies of one directory have one id for a while."""
    names = sorted(f"{member.peer} {member.replica}" for member in members)
    fingerprint: int = xxh3_64_intdigest("\n".join(names).encode())
    return fingerprint
