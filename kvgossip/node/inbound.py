"""Dispatch: a frame from a peer is decoded and handed to the machine that it concerns.

No frame does harm. One that breaks the protocol is counted and logged, and so is a row that it asks for and
that cannot be read.
"""

from kvgossip.errors import CorruptRowError, RemoteError
from kvgossip.model.ids import Address
from kvgossip.node.components import Components
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.merge_job import RumorOrigin
from kvgossip.wire import codec
from kvgossip.wire import messages as m

_SPREADING = (m.RumorPush, m.RumorAnswer)


class Dispatch:
    """Knows which machine takes which message, and when none does."""

    def __init__(self, machines: Components) -> None:
        self._machines = machines
        self._reactions = machines.reactions
        self._peers = machines.peers
        self._rumors = machines.rumors
        self._spreading = machines.spreading
        self._exchanges = machines.exchanges
        self._merging = machines.merging
        self._clock = machines.clock
        self._journal = machines.journal

    def receive(self, sender: Address, data: bytes, now: Now) -> bool:
        """A frame from the peer at ``sender``. Never raises for what is in it.

        True if all it had was a push or the answer to one.
        """
        try:
            message, news = codec.decode_frame(data)
            is_far = self._peers.is_far(sender)
            self._machines.traffic.count_received(message, len(data), is_far=is_far)
            self._machines.outbox.backlog.note_frame(sender, len(data), now.monotonic_ms)
            self._receive(sender, message, news, now)
            return news is None and isinstance(message, _SPREADING)
        except RemoteError as error:
            self._journal.count("frames_refused")
            self._journal.log("frame-refused", peer=sender, reason=str(error))
        except CorruptRowError as error:
            self._journal.log_corrupt_row(error, peer=sender)
        return False

    def _receive(self, sender: Address, message: m.Message, news: m.MemberNews | None, now: Now) -> None:
        now_ms = now.monotonic_ms
        if isinstance(message, m.Hello):
            self._machines.repair_limits.handle_hello(sender, message)
            self._reactions.receive_hello(sender, message, now_ms)
            self._machines.lag.note_hello(sender, message)
            if self._peers.acquaintances.has_word_of(sender):
                self._end_silence(sender, now_ms)
            return
        if not self._peers.accepts(sender, message):
            self._journal.count("frames_before_hello")
            self._peers.greet(sender)
            return
        self._end_silence(sender, now_ms)
        self._exchanges.handle_heard(sender, now_ms)
        self._exchanges.zones.observe(sender, message, now_ms)
        self._peers.handle_heard(sender, now_ms)
        if news is not None:
            self._peers.receive(sender, news, now)
        self._dispatch(sender, message, now)

    def _end_silence(self, sender: Address, now_ms: int) -> None:
        """``sender`` can be reached. If news was not sent to it, an exchange brings that."""
        if self._spreading.handle_heard(sender, now_ms):
            self._exchanges.schedule.want(sender, now_ms)

    def _dispatch(self, sender: Address, message: m.Message, now: Now) -> None:
        now_ms = now.monotonic_ms
        match message:  # the most frequent first
            case m.RumorPush():
                self._take_push(sender, message, now)
            case m.RumorAnswer():
                self._spreading.handle_answer(sender, message, now_ms)
            case m.Ping() | m.Ack() | m.PingReq() | m.Nack():
                self._peers.receive(sender, message, now)
            case m.MemberSyn() | m.MemberAck() | m.MemberAck2() | m.MemberNews():
                self._peers.receive(sender, message, now)
            case m.AggregatePush() | m.AggregateAnswer():
                self._machines.aggregation.receive(sender, message, now_ms)
            case m.RumorPull():
                self._rumors.handle_pull(sender, now_ms)
            case m.ChunkAsk():
                self._spreading.handle_fetching(sender, message.key, now_ms)
                self._exchanges.handle_chunk_asked(sender, message.key, now_ms)
                self._machines.chunks.answer(sender, message, self._machines.store.get, now_ms)
            case m.Chunk():
                self._machines.lag.note_chunk(message, now_ms)
                self._merging.handle_chunk(sender, message, self._clock.corrected(now))
            case m.RootAsk():
                self._machines.checks.handle_ask(sender, message)
            case m.RootAnswer():
                self._machines.checks.handle_answer(sender, message)
            case m.WriteAsk() | m.RangeAsk():
                self._machines.copies.handle_ask(sender, message, now_ms)
            case m.WriteTold():
                self._machines.copies.handle_told(sender, message)
            case m.HandoverAsk():
                self._machines.leaving.handle_ask(sender)
            case m.HandoverTold():
                self._machines.leaving.handle_told(sender, message)
            case m.GatewayAsk() | m.GatewayAnswer():
                self._exchanges.zones.receive(sender, message, now_ms)
            case m.RouteAsk() | m.RouteAnswer():
                self._spreading.handle_route(sender, message, now_ms)
            case m.WriterAsk():
                self._machines.proof.handle_ask(sender, message)
            case m.WriterAnswer():
                self._machines.proof.handle_answer(sender, message, now)
            case m.ClockAsk() | m.ClockTold() | m.FrontierDraft() | m.FrontierCovered() | m.FrontierShare():
                self._machines.retirement.receive(sender, message, self._clock.corrected(now))
            case m.Hello():
                raise AssertionError("received before")
            case _:
                self._machines.lag.note_exchange(message)
                self._exchanges.receive(sender, message, self._clock.corrected(now))

    def _take_push(self, sender: Address, push: m.RumorPush, now: Now) -> None:
        if push.note == m.MISSED_NOTE and self._machines.repair_limits.would_ignore_limit(sender):
            return  # unanswered, it leaves its backlog to anti-entropy, which this node paces
        if push.note is not None:
            self._spreading.handle_note(sender, push.note, now.monotonic_ms)
            if not push.entries:
                return
        if self._machines.admission.can_merge():
            origin, corrected = RumorOrigin.of(push), self._clock.corrected(now)
            self._merging.begin(sender, origin, push.entries, push.offers, corrected, push.overtaken)
