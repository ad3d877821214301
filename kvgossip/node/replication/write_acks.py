"""Who has a write: the members are asked, and each one answers from its committed clock.

A client that wants copies of its write waits until enough members have said that it is on their disks. A
member that lacks it answers as soon as that has changed. Whoever only wants to know gets the answers of the
moment.

In a large cluster a write is on a few disks long before it is on all. So only ``FIRST_ASKED`` members are
asked at once, and the others if that was not enough.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum
from random import Random

from kvgossip.config import RANGES_SINCE
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.intervals import holds_all
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Done
from kvgossip.node.interface.results import Ticket
from kvgossip.node.interface.status import Copies, MemberCopy, state_of
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.wire.codec import WRITE_WAIT_MS_MAX
from kvgossip.wire.messages import RangeAsk, WriteAsk, WriteTold

FIRST_ASKED = 32
"""Members that are asked at first whether they have a write."""
AGAIN_MS = 500
"""Whoever has not answered is asked again after this, and whoever was not asked yet is asked."""
TOLD_MS_MAX = 2_000
"""How long to wait for the answers of the moment."""
WAITING_MAX = 4_096
"""Questions of others that wait for a write. A further one is answered at once, and comes again."""

ReplicaAt = Callable[[Address], ReplicaId | None]


class Part(Enum):
    """How many of the nodes must have a write, if that is not a number."""

    MAJORITY = "majority"
    ALL = "all"


@dataclass(frozen=True, slots=True)
class Goal:
    """How far a write must have come: to this many nodes, of ``zone`` if one is named."""

    count: int | Part
    zone: str | None = None
    first: int = 0
    """Unless this is 0, a node counts only if it also has the earlier writes of the same writer, from this
    counter on. A node of release 0.3.0 cannot be asked that."""

    def find_count(self, node_count: int) -> int:
        """How many nodes that is, of ``node_count``."""
        match self.count:
            case Part.MAJORITY:
                return node_count // 2 + 1
            case Part.ALL:
                return node_count
            case count:
                return count


@dataclass(slots=True)
class _Question:
    ticket: Ticket
    dot: Dot
    first: int
    counted: frozenset[ReplicaId]
    """The members that count."""
    needed: int | None
    """How many of them must say yes; None to hear what each one says."""
    ends_ms: int
    again_ms: int
    asked: dict[Address, ReplicaId]
    """The members whose answer has not come."""
    own_count: int
    """1 if this node counts and has it, else 0."""
    answers: dict[ReplicaId, bool] = field(default_factory=dict)
    """Of other members."""

    @property
    def is_reached(self) -> bool:
        return self.needed is not None and self.yes_count >= self.needed

    @property
    def yes_count(self) -> int:
        return self.own_count + sum(self.answers.get(replica, False) for replica in self.counted)


class CopyChecks:
    """Both sides of the question: what this node asks, and what it is asked."""

    def __init__(
        self,
        table: MemberTable,
        replica_at: ReplicaAt,
        staging: GroupCommit,
        *,
        has_met: Callable[[], bool],
        outbox: Outbox,
        journal: EffectQueue,
        rng: Random,
        start_number: StartNumber,
    ) -> None:
        """``has_met``: False while this node looks for its cluster, and does not know how many there are."""
        self._has_met = has_met
        self._table = table
        self._replica_at = replica_at
        self._staging = staging
        self._outbox = outbox
        self._journal = journal
        self._rng = rng
        self._questions: dict[int, _Question] = {}
        self._next_number = start_number >> 1
        """So an answer to an earlier start answers no question of this one."""
        self._waiting: dict[tuple[Address, int], tuple[WriteAsk | RangeAsk, int]] = {}
        """What others wait for, and until when."""
        self._wake_ms: int | None = None

    # -- the node that asks

    def begin(self, ticket: Ticket, dot: Dot, goal: Goal | None, wait_ms: int, now_ms: int) -> None:
        """Ask who has ``dot``. ``Done`` carries ``Copies`` once ``goal`` is reached, or after ``wait_ms``.

        Without a goal it carries what the members say at once.
        """
        me, others = self._table.me, self._table.waited_for()
        zone = None if goal is None else goal.zone
        counted = [m.replica for m in (me, *(p.member for p in others)) if zone is None or m.zone == zone]
        first_counter = (0 if goal is None else goal.first) or dot.counter
        asked = self._find_able(is_range=first_counter < dot.counter)
        if goal is not None and len(asked) > FIRST_ASKED:
            self._rng.shuffle(asked)
        first = len(asked) if goal is None else FIRST_ASKED
        question = _Question(
            ticket,
            dot,
            first_counter,
            frozenset(counted),
            None if goal is None else goal.find_count(len(counted)),
            now_ms + (TOLD_MS_MAX if goal is None else min(wait_ms, WRITE_WAIT_MS_MAX)),
            now_ms + AGAIN_MS,
            dict(asked[:first]),
            int(me.replica in counted and self._staging.committed_clock.covers(dot)),
        )
        number, self._next_number = self._next_number, self._next_number + 1
        self._questions[number] = question
        is_lost = goal is not None and isinstance(goal.count, Part) and not self._has_met()
        if is_lost or (question.needed is not None and question.needed > len(question.counted)):
            question.needed = len(question.counted) + 1
            self._end(number, question)  # no wait would help
        elif not self._end_if_told(number, question):
            self._ask(number, question, question.asked, now_ms)
            self._wake_by(min(question.again_ms, question.ends_ms))

    def handle_told(self, sender: Address, told: WriteTold) -> None:
        question = self._questions.get(told.number)
        replica = None if question is None else question.asked.get(sender)
        if question is None or replica is None or self._replica_at(sender) != replica:
            return  # another replica may answer there: it is asked again
        if told.has_it or question.needed is None:
            question.answers[replica] = told.has_it
            del question.asked[sender]
            self._end_if_told(told.number, question)

    # -- the nodes that answer

    def handle_ask(self, sender: Address, ask: WriteAsk | RangeAsk, now_ms: int) -> None:
        has_it = self._has(ask)
        if has_it or not ask.wait_ms or len(self._waiting) >= WAITING_MAX:
            self._outbox.send(sender, WriteTold(ask.number, has_it))
        else:
            self._waiting[sender, ask.number] = ask, now_ms + ask.wait_ms
            self._wake_by(now_ms + ask.wait_ms)

    def handle_committed(self) -> None:
        """This node's committed clock may have grown."""
        if self._waiting:
            self._answer(name for name, (ask, _) in self._waiting.items() if self._has(ask))

    # -- time

    def handle_timer(self, now_ms: int) -> None:
        if self._wake_ms is None or now_ms < self._wake_ms:
            return
        for number, question in list(self._questions.items()):
            if question.ends_ms <= now_ms:
                self._end(number, question)
            elif question.again_ms <= now_ms:
                question.again_ms = now_ms + AGAIN_MS
                # Also those that have come back meanwhile, and those that did not have it.
                yes = {replica for replica, has_it in question.answers.items() if has_it}
                able = self._find_able(is_range=question.first < question.dot.counter)
                question.asked |= {peer: replica for peer, replica in able if replica not in yes}
                self._ask(number, question, question.asked, now_ms)
        self._answer(name for name, (_, ends_ms) in self._waiting.items() if ends_ms <= now_ms)
        moments = [min(question.again_ms, question.ends_ms) for question in self._questions.values()]
        self._wake_ms = min([*moments, *(ends_ms for _, ends_ms in self._waiting.values())], default=None)

    def next_deadline_ms(self) -> int | None:
        return self._wake_ms

    def check_invariants(self) -> None:
        moments = [min(question.again_ms, question.ends_ms) for question in self._questions.values()]
        moments += [ends_ms for _, ends_ms in self._waiting.values()]
        is_awake = not moments or (self._wake_ms is not None and self._wake_ms <= min(moments))
        assert is_awake, "nobody looks at a question when its time is up"
        assert len(self._waiting) <= WAITING_MAX
        is_told = not any(self._has(ask) for ask, _ in self._waiting.values())
        assert is_told, "a node waits to hear of a write that is here"
        for question in self._questions.values():
            assert not question.is_reached, "a client waits for copies that are there"
            assert question.asked or question.needed is not None, "a client waits for no answer"

    # -- details

    def _has(self, ask: WriteAsk | RangeAsk) -> bool:
        writer, last = ask.dot
        first = min(ask.first, last) if isinstance(ask, RangeAsk) else last
        return holds_all(self._staging.committed_clock.ranges.get(writer, ()), ((first, last),))

    def _find_able(self, *, is_range: bool) -> list[tuple[Address, ReplicaId]]:
        """The members that can answer."""
        members = [peer.member for peer in self._table.live()]
        return sorted((m.peer, m.replica) for m in members if not is_range or m.features >= RANGES_SINCE)

    def _ask(self, number: int, question: _Question, asked: Iterable[Address], now_ms: int) -> None:
        wait_ms = 0 if question.needed is None else question.ends_ms - now_ms
        dot, first = question.dot, question.first
        ask = RangeAsk(number, dot, wait_ms, first) if first < dot.counter else WriteAsk(number, dot, wait_ms)
        for address in asked:
            self._outbox.send(address, ask)

    def _answer(self, names: Iterable[tuple[Address, int]]) -> None:
        """Answer some of those that wait."""
        for name in list(names):
            ask, _ = self._waiting.pop(name)
            sender, number = name
            self._outbox.send(sender, WriteTold(number, self._has(ask)))

    def _end_if_told(self, number: int, question: _Question) -> bool:
        is_told = question.is_reached if question.needed is not None else not question.asked
        if is_told:
            self._end(number, question)
        return is_told

    def _end(self, number: int, question: _Question) -> None:
        del self._questions[number]
        me, answers = self._table.me, question.answers
        has_own = self._staging.committed_clock.covers(question.dot)
        others = [
            MemberCopy(
                p.member.replica, p.member.name, p.member.zone, state_of(p), answers.get(p.member.replica)
            )
            for p in self._table.waited_for()
        ]
        mine = MemberCopy(me.replica, me.name, me.zone, "alive", has_own)
        members = (mine, *sorted(others, key=lambda copy: (copy.name, copy.replica)))
        self._journal.add(Done(question.ticket, Copies(question.dot, members, question.is_reached)))

    def _wake_by(self, at_ms: int) -> None:
        self._wake_ms = at_ms if self._wake_ms is None else min(self._wake_ms, at_ms)
