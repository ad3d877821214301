"""Measures the memory use, startup time and disk use of a node with many entries.

The store is prefilled except for the last 100,000 entries, which clients PUT. The node is then killed and
restarted. Keys have 20 bytes, and values are 100 incompressible bytes. ``python -m bench join`` measures the
peak memory during anti-entropy.
"""

import argparse
import asyncio
import os
import time

from bench.harness.environment import Figures, write_result
from bench.harness.http_load import load_keys
from bench.harness.prefilled_store import KEY_BYTES, VALUE_BYTES, fill_directory, name_of
from kvgossip.lab.local_cluster import LocalCluster

PUT_ENTRIES = 100_000
START_TIMEOUT_S = 120.0
DEFAULT_ENTRIES = 1_000_000


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench memory")
    parser.add_argument("--entries", type=int, default=DEFAULT_ENTRIES)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args(arguments)
    runs = [asyncio.run(measure(options.entries)) for _ in range(options.runs)]
    parameters: dict[str, object] = {
        "entries": options.entries,
        "entries_put": PUT_ENTRIES,
        "key_bytes": KEY_BYTES,
        "value_bytes": VALUE_BYTES,
    }
    write_result(f"memory-{options.entries}", parameters, runs)


async def measure(entries: int) -> Figures:
    with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        fill_directory(node, entries - PUT_ENTRIES)
        node.start()
        start_s = node.wait_ready(START_TIMEOUT_S)
        names = [name_of(number) for number in range(entries - PUT_ENTRIES, entries)]
        started_s = time.monotonic()
        await load_keys(node.api, names, lambda name: os.urandom(VALUE_BYTES))
        load_s = time.monotonic() - started_s
        load_peak = node.resident_bytes_peak
        node.kill()  # recovering from a crash is the slower kind of start
        node.start()
        restart_s = await asyncio.to_thread(node.wait_ready, START_TIMEOUT_S)
        disk_bytes = sum(path.stat().st_size for path in node.data_dir.rglob("*") if path.is_file())
        return {
            "start_s": start_s,
            "put_per_s": PUT_ENTRIES / load_s,
            "load_peak_mb": load_peak / 1e6,
            "restart_s": restart_s,
            "restart_peak_mb": node.resident_bytes_peak / 1e6,
            "disk_bytes_an_entry": disk_bytes / entries,
            "disk_ratio": disk_bytes / entries / (KEY_BYTES + VALUE_BYTES),
        }
