"""Sessions at a node whose clock has more gaps than it can record, which ``simulation check`` never meets.

``OwnSessionIsServed``: a node serves a session that has used no other node. Wherever a session is served, it
must find every key that it has read before (``MonotonicReads``). No key is deleted.
"""

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.ids import Key
from kvgossip.model.tokens.session_token import Session, decode_session
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.wire.codec import decode, encode
from kvgossip.wire.messages import ExchangeOpen, InlineEntry, RumorPush
from tests.simulation.clients.quorum_clients import WAIT_MS, QuorumRequests
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.faults import make_operator
from tests.simulation.world.checker import Violation
from tests.simulation.world.node import SimNode

COMMIT_MS = 100
SETTLE_MS = 60_000


def healing_session(seed: int) -> None:
    """Two nodes have every other write. A client reads the writes whose dots one of them has dropped."""
    harness = Harness(3, seed)
    cluster, operator = harness.cluster, make_operator(harness)
    writer, home, other = harness.rng.sample(harness.nodes, 3)
    harness.network.intercept = lambda _, __, data: (
        None if isinstance(decode(data), RumorPush | ExchangeOpen) else data
    )
    keys = [harness.write(writer, f"k{number}") for number in range(2 * CLOCK_RANGES_MAX + 40)]
    harness.run(COMMIT_MS)

    def deliver(node: SimNode, delivered: list[Key]) -> None:
        entries = tuple(InlineEntry(key, writer.disk.store.get(key) or b"") for key in delivered)
        cluster.deliver(writer.address, node.address, encode(RumorPush(1, entries, ())))
        harness.run(COMMIT_MS)

    def restart() -> None:
        cluster.crash(home, is_power_loss=True)
        cluster.start(home)
        harness.run(COMMIT_MS)

    for node in (home, other):
        deliver(node, keys[:-20:2])
    early_backup, client = operator.back_up(home), _Client(home)
    deliver(home, [keys[-15]])
    client.read(keys[-15])  # the clock has its dot, as the highest, until the next delivery
    deliver(home, [keys[-13], keys[-1]])
    client.read(keys[-13])
    QuorumRequests(cluster).read(home, AckGoal(Quorum.ALL), keys=(keys[-11],))
    harness.run(WAIT_MS)
    client.read(keys[-11])
    if home.running.group_commit.committed_clock.includes(client.session.observed):
        raise Violation("Shape", "the node clock covers the session")
    for _ in range(2):
        restart()
        client.check_served(home, is_required=True)
    client.check_served(other, is_required=False)

    late_backup = operator.back_up(home)
    operator.restore(early_backup)
    restart()
    client.check_served(home, is_required=False)
    operator.restore(late_backup)
    operator.damage(home, harness.rng, 1.0)
    for _ in range(2):
        restart()
        client.check_served(home, is_required=False)

    harness.network.intercept = None
    if harness.wait(lambda: other.running.can_serve_session(client.session), SETTLE_MS) is None:
        raise Violation("Shape", "another node never serves the session")
    client.check_served(other, is_required=False)


class _Client:
    def __init__(self, home: SimNode) -> None:
        self.session = Session()
        self._home = home
        self._keys: list[Key] = []

    def read(self, key: Key) -> None:
        self.check_served(self._home, is_required=True)
        replica, secret = self._home.running, self._home.secret
        if (entry := replica.rows.get(key)) is None:
            raise Violation("Shape", f"{key!r} has not arrived")
        self._keys.append(key)
        token = replica.session_token(replica.advance_session(self.session, entry.dots()), secret)
        self.session = decode_session(secret, token)

    def check_served(self, node: SimNode, *, is_required: bool) -> None:
        if not node.running.can_serve_session(self.session):
            if is_required:
                raise Violation("OwnSessionIsServed", f"{node.name} refuses a token that it has issued")
        elif missing := [key for key in self._keys if node.running.rows.get(key) is None]:
            raise Violation("MonotonicReads", f"{node.name} serves a session without {missing}")
