"""A node keeps a write to itself only if all whom it could tell have answered for that write."""

from collections import defaultdict

from kvgossip.protocol.gossip.log_replay import MISSED_SEQUENCES
from kvgossip.protocol.gossip.replication_log import LOG_SEQUENCES
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.disk_oracle import Ledger
from kvgossip.sim.world.frames import FrameContents
from kvgossip.sim.world.history import History
from kvgossip.wire.messages import LogNote


class AllHaveIt(Checker):
    def __init__(self, history: History, ledger: Ledger) -> None:
        super().__init__(history, ledger)
        self._answered: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        """The positions in the log of one node for which another one has answered."""

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        answer = contents.answer
        if answer is not None and LOG_SEQUENCES <= answer.sequence < MISSED_SEQUENCES:
            self._answered[to, node].update(range(answer.sequence - len(answer.was_news), answer.sequence))

    def on_spared(self, node: str, origin: str, note: LogNote, live: set[str]) -> None:
        for other in sorted(live - {origin}):
            if not self._answered[origin, other].issuperset(range(note.had_from, note.had_to)):
                raise self.fail(
                    f"{node} believes {origin} that all have its writes, but {other} may lack some"
                )
