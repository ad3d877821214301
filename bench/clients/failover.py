"""Measures how long an application stalls when the node that it uses is killed, restarted or frozen.

Four threads share one ``Client`` with three URLs. Each reads one key and writes another with ``retry=True``.
A figure is the longest time that one thread needed for such a pair. Before ``kill_unreplicated``, the other
two nodes are frozen for a moment, so that the client has seen writes that die with their node.
"""

import argparse
import logging
import signal
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event

from bench.harness.environment import Figures, write_result
from kvgossip import Client, RequestError, TooFewReplicasError, Unavailable
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

THREADS = 4
BEFORE_S = 0.5
AFTER_S = 6.0
Fault = Callable[[Client, NodeProcess, Sequence[NodeProcess]], None]


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench failover")
    parser.add_argument("--runs", type=int, default=7)
    options = parser.parse_args(arguments)
    logging.getLogger("kvgossip.client").setLevel(logging.ERROR)
    runs = [_run() for _ in range(options.runs)]
    write_result("failover", {}, runs)


def _run() -> Figures:
    figures: Figures = {"failed_calls": 0}
    for name, fault in FAULTS.items():
        with LocalCluster(3) as cluster:
            cluster.start()
            cluster.wait_ready()
            figures[f"{name}_s"], failed = _measure(cluster.nodes, fault)
            figures["failed_calls"] += failed
            cluster.nodes[0].kill()
    return figures


def _measure(nodes: Sequence[NodeProcess], fault: Fault) -> tuple[float, int]:
    """The longest pause of any thread, and how many calls failed."""
    with Client(nodes[0].url) as first:
        while not _is_everywhere(first):
            pass
    kv, done = Client([node.url for node in nodes]), Event()

    def work(thread: int) -> tuple[float, int]:
        longest_s, failed, last_s = 0.0, 0, time.monotonic()
        while not done.is_set():
            try:
                kv.get("config")
                kv.set(f"threads/{thread}", last_s, retry=True)
            except RequestError:
                failed += 1
                continue
            longest_s, last_s = max(longest_s, time.monotonic() - last_s), time.monotonic()
        return max(longest_s, time.monotonic() - last_s), failed

    with ThreadPoolExecutor(THREADS) as pool:
        workers = [pool.submit(work, thread) for thread in range(THREADS)]
        try:
            time.sleep(BEFORE_S)
            fault(kv, nodes[0], nodes[1:])
            time.sleep(AFTER_S)
        finally:
            done.set()
        results = [worker.result() for worker in workers]
    return max(pause_s for pause_s, _ in results), sum(failed for _, failed in results)


def _is_everywhere(kv: Client) -> bool:
    with suppress(TooFewReplicasError, Unavailable):
        return kv.set("config", 1, replicas=3).replicas == 3
    return False


def _kill_unreplicated(kv: Client, node: NodeProcess, others: Sequence[NodeProcess]) -> None:
    for other in others:
        other.process.send_signal(signal.SIGSTOP)
    try:
        for number in range(50):  # more than a node sends ahead without an acknowledgement
            kv.set(f"last/{number}", 1)
        node.kill()
    finally:
        for other in others:
            other.process.send_signal(signal.SIGCONT)


def _restart(kv: Client, node: NodeProcess, others: Sequence[NodeProcess]) -> None:
    node.stop()
    node.start()


FAULTS: dict[str, Fault] = {
    "kill": lambda kv, node, others: node.kill(),
    "kill_unreplicated": _kill_unreplicated,
    "restart": _restart,
    "freeze": lambda kv, node, others: node.process.send_signal(signal.SIGSTOP),
}
