"""Measures resuming a watch from a token that is 1,000 changes old, in a store of a million entries.

A node tracks recently changed keys, so it normally resumes without a scan. After a restart it has to scan all
entries. ``whole_s`` is the time that a watch without a token takes.
"""

import argparse
import asyncio
import json
import time
from typing import NamedTuple

from bench.harness.environment import Figures, write_result
from bench.harness.http_load import load_keys
from bench.harness.prefilled_store import fill_directory, name_of
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

CHANGES = 1_000


class CatchUpResult(NamedTuple):
    """The result of running a watch until it has caught up."""

    seconds: float
    event_count: int
    token: str


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench resume")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args(arguments)
    runs = [measure(options.keys) for _ in range(options.runs)]
    write_result("resume", {"keys": options.keys, "changes": CHANGES}, runs)


def measure(keys: int) -> Figures:
    with LocalCluster(1) as cluster:
        [node] = cluster.nodes
        fill_directory(node, keys)
        cluster.start()
        cluster.wait_ready()
        initial = asyncio.run(catch_up(node, ""))
        resumed = asyncio.run(change_and_catch_up(node, initial.token))
        node.kill()
        node.start()
        node.wait_ready()
        restarted = asyncio.run(change_and_catch_up(node, resumed.token))
    counts = initial.event_count, resumed.event_count, restarted.event_count
    if counts != (keys, CHANGES, CHANGES):
        raise RuntimeError(f"the watches were shown {counts} changes")
    return {
        "whole_s": initial.seconds,
        "resume_ms": resumed.seconds * 1e3,
        "resume_after_restart_ms": restarted.seconds * 1e3,
    }


async def change_and_catch_up(node: NodeProcess, token: str) -> CatchUpResult:
    names = [name_of(number) for number in range(CHANGES)]
    await load_keys(node.api, names, lambda name: repr(time.monotonic()).encode())
    return await catch_up(node, token)


async def catch_up(node: NodeProcess, token: str) -> CatchUpResult:
    """Watch all keys until the ``present`` event signals that the watch has caught up."""
    host, port = node.api.rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 20)
    started_s = time.perf_counter()
    writer.write(f"GET /v1/kv?watch&prefix=k/&token={token} HTTP/1.1\r\nHost: n\r\n\r\n".encode())
    count = 0
    while line := await reader.readline():
        count += b'"event": "put"' in line
        if b'"event": "present"' in line:
            seconds = time.perf_counter() - started_s
            writer.close()
            return CatchUpResult(seconds, count, json.loads(line)["token"])
    raise RuntimeError("the watch ended before the present")
