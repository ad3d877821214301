"""Measures ``kvgossip mirror`` between two single-node clusters with data directories, on loopback.

The first copy is timed from the start of the process until it reports ``following``, for ``--keys`` keys and
for a tenth of them. Its stderr is a terminal, so it draws its progress bar. The latency of a change runs from
sending its PUT to the source until a watch at the destination reports it.
"""

import argparse
import json
import os
import pty
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from bench.harness.environment import Figures, write_result
from bench.harness.prefilled_store import fill_directory, name_of
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from kvgossip.tools.remote.client import Client


class Measurement(NamedTuple):
    copy_s: float
    latencies_ms: list[float]
    peak_mb: float


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench mirror")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--changes", type=int, default=200)
    parser.add_argument("--runs", type=int, default=2)
    options = parser.parse_args(arguments)
    runs = [measure(options.keys, options.changes) for _ in range(options.runs)]
    write_result("mirror", {"keys": options.keys, "changes": options.changes}, runs)


def measure(key_count: int, change_count: int) -> Figures:
    small = measure_size(key_count // 10, change_count=0)
    large = measure_size(key_count, change_count=change_count)
    return {
        "latency_median_ms": statistics.median(large.latencies_ms),
        "latency_max_ms": max(large.latencies_ms),
        "small_copy_s": small.copy_s,
        "large_copy_s": large.copy_s,
        "copy_ratio": large.copy_s / small.copy_s,
        "peak_mb": large.peak_mb,
    }


def measure_size(key_count: int, *, change_count: int) -> Measurement:
    with LocalCluster(1) as headquarters, LocalCluster(1) as branch:
        [source], [destination] = headquarters.nodes, branch.nodes
        fill_directory(source, key_count)
        for node in (source, destination):
            node.start()
            node.wait_ready()
        started_s = time.perf_counter()
        with following_mirror(source, destination, branch.directory / "state") as pid:
            copy_s = time.perf_counter() - started_s
            copied = Client(destination.url).request_json("GET", "/v1/kv?count")["count"]
            if copied != key_count:
                raise RuntimeError(f"the mirror copied {copied} of {key_count} keys")
            return Measurement(copy_s, time_changes(source, destination, change_count), peak_memory_mb(pid))


@contextmanager
def following_mirror(source: NodeProcess, destination: NodeProcess, state_file: Path) -> Iterator[int]:
    """Start a mirror, and yield its process ID once it has copied all keys."""
    command = [sys.executable, "-m", "kvgossip", "mirror", "--from", source.url, "--to", destination.url]
    command += ["--prefix", "k/", "--state-file", str(state_file), "-o", "json"]
    environment = {**os.environ, "TERM": "xterm"}
    screen = bytearray()
    with (
        terminal(screen) as stderr,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, env=environment) as process,
    ):
        try:
            assert process.stdout is not None
            report = process.stdout.readline()
            if not report or json.loads(report)["state"] != "following":
                raise RuntimeError(f"the mirror failed: {report!r} {screen[-500:]!r}")
            yield process.pid
        finally:
            process.kill()
    if not re.search(rb"\d of [\d,]+ keys", screen):
        raise RuntimeError("the mirror drew no progress bar; a copy this short needs more --keys")


@contextmanager
def terminal(screen: bytearray) -> Iterator[int]:
    """Yield the descriptor of a pseudo-terminal whose output is appended to ``screen``."""
    reading_end, writing_end = pty.openpty()

    def record() -> None:
        with suppress(OSError):  # Linux reports the end of a terminal as an error
            while output := os.read(reading_end, 65_536):
                screen.extend(output)

    recorder = Thread(target=record)
    recorder.start()
    try:
        yield writing_end
    finally:
        os.close(writing_end)
        recorder.join()
        os.close(reading_end)


def time_changes(source: NodeProcess, destination: NodeProcess, count: int) -> list[float]:
    """Change one key after another, and return the latencies in milliseconds."""
    writer = Client(source.url)
    events = Client(destination.url).get_stream("/v1/kv?watch&only-new&prefix=k/")
    next(events)  # "present"
    latencies_ms = []
    for number in range(count):
        started_s = time.perf_counter()
        writer.request("PUT", f"/v1/kv/{name_of(number)}", body=b"changed").check(201, 204)
        event = json.loads(next(events))
        latencies_ms.append((time.perf_counter() - started_s) * 1e3)
        if (event.get("key"), event.get("value")) != (name_of(number), "changed"):
            raise RuntimeError(f"the destination reported {event} instead of the change")
    return latencies_ms


def peak_memory_mb(pid: int) -> float:
    [kibibytes] = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kibibytes) * 1024 / 1e6
