"""Spreads simulated runs over worker processes, and shows how far they have got.

A worker reports its progress in shared memory, which needs no lock, so it can be killed at any moment.
"""

import asyncio
import ctypes
import gc
import multiprocessing
import os
import signal
from collections.abc import Mapping, Sequence
from concurrent.futures import BrokenExecutor, Future, ProcessPoolExecutor, wait
from typing import ClassVar

from kvgossip.formats.text import pluralize
from kvgossip.lab.partition.measurements import ExperimentPlan, RunMeasurements
from kvgossip.lab.partition.simulated.target import SimulatedTarget, simulate
from kvgossip.lab.partition.tasks import Progress
from kvgossip.terminal.exit_code import CommandError

GC_THRESHOLD = 200_000
"""Python's default makes it scan the objects of a large cluster far too often."""
PROGRESS_POLL_S = 0.2
STATUS_BYTES_MAX = 100


async def simulate_all(
    scenarios: Sequence[tuple[SimulatedTarget, ExperimentPlan, Mapping[str, str]]],
    seeds: Sequence[int],
    outcomes: list[list[RunMeasurements]],
    progress: Progress,
) -> None:
    """Add each run to the ``outcomes`` of its scenario, in the order of the seeds, until one is incorrect.

    A scenario is a target, a plan and the varied values.
    Raises ``CommandError``. After an error or a cancellation, ``outcomes`` has every run that had finished.
    """
    runs = [(*each, seed, done) for each, done in zip(scenarios, outcomes, strict=True) for seed in seeds]
    runs.sort(key=lambda run: -run[0].node_count)  # the short runs then fill the cores that finish early
    job_count = min(_core_count(), len(runs))
    progress.begin(f"Simulating {pluralize(len(runs), 'run')} on {pluralize(job_count, 'core')}")
    children = set(multiprocessing.active_children())
    statuses = multiprocessing.RawArray(ctypes.c_char, STATUS_BYTES_MAX * len(runs))
    pool = ProcessPoolExecutor(job_count, initializer=_prepare_worker, initargs=(statuses,))
    uncollected: dict[Future[RunMeasurements], list[RunMeasurements]] = {}
    try:
        uncollected = {
            pool.submit(_run, target, plan, seed, index): done
            for index, (target, plan, _, seed, done) in enumerate(runs)
        }
        for number, (future, (target, _, varied, seed, done)) in enumerate(
            zip(list(uncollected), runs, strict=True), start=1
        ):
            values = varied or {"nodes": str(target.node_count)}
            name = ", ".join([*(f"{name}={value}" for name, value in values.items()), f"seed {seed}"])
            progress.begin(f"Run {number}/{len(runs)}, {name}")
            is_done = False
            while not is_done:
                is_done = bool((await asyncio.to_thread(wait, [future], PROGRESS_POLL_S)).done)
                progress.report(_status_of(statuses, number - 1).value.decode())
            try:
                done.append(future.result())
            except CommandError as error:
                raise CommandError(f"in the simulation of {name}: {error}", error.code) from None
            del uncollected[future]
            if not done[-1].heals[-1].is_correct:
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


class _WorkerProgress(Progress):
    statuses: ClassVar[ctypes.Array[ctypes.c_char]]
    """A text for each run, which the parent reads."""

    def __init__(self, index: int) -> None:
        self._status = _status_of(self.statuses, index)
        self._step = ""

    def begin(self, step: str) -> None:
        self._step = step
        self._status.value = step.encode()[:STATUS_BYTES_MAX]

    def advance(self, share: float) -> None:
        self._status.value = f"{self._step}, {min(share, 1):.0%}".encode()[:STATUS_BYTES_MAX]


def _status_of(statuses: ctypes.Array[ctypes.c_char], index: int) -> ctypes.Array[ctypes.c_char]:
    return (ctypes.c_char * STATUS_BYTES_MAX).from_buffer(statuses, index * STATUS_BYTES_MAX)


def _run(target: SimulatedTarget, plan: ExperimentPlan, seed: int, index: int) -> RunMeasurements:
    gc.collect()  # the cluster of the worker's previous run
    return simulate(target, plan, seed, _WorkerProgress(index))


def _prepare_worker(statuses: ctypes.Array[ctypes.c_char]) -> None:
    """Drop the signal handlers of a forked parent. After Ctrl-C, the parent ends its workers."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for signum in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signum) is not signal.SIG_IGN:
            signal.signal(signum, signal.SIG_DFL)
    _WorkerProgress.statuses = statuses
    gc.set_threshold(GC_THRESHOLD)


def _core_count() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
