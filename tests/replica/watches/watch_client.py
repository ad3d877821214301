"""A client that follows a watch on a ``ManualReplica``."""

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.model.tokens.watch_token import decode_token
from kvgossip.replica.watches.cursor import Watch
from kvgossip.replica.watches.delivery import WatchStep
from kvgossip.replica.watches.resume import RESET_TOKEN_UNKNOWN
from kvgossip.replica.watches.target import WatchTarget
from tests.replica.manual_replica import SECRET, ManualReplica

ALL = WatchTarget((Key(b"\1"),))


class WatchClient:
    """A client that applies the events of a watch to its ``state``, a dictionary by key name."""

    def __init__(self, node: ManualReplica, target: WatchTarget = ALL, token: str = "") -> None:
        self.node, self.wake_count, self.state, self.events = node, 0, {}, []
        position = decode_token(SECRET, token, node.replica.watches.base_clocks.find) if token else None
        reset_reason = RESET_TOKEN_UNKNOWN if token and position is None else ""
        self.watch: Watch = node.replica.watch(
            target, self.wake, token=position, reset_reason=reset_reason, now=node.now
        )
        node.perform_effects()
        self.resets, self.token, self.is_caught_up = [], token, False

    def wake(self) -> None:
        self.wake_count += 1

    def read(self) -> list[str]:
        """Apply all available steps, and return the names of the delivered keys."""
        delivered = []
        while (step := self.watch.take(self.node.now)) is not None:
            delivered += self.take(step)
        return delivered

    def take(self, step: WatchStep) -> list[str]:
        if step.reset_reason:
            self.state.clear()
            self.resets.append(step.reset_reason)
        for key, entry, *_ in step.changes:
            live = None if entry is None else entry.live(self.node.now.wall_ms)
            self.state.pop(key[1:].decode(), None)
            if live:
                self.state[key[1:].decode()] = live.body if isinstance(live, Value) else len(live)
        _, self.token = step.tokens(
            SECRET, self.node.replica.horizon_state.effective, "" if step.reset_reason else self.token
        )
        self.is_caught_up = step.is_caught_up
        return [key[1:].decode() for key, *_ in step.changes]


MV = WatchTarget((Key(b"\2"),))


def caught_up_client(node, target=ALL):
    client = WatchClient(node, target)
    client.read()
    return client


def take_token(node, target=ALL):
    client = caught_up_client(node, target)
    node.replica.end_watch(client.watch)
    return client.token


def resume(node, token, target=ALL):
    """Return the reasons for resets, and the names of the delivered keys."""
    client = WatchClient(node, target, token)
    delivered = client.read()
    assert client.is_caught_up
    return client.resets, delivered


def take_changes(client):
    steps = iter(lambda: client.watch.take(client.node.now), None)
    return [change for step in steps for change in step.changes]
