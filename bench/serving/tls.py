"""Measures the overhead of TLS on a GET, on a new connection and on gossip.

Two clusters of two nodes run side by side and are measured alternately. One has certificates and a secret, so
its peer links are encrypted. It also accepts plaintext clients, so both clusters receive their writes in the
same way.

wrk sends the GETs, with keep-alive and with a new connection each. Gossip latency is the time between a write
becoming readable on the first and on the second node. Its cost is the CPU time of both nodes, including the
PUT, minus their idle use.
"""

import argparse
import asyncio
import shutil
import time
from contextlib import ExitStack
from pathlib import Path

from bench.harness.environment import Figures, write_result
from bench.harness.http_load import Connection
from bench.harness.wrk import CONNECTIONS, max_rate
from kvgossip.lab.local_cluster import LocalCluster
from kvgossip.lab.partition.load import percentile
from tests.security.certificates import write_certificate

VALUE_BYTES = 100
KEYS = 1_000
SETTLE_S = 3.0
"""The wait for the cluster to form, and for the traces to be flushed."""
Variant = tuple[str, LocalCluster]
"""The suffix of a cluster's figure names, and the cluster."""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench tls")
    parser.add_argument("--runs", type=int, default=5, help="turns (default 5)")
    parser.add_argument("--seconds", type=int, default=4, help="of each measurement (default 4)")
    parser.add_argument("--rate", type=float, default=200.0, help="writes a second (default 200)")
    options = parser.parse_args(arguments)
    if shutil.which("wrk") is None:
        raise SystemExit("this needs wrk: apt-get install wrk")
    trace = ("--trace", "{dir}/{name}.trace")
    with ExitStack() as cleanup:
        plain = cleanup.enter_context(LocalCluster(2, flags=trace, has_secret=False))
        tls = cleanup.enter_context(
            LocalCluster(2, flags=(*trace, "--tls-cert", "{dir}/{name}.pem", "--tls", "allow"))
        )
        for node in tls.nodes:
            write_certificate(tls.directory / f"{node.name}.pem")
        variants: list[Variant] = [("", plain), ("_tls", tls)]
        for _, cluster in variants:
            cluster.start()
            cluster.wait_ready()
            asyncio.run(fill(cluster.nodes[0].api))
        time.sleep(SETTLE_S)
        runs = [measure(variants, options.seconds, options.rate) for _ in range(options.runs)]
    parameters: dict[str, object] = {
        "nodes": 2,
        "keys": KEYS,
        "value_bytes": VALUE_BYTES,
        "connections": CONNECTIONS,
        "writes_per_s": options.rate,
        "seconds": options.seconds,
    }
    write_result("tls", parameters, runs)


def measure(variants: list[Variant], seconds: int, rate_hz: float) -> Figures:
    """Measure each cluster once."""
    figures: Figures = {}
    for suffix, cluster in variants:
        address = f"{'https' if suffix else 'http'}://{cluster.nodes[0].api}"
        figures[f"get{suffix}_per_s"] = get_rate(address, seconds)
        figures[f"connect{suffix}_per_s"] = get_rate(address, seconds, "-H", "Connection: close")
    for suffix, cluster in variants:
        figures |= {
            name + suffix + unit: value
            for (name, unit), value in measure_gossip(cluster, seconds, rate_hz).items()
        }
    return figures


def get_rate(address: str, seconds: int, *flags: str) -> float:
    """Return the GETs per second. Raises ``RuntimeError`` if any failed."""
    return max_rate(address, keys=KEYS, reads=1, seconds=seconds, flags=flags)


def measure_gossip(cluster: LocalCluster, seconds: float, rate_hz: float) -> dict[tuple[str, str], float]:
    """Return the gossip latency and the CPU time per write, keyed by name and unit."""
    idle_cpu_s = cpu_seconds(cluster)
    time.sleep(seconds)
    before = cpu_seconds(cluster)
    idle_cpu_s = before - idle_cpu_s
    dots = asyncio.run(write(cluster.nodes[0].api, seconds, rate_hz))
    spent = cpu_seconds(cluster) - before - idle_cpu_s
    time.sleep(SETTLE_S)
    first, second = (read_trace(cluster.directory / f"{node.name}.trace") for node in cluster.nodes)
    lags_ms = [(second[dot] - first[dot]) / 1e6 for dot in dots]
    return {
        ("rumor_p50", "_ms"): percentile(lags_ms, 0.50),
        ("rumor_p99", "_ms"): percentile(lags_ms, 0.99),
        ("rumor_cpu", "_us"): spent / len(dots) * 1e6,
    }


def cpu_seconds(cluster: LocalCluster) -> float:
    return sum(node.cpu_seconds for node in cluster.nodes)


async def fill(address: str) -> None:
    connection = await Connection.open(address)
    for number in range(KEYS):
        await connection.put(f"k/{number:018}", b"v" * VALUE_BYTES)
    await connection.close()


async def write(address: str, seconds: float, rate_hz: float) -> list[str]:
    """Send sequential writes at no more than ``rate_hz``, and return their dots."""
    connection = await Connection.open(address)
    started_s, dots = time.monotonic(), []
    for number in range(int(rate_hz * seconds)):
        await asyncio.sleep(started_s + number / rate_hz - time.monotonic())
        response = await connection.put(f"rumor/{number}", b"v" * VALUE_BYTES)
        dots.append(response.header("Kv-Dot"))
    await connection.close()
    return dots


def read_trace(path: Path) -> dict[str, int]:
    """When each dot became readable, in nanoseconds."""
    seen: dict[str, int] = {}
    for line in path.read_text().splitlines():
        dot, at_ns = line.split()
        seen.setdefault(dot, int(at_ns))
    return seen
