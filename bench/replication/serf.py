"""Compares gossip on real nodes with Serf, which is built on HashiCorp's memberlist.

The clusters take turns on the loopback interface of a new network namespace, in memory, with encrypted links
and default timers. An update has 100 bytes: a PUT, or a user event that is not coalesced. Every node is
watched. A run measures an idle period, four updates per second at changing nodes, and a burst at one node.
The cost of an update is that above the idle level, and includes IP headers and the clients' traffic.

Serf gossips every 200 ms, stores no event and promises no delivery, so this compares defaults, and not equal
work. Needs root, iproute2 and Debian's package serf.
"""

import argparse
import os
import re
import select
import shutil
import signal
import socket
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench.comparison.servers import read_cpu_s
from bench.harness.environment import Figures, write_result
from bench.replication.gossip_clusters import GossipCluster, KvgossipCluster, SerfCluster, serf_version
from bench.wide_area.sites import private_loopback

VALUE_BYTES = 100
UPDATE_INTERVAL_S = 0.25
WARM_UP_INTERVAL_S = 0.05
SETTLE_S = 2.0
IDLE_S = 10.0
DELIVERY_TIMEOUT_S = 30.0
NODES_MAX = 200
UPDATES_MAX = 100_000
CLUSTERS: dict[str, Callable[[int, ExitStack], GossipCluster]] = {
    "kvgossip": KvgossipCluster,
    "serf": SerfCluster,
}

