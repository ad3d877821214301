"""The queue of messages that the state machines send. The replica drains it after every input."""

from kvgossip.model.ids import Address
from kvgossip.replica.flow_control.retransmission import LinkBacklog
from kvgossip.wire.messages import Message


class Outbox:
    def __init__(self) -> None:
        self.messages: list[tuple[Address, Message]] = []
        self.backlog = LinkBacklog()
        """Estimates which links may still be busy with earlier frames."""

    def send(self, to: Address, message: Message) -> None:
        self.messages.append((to, message))

    def take(self) -> list[tuple[Address, Message]]:
        taken, self.messages = self.messages, []
        return taken
