"""The steps of scenarios that lose chosen messages and wait for states, so as not to depend on timing."""

from collections.abc import Callable
from types import UnionType

from kvgossip.model.ids import Address, Key
from kvgossip.wire.codec import decode_frame, encode
from kvgossip.wire.messages import Message
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import make_operator
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

WAIT_MS_MAX = 60_000


class Script:
    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.rewrite: Callable[[Address, Message], Message | None] = lambda _, message: message
        """Takes a sender and its message, and returns the message to deliver, if any."""
        self.sent: list[tuple[Address, Address, Message]] = []
        """The source, target and content of each message that was not lost."""
        self._losses: list[tuple[type | UnionType, SimNode | None]] = []
        harness.network.intercept = self._intercept

    def lose(self, kinds: type | UnionType, node: SimNode | None = None) -> Callable[[], None]:
        """Lose these messages, or only those to and from ``node``, until the result is called.

        ``MemberNews`` is also lost where it is piggybacked on another message.
        """
        self._losses.append((kinds, node))
        return lambda: self._losses.remove((kinds, node))

    def wait(self, claim: str, holds: Callable[[], object], invariant: str = "Shape") -> None:
        """Run until ``holds()``. Raises ``Violation`` of ``invariant`` if it never does."""
        if self.harness.wait(lambda: bool(holds()), WAIT_MS_MAX, step_ms=5) is None:
            raise Violation(invariant, f"timed out waiting until {claim}")

    def start_node(self, *seeds: SimNode, zone: str = "", awaits_silent_seeds: bool = True) -> SimNode:
        node = self.harness.add_node(len(self.harness.nodes), [seed.address for seed in seeds], zone)
        node.awaits_silent_seeds = awaits_silent_seeds
        self.harness.cluster.start(node)
        self.wait(f"{node.name} has started", lambda: node.is_started)
        return node

    def write(self, node: SimNode) -> Key:
        """Write a key that is named after ``node``, and wait until it is committed there."""
        key = self.harness.write(node, f"key of {node.name}")
        self.wait(f"{node.name} has stored its write", lambda: self.harness.has_key(node, key))
        return key

    def forget(self, node: SimNode, *, absent: SimNode) -> None:
        """Remove an unreachable member through ``node``, as soon as it is down."""
        operator, replica = make_operator(self.harness), absent.running.status().replica
        self.wait(f"{absent.name} is down", lambda: operator.forget(node, replica))

    def sees_problem(self, observer: SimNode, node: SimNode, problem: str) -> bool:
        """Return True if ``observer`` has a member record of ``node`` with this health problem."""
        views = observer.running.members(observer.now(self.harness.scheduler.now_us))
        return any(
            view.member.peer == node.address and problem in view.member.health_problems for view in views
        )

    def has_sent(self, kinds: type | UnionType, first: SimNode, second: SimNode) -> bool:
        """Return True if ``sent`` has such a message between the two nodes, in either direction."""
        pair = {first.address, second.address}
        return any(isinstance(message, kinds) and {a, b} == pair for a, b, message in self.sent)

    def _intercept(self, source: Address, target: Address, data: bytes) -> bytes | None:
        message, member_updates = decode_frame(data)
        rewritten = None if self._is_lost(source, target, message) else self.rewrite(source, message)
        if rewritten is None:
            return None
        self.sent.append((source, target, rewritten))
        loses_updates = member_updates is not None and self._is_lost(source, target, member_updates)
        return data if rewritten is message and not loses_updates else encode(rewritten)

    def _is_lost(self, source: Address, target: Address, message: Message) -> bool:
        return any(
            isinstance(message, kinds) and (node is None or node.address in (source, target))
            for kinds, node in self._losses
        )
