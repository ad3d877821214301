"""A scenario in which writes share a commit and an acknowledgment query, but not their fate.

It raises ``Violation``.
"""

from functools import partial

from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.version_lineage import SUPERSEDED_DOTS_MAX
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.writes.operations import Write
from kvgossip.wire.messages import Chunk, ExchangeOpen
from tests.simulation.checkers.durability import CopiesAreReal
from tests.simulation.clients.session_clients import check_copies
from tests.simulation.experiments.harness import Harness
from tests.simulation.scenarios.script import Script
from tests.simulation.world.checker import Violation
from tests.simulation.world.network import WanLink

ROUND_TRIP_MS = 280
WAIT_MS = 1_000
LARGE_BYTES = 500_000


def mixed_commit(seed: int) -> None:
    """A majority write shares its commit with a hot key, or with a large value that never arrives.

    Peers learn the earliest dots of the hot key only by anti-entropy, which is lost too.
    """
    hot = [Write(make_key(Kind.KV, b"hot"), Value(b"%d" % n)) for n in range(SUPERSEDED_DOTS_MAX + 10)]
    large = [Write(make_key(Kind.KV, b"large"), Value(bytes(LARGE_BYTES)))]
    for zones in (), ("a", "b", "c"):
        link = WanLink(ROUND_TRIP_MS * MS // 2, 10_000_000)
        harness = Harness(3, seed, zones=zones, wan_link=link, checkers=[CopiesAreReal])
        script = Script(harness)
        script.lose(ExchangeOpen | Chunk)
        _write_beside(script, hot, wait_ms=WAIT_MS if zones else ROUND_TRIP_MS)
        _write_beside(script, large, wait_ms=WAIT_MS if zones else ROUND_TRIP_MS)


def _write_beside(script: Script, others: list[Write], *, wait_ms: int) -> None:
    """Commit a small write after ``others``, and ask for a majority of it and of the first other one."""
    cluster, writer = script.harness.cluster, script.harness.rng.choice(script.harness.nodes)
    writes = [*others, Write(make_key(Kind.KV, b"order"), Value(b"paid"))]
    first, *_, small = cluster.requests.write_batch(
        writer, [(write, frozenset()) for write in writes], lambda _: None
    )
    script.wait("the writes are committed", lambda: first.written and small.written)
    reached: list[bool] = []

    def record(report: WriteAckReport) -> None:
        check_copies(cluster, report)
        reached.append(report.is_goal_reached)

    ask = partial(cluster.requests.find_copies, writer, goal=AckGoal(Quorum.MAJORITY))
    ask(small.dot, wait_ms=wait_ms, on_copies=record)
    ask(first.dot, wait_ms=2 * wait_ms, on_copies=partial(check_copies, cluster))
    script.harness.run(3 * wait_ms)
    if reached != [True]:
        raise Violation(
            "ConfirmedAlone", "a write was not confirmed, because a peer lacks another of its commit"
        )
