"""How fast one rumor reaches all nodes, how many it misses, and what it costs: from 10 to 100,000 nodes.

Rounds are the synchronous cycles of ``sim/epidemic.py``. There are two variants. As shipped, a node loses
interest after ``rumor_k`` contacts in a row with nodes that knew the rumor, and anti-entropy reaches the
nodes that were missed. With *never*, no node loses interest, and a run ends when all hold the rumor: the
literature counts rounds for this case.
"""

from collections.abc import Sequence
from time import process_time

from kvgossip.config import Tuning
from kvgossip.sim.epidemic import Epidemic, in_cycles
from kvgossip.sim.experiments.result import Setting
from kvgossip.sim.experiments.sweep import Measurement, Task

INTEREST = "loses interest after"
SEEDS = 20
LARGE_CLUSTER_SEEDS = 3
LARGE_CLUSTER_NODES = 100_000
NEVER = "never"


def tasks(nodes: Sequence[int], fanout: int, seeds: int) -> list[Task]:
    """A task for each variant and size. Very large clusters get few seeds: their figures hardly differ."""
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
