"""Measures the speed, residue and traffic of one rumor, in clusters of 10 to 100,000 nodes.

Rounds are the synchronous cycles of ``lab/sim/epidemic.py``. There are two variants. In production, a node
stops forwarding ("loses interest") after ``rumor_k`` consecutive contacts with nodes that know the rumor, and
anti-entropy reaches the rest. With ``NEVER``, nodes keep forwarding until all have the rumor. The literature
counts rounds for that case.
"""

from collections.abc import Sequence
from time import process_time

from kvgossip.config import Tuning
from kvgossip.lab.sim.epidemic import Epidemic, in_cycles
from kvgossip.lab.sim.experiments.result import Setting
from kvgossip.lab.sim.experiments.sweep import Measurement, Task

INTEREST = "loses interest after"
SEEDS = 20
LARGE_CLUSTER_SEEDS = 3
LARGE_CLUSTER_NODES = 100_000
NEVER = "never"


def tasks(nodes: Sequence[int], fanout: int, seeds: int) -> list[Task]:
    """Return a task per variant and size. Very large clusters vary little, so they get few seeds."""
    interests: list[int | str] = [Tuning().rumor_k, NEVER]
    return [
        Task(
            {"fanout": fanout, INTEREST: interest, "nodes": count},
            range(min(seeds, LARGE_CLUSTER_SEEDS) if count >= LARGE_CLUSTER_NODES else seeds),
        )
        for interest in interests
        for count in nodes
    ]


def loses_interest(setting: Setting) -> bool:
    return setting[INTEREST] != NEVER


def run(setting: Setting, seed: int) -> Measurement:
    count, interest = int(setting["nodes"]), setting[INTEREST]
    is_endless = not loses_interest(setting)
    # "Never" is modeled by a ``rumor_k`` too high to be reached before all nodes have the rumor.
    tuning = in_cycles(
        Tuning(fanout=int(setting["fanout"]), rumor_k=2 * count if is_endless else int(interest))
    )
    started_s = process_time()
    spread = Epidemic(count, tuning, seed).run(until_all=is_endless)
    return Measurement(
        {
            "residue": spread.residue,
            "traffic": spread.traffic,
            "t_avg": spread.t_avg,
            "t_last": spread.t_last,
            "bytes a node": spread.bytes_sent / count,
            "processor s": process_time() - started_s,
        },
        {
            "share that lacks it": [1 - reached / count for reached in spread.reached],
            "updates sent a node": [sent / count for sent in spread.sent],
        },
    )
