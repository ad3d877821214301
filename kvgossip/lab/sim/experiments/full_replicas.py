"""Spreads a rumor among complete replicas, to validate the simplified model of ``lab/sim/epidemic.py``.

Each node is a ``Replica`` with its own store and member table. It commits every write, and sends a ``Hello``
on first contact. As in the model, time advances in cycles, and messages and commits take no time. One cluster
spreads all rumors, with one key per seed.

Anti-entropy frames are dropped, because they would repair whatever the rumor missed. So are comparisons of
member tables, which differ until all nodes know each other. Probes and membership updates carry no data, and
are postponed.
"""

from dataclasses import replace

from kvgossip.config import Tuning
from kvgossip.lab.sim.epidemic import CYCLE_MS, CYCLES_MAX, in_cycles
from kvgossip.lab.sim.experiments.result import ResultRow
from kvgossip.lab.sim.experiments.sweep import Measurement, Task, make_row
from kvgossip.lab.sim.instant_cluster import InstantCluster, InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Kind, make_key
from kvgossip.model.member import MemberClaim
from kvgossip.replica.writes.operations import Write
from kvgossip.wire import codec, messages

NEVER_MS = 1_000_000_000
RECORDS_AT_ONCE = 24
"""The number of member records per frame, which keeps it within the size that real nodes send."""
FRAMES_PER_NODE_MAX = 1_000
"""A generous limit, since a node sends only a few frames per cycle."""
ENTRY_MESSAGES = (messages.RumorPush, messages.RumorAnswer)


def gossip_only(tuning: Tuning) -> Tuning:
    """Return ``tuning`` for synchronous cycles, with everything but rumors postponed."""
    return replace(
        in_cycles(tuning),
        probe_interval_ms=NEVER_MS,
        news_interval_ms=NEVER_MS,
        news_bytes_max=0,
        news_mult=0,
        seed_interval_ms=NEVER_MS,
        exchange_interval_ms=NEVER_MS,
        exchange_timeout_ms=NEVER_MS,
        recount_interval_ms=NEVER_MS,
        aggregate_interval_ms=NEVER_MS,
        vitals_interval_ms=NEVER_MS,
    )


class FullReplicaCluster(InstantCluster):
    """``node_count`` replicas that all know each other."""

    def __init__(self, node_count: int, tuning: Tuning, seed: int) -> None:
        super().__init__(
            "whole", seed, gossip_only(tuning), frames_at_once_max=node_count * FRAMES_PER_NODE_MAX
        )
        self._push_count = 0
        self._entry_bytes = 0
        self._dropped_count = 0
        for _ in range(node_count):
            self.add_node(joins=False)
        self._introduce()

    def run(self, name: str) -> Measurement:
        """Write one key on a random node, and measure its spread until the rumor dies out."""
        key, started_ms = make_key(Kind.KV, name.encode()), self.now_ms
        count, push_count, entry_bytes = len(self.nodes), self._push_count, self._entry_bytes
        first = self.rng.choice(self.nodes)
        first.replica.write([Write(key, Value(b"an update"))], self.now(first))
        first.perform_effects()
        missing = [node for node in self.nodes if node is not first]
        # The cycle in which each node got the rumor, and the number of informed nodes after each cycle.
        reached_at, reached = [0], [1]
        for cycle in range(1, CYCLES_MAX):
            self.now_ms, pushed_before = started_ms + cycle * CYCLE_MS, self._push_count
            self.fire_timers()
            still_missing = [node for node in missing if node.replica.rows.get(key) is None]
            reached_at += [cycle] * (len(missing) - len(still_missing))
            missing = still_missing
            reached.append(count - len(missing))
            if self._push_count == pushed_before:
                break  # a node that still spreads the rumor would have pushed it in this cycle
        assert self._dropped_count, "no frame of anti-entropy was dropped"
        return Measurement(
            {
                "residue": len(missing) / count,
                "traffic": (self._push_count - push_count) / count,
                "t_avg": sum(reached_at) / len(reached_at),
                "t_last": float(max(reached_at)),
                "bytes a node": (self._entry_bytes - entry_bytes) / count,
            },
            {"share that lacks it": [1 - number / count for number in reached]},
        )

    def should_deliver(self, sender: InstantNode, to: InstantNode, frame: bytes) -> bool:
        message = codec.decode(frame)
        if isinstance(message, messages.MemberSyn | messages.ExchangeMessage):
            self._dropped_count += 1
            return False
        if isinstance(message, ENTRY_MESSAGES):
            self._entry_bytes += len(frame)
            self._push_count += isinstance(message, messages.RumorPush)
        return True

    def _introduce(self) -> None:
        """Send each node the member list from its neighbor, as a seed does for a joining node."""
        # So far, each node's member table contains only the node itself.
        members = [node.replica.members(self.now(node))[0].member for node in self.nodes]
        records = [messages.MemberRecord(member, MemberClaim(member.generation)) for member in members]
        frames = [
            codec.encode(messages.MemberNews(tuple(records[start : start + RECORDS_AT_ONCE]), ()))
            for start in range(0, len(records), RECORDS_AT_ONCE)
        ]
        for number, node in enumerate(self.nodes):
            neighbor = self.nodes[number - 1]
            self.connect(neighbor, node)
            self.deliver()
            for frame in frames:
                self.receive(neighbor, node, frame)
        self.deliver()


def run_task(task: Task) -> ResultRow:
    """Build one cluster, and spread one rumor per seed."""
    setting, seeds = task.setting, task.seeds
    fanout, rumor_k = int(setting["fanout"]), int(setting["loses interest after"])
    # With ``own_fanout=0``, the origin gossips like any other node.
    tuning = Tuning(fanout=fanout, own_fanout=0, rumor_k=rumor_k)
    cluster = FullReplicaCluster(int(setting["nodes"]), tuning, seeds.start)
    outcomes = [cluster.run(f"r{seed:04}") for seed in seeds]  # same key length as lab/sim/epidemic.py
    return make_row(setting, outcomes)