_NAME = re.compile(rb"update-(\d{6})")
_NAME_BYTES = len(b"update-000000")


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench serf", description=__doc__)
    parser.add_argument("--nodes", type=int, default=16, help="default 16")
    parser.add_argument("--updates", type=int, default=40, help="at four per second (default 40)")
    parser.add_argument("--burst", type=int, default=500, help="updates without a pause (default 500)")
    parser.add_argument("--runs", type=int, default=3, help="default 3")
    options = parser.parse_args(arguments)
    if not 2 <= options.nodes <= NODES_MAX:
        parser.error(f"--nodes must be from 2 to {NODES_MAX}")
    if not all(1 <= count <= UPDATES_MAX for count in (options.updates, options.burst, options.runs)):
        parser.error(f"--updates, --burst and --runs must be from 1 to {UPDATES_MAX:,}")
    if missing := [
        name for program, name in (("serf", "serf"), ("ip", "iproute2")) if not shutil.which(program)
    ]:
        parser.error(f"a program is missing; on Debian, run: apt-get install {' '.join(missing)}")
    if os.geteuid() != 0:
        parser.error("this creates a network namespace to count the traffic, so run it as root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    runs: list[Figures] = [{} for _ in range(options.runs)]
    for number, run in enumerate(runs, start=1):
        for name in CLUSTERS if number % 2 else reversed(CLUSTERS):
            print(f"run {number} of {len(runs)}: {name}", file=sys.stderr)
            figures = measure(name, options.nodes, update_count=options.updates, burst_count=options.burst)
            run.update({f"{name}_{figure}": value for figure, value in figures.items()})
    sizes = {"nodes": options.nodes, "updates": options.updates, "burst": options.burst}
    write_result(
        "serf", {**sizes, "timeout_s": DELIVERY_TIMEOUT_S, "versions": {"serf": serf_version()}}, runs
    )


def measure(name: str, node_count: int, *, update_count: int, burst_count: int) -> Figures:
    """Return the figures of one run. Raises ``RuntimeError`` if a node fails, or no update reaches all."""
    with private_loopback(), ExitStack() as cleanup:
        cluster = CLUSTERS[name](node_count, cleanup)
        deliveries = Deliveries([cluster.watch(node) for node in range(node_count)])

        def send(count: int, interval_s: float, writer_count: int) -> None:
            deliveries.begin_phase()
            for number in range(count):
                value = b64encode(os.urandom(VALUE_BYTES * 3 // 4))
                cluster.send(number % writer_count, deliveries.name_next_update(), value)
                deliveries.collect(interval_s)
            deliveries.collect(DELIVERY_TIMEOUT_S, until_complete=True)
            deliveries.collect(SETTLE_S)

        send(3 * node_count, WARM_UP_INTERVAL_S, node_count)  # opens the links between peers
        deliveries.collect(SETTLE_S)
        start = _read_usage(cluster.pids)
        deliveries.collect(IDLE_S)
        middle = _read_usage(cluster.pids)
        send(update_count, UPDATE_INTERVAL_S, node_count)
        figures = costs(start, middle, _read_usage(cluster.pids), nodes=node_count, updates=update_count)
        latencies_ms = deliveries.latencies_ms()
        if not latencies_ms:
            raise RuntimeError(f"{name}: no update has reached all nodes")
        figures |= {
            "median_ms": median(latencies_ms),
            "worst_ms": max(latencies_ms),
            "share": deliveries.share(),
            "resident_mib": median(map(_read_resident_mib, cluster.pids)),
        }
        send(burst_count, 0, 1)
        return figures | {"burst_s": deliveries.span_s(), "burst_share": deliveries.share()}


class Deliveries:
    """When each update of the current phase was sent, and when each watch first showed its name."""

    def __init__(self, watches: Sequence[socket.socket]) -> None:
        self._tails = dict.fromkeys(watches, b"")
        """The end of each watch's last read, which may be the start of a name."""
        self._next_number = 0
        self._sent_s: dict[int, float] = {}
        self._shown_s: dict[tuple[int, socket.socket], float] = {}

    def begin_phase(self) -> None:
        self._sent_s, self._shown_s = {}, {}

    def name_next_update(self) -> str:
        self._next_number += 1
        self._sent_s[self._next_number] = time.monotonic()
        return f"update-{self._next_number:06d}"

    def collect(self, duration_s: float, *, until_complete: bool = False) -> None:
        end_s = time.monotonic() + duration_s
        while not (until_complete and self.share() == 1):
            for watch in select.select(list(self._tails), (), (), max(end_s - time.monotonic(), 0))[0]:
                self._read(watch)
            if time.monotonic() >= end_s:
                return

    def share(self) -> float:
        return len(self._shown_s) / (len(self._sent_s) * len(self._tails))

    def latencies_ms(self) -> list[float]:
        """The time until all nodes had an update, for each update that has reached them all."""
        return [
            1_000 * (max(self._shown_s[number, watch] for watch in self._tails) - sent_s)
            for number, sent_s in self._sent_s.items()
            if all((number, watch) in self._shown_s for watch in self._tails)
        ]

    def span_s(self) -> float:
        return max(self._shown_s.values()) - min(self._sent_s.values())

    def _read(self, watch: socket.socket) -> None:
        if not (received := watch.recv(1 << 20)):
            raise RuntimeError("a node has ended its watch")
        data, now_s = self._tails[watch] + received, time.monotonic()
        self._tails[watch] = data[-_NAME_BYTES:]
        for number in map(int, _NAME.findall(data)):
            if number in self._sent_s:
                self._shown_s.setdefault((number, watch), now_s)


def costs(start: Figures, middle: Figures, end: Figures, *, nodes: int, updates: int) -> Figures:
    """Return the costs per node, from the usage around an idle period and a period with updates."""
    figures: Figures = {}
    for name in ("cpu_ms", "bytes"):
        idle_rate = (middle[name] - start[name]) / (middle["s"] - start["s"])
        above_idle = end[name] - middle[name] - idle_rate * (end["s"] - middle["s"])
        figures |= {f"idle_{name}_per_s": idle_rate / nodes, f"update_{name}": above_idle / nodes / updates}
    return figures


def _read_usage(pids: Sequence[int]) -> Figures:
    sent_bytes = Path("/proc/thread-self/net/dev").read_text().partition(" lo:")[2].split()[0]
    return {"s": time.monotonic(), "cpu_ms": 1_000 * read_cpu_s(pids), "bytes": int(sent_bytes)}


def _read_resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / (1 << 20)
