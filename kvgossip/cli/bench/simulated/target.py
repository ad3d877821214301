"""Runs scenarios on simulated clusters, each run in a worker process."""

import asyncio
import gc
import multiprocessing
import os
import signal
from collections.abc import AsyncIterator, Mapping, Sequence
from concurrent.futures import BrokenExecutor, Future, ProcessPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from random import Random

from kvgossip.cli.bench.clock import SimulatedLoop, now_s
from kvgossip.cli.bench.experiment import POLL_S, Cluster, run_experiment
from kvgossip.cli.bench.link import LinkShape
from kvgossip.cli.bench.load import HostLoad
from kvgossip.cli.bench.local_nodes import PREFIX, READY_TIMEOUT_S
from kvgossip.cli.bench.measurements import ExperimentPlan, RunMeasurements
from kvgossip.cli.bench.sides import Split
from kvgossip.cli.bench.simulated.network import Network, SimulatedLink
from kvgossip.cli.bench.simulated.nodes import SimulatedNode
from kvgossip.cli.bench.tasks import Progress
from kvgossip.cli.terminal.exit_code import CommandError
from kvgossip.config import Tuning
from kvgossip.formats.text import pluralize
from kvgossip.node.replica import NodeProfile
from kvgossip.sim.world.node import address_of
from kvgossip.sim.world.scheduler import Scheduler

HEAL_POLL_S = 0.005
"""Polling does not slow simulated nodes, so it is as frequent in a large cluster as in a small one."""
SETTLE_S = 1.0
"""Time for the exchanges that follow new connections."""
GC_THRESHOLD = 200_000
"""Python's default makes it scan the objects of a large cluster far too often."""


@dataclass(frozen=True, slots=True)
class SimulatedTarget:
    """The simulated counterpart of ``LocalTarget``."""

    node_count: int
    shape: LinkShape | None
    zone_count: int
    tuning: Tuning
    seed: int = 0
    split: Split = field(default_factory=Split)
    is_local = True

    @asynccontextmanager
    async def open(self, progress: Progress) -> AsyncIterator[Cluster]:
        """Start the nodes on the running ``SimulatedLoop``. Raises ``CommandError``."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        rng, sides = Random(f"cluster {self.seed}"), self.split.sides(self.node_count)
        link = (
            SimulatedLink(self.shape, len(sides.groups), Random(f"link {self.seed}")) if self.shape else None
        )
        network = Network(loop.scheduler, Random(rng.random()), link, has_zones=self.zone_count > 1)
        addresses = [address_of(index) for index in range(self.node_count)]
        nodes = []
        for index, address in enumerate(addresses):
            seeds = (addresses[0],) if index else ()
            zone = sides.zone_of(index) if self.zone_count > 1 else ""
            profile = NodeProfile(f"n{index + 1}", address, f"node{index}:7700", seeds, self.tuning, zone)
            nodes.append(SimulatedNode(profile, loop, network, rng))
        for node in nodes:
            node.cluster = nodes
        network.attach(nodes, sides)
        await _form_cluster(nodes, network)
        yield Cluster(nodes, sides, network, PREFIX, link, heal_poll_s=HEAL_POLL_S)


def simulate(target: SimulatedTarget, plan: ExperimentPlan, seed: int) -> RunMeasurements:
    """Perform one run in this process, with the workload of the real run that has this seed.

    Raises ``CommandError``.
    """

    async def run() -> RunMeasurements:
        async with replace(target, seed=seed).open(Progress()) as cluster:
            return await run_experiment(cluster, plan, Random(seed), Progress())

    with asyncio.Runner(loop_factory=lambda: SimulatedLoop(Scheduler())) as runner:
        outcome = runner.run(run())
    outcome.host_load = HostLoad()  # it has no effect on simulated time
    return outcome


async def simulate_all(
    scenarios: Sequence[tuple[SimulatedTarget, ExperimentPlan, Mapping[str, str]]],
    run_count: int,
    outcomes: list[list[RunMeasurements]],
    progress: Progress,
    job_count: int | None = None,
) -> None:
    """Add each run to the ``outcomes`` of its scenario, in the order of the seeds, until one is incorrect.

    A scenario is a target, a plan and the varied values. ``job_count`` defaults to the number of cores.
    Raises ``CommandError``. After an error or a cancellation, ``outcomes`` has every run that had finished.
    """
    seeds = range(1, run_count + 1)
    runs = [(*each, seed, done) for each, done in zip(scenarios, outcomes, strict=True) for seed in seeds]
    runs.sort(key=lambda run: -run[0].node_count)  # the short runs then fill the cores that finish early
    job_count = min(job_count or _core_count(), len(runs))
    progress.begin(f"Simulating {pluralize(len(runs), 'run')} on {pluralize(job_count, 'core')}")
    children = set(multiprocessing.active_children())
    pool = ProcessPoolExecutor(job_count, initializer=_prepare_worker)
    uncollected: dict[Future[RunMeasurements], list[RunMeasurements]] = {}
    try:
        uncollected = {pool.submit(_run, target, plan, seed): done for target, plan, _, seed, done in runs}
        for number, (future, (target, _, varied, seed, done)) in enumerate(
            zip(list(uncollected), runs, strict=True), start=1
        ):
            values = varied or {"nodes": str(target.node_count)}
            name = ", ".join([*(f"{name}={value}" for name, value in values.items()), f"seed {seed}"])
            progress.begin(f"Run {number}/{len(runs)}, {name}")
            try:
                done.append(await asyncio.to_thread(future.result))
            except CommandError as error:
                raise CommandError(f"in the simulation of {name}: {error}", error.code) from None
            del uncollected[future]
            if not done[-1].is_correct:
                uncollected.clear()  # the report of a wrong result does not depend on the workers' speed
                return
    except BrokenExecutor:
        raise CommandError("a simulation was killed, probably for lack of memory; use fewer --keys") from None
    finally:
        for future, done in uncollected.items():
            if future.done() and future.exception() is None:
                done.append(future.result())
        for worker in set(multiprocessing.active_children()) - children:
            worker.kill()
        pool.shutdown()


async def _form_cluster(nodes: Sequence[SimulatedNode], network: Network) -> None:
    """Reach the state of local nodes, which all have each other as seeds and are connected.

    Joining through one seed first is far cheaper than letting every pair agree on the cluster's ID.
    """
    for node in nodes:
        while node.replica.is_bootstrapping or node.replica.cluster_id != nodes[0].replica.cluster_id:
            if now_s() > READY_TIMEOUT_S:
                raise CommandError(f"the nodes were not ready within {READY_TIMEOUT_S:.0f} s")
            await asyncio.sleep(POLL_S)
    for node in nodes:
        node.set_seeds([other.address for other in nodes if other is not node])
    network.connect_all()
    await asyncio.sleep(SETTLE_S)


def _run(target: SimulatedTarget, plan: ExperimentPlan, seed: int) -> RunMeasurements:
    gc.collect()  # the cluster of the worker's previous run
    return simulate(target, plan, seed)


def _prepare_worker() -> None:
    """Drop the signal handlers of a forked parent. After Ctrl-C, the parent ends its workers."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for signum in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signum) is not signal.SIG_IGN:
            signal.signal(signum, signal.SIG_DFL)
    gc.set_threshold(GC_THRESHOLD)


def _core_count() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
