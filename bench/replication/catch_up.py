"""Measures how long a node takes to catch up by anti-entropy, by the share of its keys that are outdated.

Two durable nodes run on loopback. The first case is a first copy to an empty node. For each further case, the
second node is stopped, keys are overwritten at the first, and that node is restarted, which ends its
rumors. A time runs from the opening of the second node's port until the Merkle roots are equal.
A Redis replica copies the same number of keys in the same run.
"""

import argparse
import asyncio
import json
import socket
import time
from contextlib import ExitStack, suppress
from random import Random
from urllib.request import urlopen

from bench.comparison.servers import REDIS, running, versions
from bench.harness.environment import Figures, write_points
from bench.harness.prefilled_store import VALUE_BYTES, fill_directory, name_of
from bench.replication.join import verify_sample, wait_equal
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess

SHARES = (0.001, 0.01, 0.1, 0.5)
BATCH_KEYS = 1_000
POLL_S = 0.01
TIMEOUT_S = 60.0


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench catch-up")
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args(arguments)
    fixed = {"value_bytes": VALUE_BYTES, "versions": versions([REDIS])}
    points = [
        ({"keys": keys, **fixed}, [measure(keys, Random(run)) for run in range(options.runs)])
        for keys in options.keys
    ]
    write_points("catch-up", points)


def measure(keys: int, rng: Random) -> Figures:
    with LocalCluster(2) as cluster:
        source, follower = cluster.nodes
        fill_directory(source, keys)
        source.start()
        source.wait_ready()
        figures = {"first_copy_s": _catch_up(source, follower, keys)}
        for share in SHARES:
            _overwrite(source, rng.sample(range(keys), round(share * keys)), rng)
            source.kill()
            source.start()
            source.wait_ready(TIMEOUT_S)
            figures[f"{share:.1%}_s"] = _catch_up(source, follower, keys)
    return figures | {"redis_s": _synchronize_redis(keys, rng)}


def _catch_up(source: NodeProcess, follower: NodeProcess, keys: int) -> float:
    follower.start()
    deadline_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline_s:
        with suppress(OSError), urlopen(f"{follower.url}/livez"):
            break
        time.sleep(POLL_S)
    started_s = time.monotonic()
    asyncio.run(wait_equal(source, follower))
    elapsed_s = time.monotonic() - started_s
    follower.wait_ready()
    asyncio.run(verify_sample(source, follower, keys))
    follower.kill()
    return elapsed_s


def _overwrite(node: NodeProcess, numbers: list[int], rng: Random) -> None:
    for start in range(0, len(numbers), BATCH_KEYS):
        lines = [
            json.dumps({"op": "put", "key": name_of(number), "value": rng.randbytes(VALUE_BYTES // 2).hex()})
            for number in numbers[start : start + BATCH_KEYS]
        ]
        with urlopen(f"{node.url}/v1/batch", "\n".join(lines).encode()) as response:
            assert all(json.loads(line)["status"] < 300 for line in response)


def _synchronize_redis(keys: int, rng: Random) -> float:
    """Return the duration of a full synchronization, without Redis's wait for further replicas."""
    with ExitStack() as cleanup:
        addresses = [cleanup.enter_context(running(REDIS, is_pinned=False)).addresses[0] for _ in range(2)]
        primary, replica = (address.split(":") for address in addresses)
        _redis(primary, "CONFIG", "SET", "repl-diskless-sync-delay", "0", "appendonly", "no")
        _redis(replica, "CONFIG", "SET", "appendonly", "no")
        for start in range(0, keys, BATCH_KEYS):
            numbers = range(start, min(start + BATCH_KEYS, keys))
            pairs = [(name_of(number), rng.randbytes(VALUE_BYTES)) for number in numbers]
            _redis(primary, "MSET", *(word for pair in pairs for word in pair))
        size, started_s = _redis(primary, "DBSIZE"), time.monotonic()
        _redis(replica, "REPLICAOF", *primary)
        while _redis(replica, "DBSIZE") != size:
            assert time.monotonic() < started_s + TIMEOUT_S, "the Redis replica has not synchronized"
            time.sleep(POLL_S)
        return time.monotonic() - started_s


def _redis(address: list[str], *words: str | bytes) -> bytes:
    """Send a command whose reply is one line."""
    encoded = [word.encode() if isinstance(word, str) else word for word in words]
    command = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)
    with socket.create_connection((address[0], int(address[1]))) as sock, sock.makefile("rb") as replies:
        sock.sendall(command)
        reply = replies.readline()
    assert not reply.startswith(b"-ERR"), reply
    return reply
