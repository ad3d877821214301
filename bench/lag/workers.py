"""Runs each simulation in a forked process, so that all disks and loads share the warm-up of a cluster."""

import gc
import multiprocessing
from collections.abc import Iterator, Sequence
from itertools import groupby
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess

from bench.lag.combinations import Combination
from bench.lag.simulation import Figures, Simulation


def measure_all(combinations: Sequence[Combination], seed: int, *, jobs: int) -> dict[Combination, Figures]:
    """The figures of a combination depend only on the seed, and not on which others are measured."""
    context = multiprocessing.get_context("fork")
    running: dict[Connection, tuple[Combination, BaseProcess]] = {}
    results: dict[Combination, Figures] = {}

    def collect() -> None:
        reader = wait(list(running))[0]
        assert isinstance(reader, Connection)
        combination, process = running.pop(reader)
        try:
            results[combination] = reader.recv()
        except EOFError:
            raise RuntimeError(f"the simulation of '{combination}' failed with seed {seed}") from None
        finally:
            reader.close()
            process.join()

    for combination, simulation in _warm_up(combinations, seed):
        reader, writer = context.Pipe(duplex=False)
        process = context.Process(target=_measure, args=(simulation, combination, writer), daemon=True)
        process.start()
        writer.close()
        running[reader] = combination, process
        if len(running) >= jobs:
            collect()
    while running:
        collect()
    return {combination: results[combination] for combination in combinations}


def _warm_up(combinations: Sequence[Combination], seed: int) -> Iterator[tuple[Combination, Simulation]]:
    for (cluster, link), group in groupby(combinations, lambda each: (each.cluster, each.link)):
        simulation = Simulation(cluster, link, seed)
        yield from ((combination, simulation) for combination in group)


def _measure(simulation: Simulation, combination: Combination, results: Connection) -> None:
    gc.disable()  # the process is short-lived, and a collection would copy its parent's pages
    results.send(simulation.measure(combination.disk, combination.load))
