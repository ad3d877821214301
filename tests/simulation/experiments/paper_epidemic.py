"""The feedback rule of Demers et al. 1987, for the model of ``kvgossip/lab/sim/epidemic.py``.

A contact is *useful* if the rumor was new to its receiver, which reports that as *feedback*.

A real node reports a rumor as known as soon as it has received it. In the paper, feedback reflects the state
at the start of the cycle, so two contacts with an uninformed node in one cycle are both useful. All pulls
from one node in a cycle also count together: any useful pull resets the counter, and otherwise it increases
by one (footnote to Table 3).
"""

from kvgossip.config import RumorDirection, RumorTargets, Tuning
from kvgossip.lab.sim.epidemic import CYCLE_MS, Epidemic, in_cycles
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.rumor_mongering import RumorMonger
from kvgossip.wire import messages

PAPER = in_cycles(Tuning(fanout=1, rumor_k=1, rumor_targets=RumorTargets.UNIFORM))
"""The paper's "push, feedback, counter" variant, from which the other variants are derived."""


class PaperEpidemic(Epidemic):
    def __init__(self, node_count: int, tuning: Tuning, seed: int) -> None:
        super().__init__(node_count, tuning, seed)
        self._infected: list[tuple[int, Address]] = []
        """The nodes that received the rumor in this cycle, and its senders."""
        self._feedback: dict[int, list[tuple[Address, messages.RumorAnswer]]] = {}
        """This cycle's responses to each node that was pulled from."""

    def _cycle(self, cycle: int) -> None:
        super()._cycle(cycle)
        for number, responses in self._feedback.items():
            self._apply_feedback(self._nodes[number].monger, responses, cycle * CYCLE_MS)
        self._feedback.clear()
        for number, source in self._infected:
            if number not in self._reached_at:
                self._infect(number, source, cycle=cycle)
        self._infected.clear()

    def _accept_rumor(self, number: int, source: Address, cycle: int) -> None:
        self._infected.append((number, source))

    def _accept_feedback(
        self, number: int, source: Address, answer: messages.RumorAnswer, now_ms: int
    ) -> None:
        if self._tuning.rumor_direction is RumorDirection.PULL:
            self._feedback.setdefault(number, []).append((source, answer))
        else:
            super()._accept_feedback(number, source, answer, now_ms)

    def _apply_feedback(
        self, monger: RumorMonger, responses: list[tuple[Address, messages.RumorAnswer]], now_ms: int
    ) -> None:
        """Pass on a cycle's useful responses, or a single useless one if there are none.

        The remaining contacts are reported as failed sends, so they do not count.
        """
        useful = [response for response in responses if any(response[1].was_new)]
        counted = useful or responses[:1]
        for source, response in counted:
            monger.handle_ack(source, response, now_ms)
        # The counted contacts have been acknowledged above, so only the others are still open.
        for source, _ in responses:
            monger.delivery.handle_send_failed(source, now_ms)
