"""What every simulated node does with its replica, whatever its disk and network are like."""

from abc import ABC, abstractmethod

from kvgossip.replica.interface.effects import Commit, Done, Notify, Send
from kvgossip.replica.replica import Replica
from kvgossip.store.interface import CommitBatch


class Driver(ABC):
    replica: Replica

    def perform_effects(self) -> None:
        """Call this after every input to ``replica``."""
        for effect in self.replica.take_effects():
            match effect:
                case Send():
                    self.send(effect)
                case Commit(batch):
                    self.begin_commit(batch)
                case Done():
                    self.finish(effect)
                case Notify():
                    self.notify(effect)

    @abstractmethod
    def send(self, send: Send) -> None: ...

    @abstractmethod
    def begin_commit(self, batch: CommitBatch) -> None:
        """Write ``batch``, now or later, and then report it to ``replica.handle_committed``."""

    @abstractmethod
    def finish(self, done: Done) -> None: ...

    def notify(self, notify: Notify) -> None:  # noqa: B027  (most drivers have no use for notices)
        pass
