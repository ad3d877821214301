"""Shows whether a node's memory levels off while keys with short TTLs come and go.

Two nodes run with default settings, and the first serves all requests. Every second, a client creates keys
whose names are never used again: a value over HTTP, and a counter, a hash, a set and many strings over the
Redis protocol. It reads one key of each kind twice, which admits it to the read cache, and also reads missing
keys. Every response is checked. Connections last for a second, so that a leak per connection would show too.

The live data has a constant size, so memory that keeps growing is a leak, or a cache of dead data.
"""

import argparse
import json
import os
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from urllib.request import urlopen

from redis import Redis

from bench.harness.environment import Figures, Series, write_result
from bench.harness.prefilled_store import VALUE_BYTES
from bench.harness.proxy_headers import next_proxy_header_fields
from bench.storage.memory_probe import attach_probe, read_sample
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess, free_addresses

TTL_S = 20
OTHER_KEYS_PER_S = 4
"""The keys that are not Redis strings."""
MISSES_PER_S = 20
SAMPLE_INTERVAL_S = 30
REQUEST_TIMEOUT_S = 60.0


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench soak")
    parser.add_argument("--minutes", type=int, default=60, help="the duration (default 60)")
    parser.add_argument("--rate", type=int, default=100, help="new keys per second (default 100)")
    options = parser.parse_args(arguments)
    if options.rate <= OTHER_KEYS_PER_S or options.minutes < 1:
        parser.error(f"--rate must be above {OTHER_KEYS_PER_S}, and --minutes at least 1")
    samples = soak(seconds=60 * options.minutes, keys_per_s=options.rate)
    series: Series = {
        name: [[second, round(sample[name], 2)] for second, sample in samples.items()] for name in samples[0]
    }
    parameters: dict[str, object] = {
        "minutes": options.minutes,
        "keys_per_s": options.rate,
        "ttl_s": TTL_S,
    }
    write_result("soak", parameters, [samples[max(samples)]], series)


def soak(*, seconds: int, keys_per_s: int) -> dict[int, Figures]:
    """Return the samples by their time in seconds. Raises ``RuntimeError`` on a wrong response."""
    (redis_address,) = free_addresses(1)
    client = Redis.from_url(f"redis://{redis_address}", socket_timeout=REQUEST_TIMEOUT_S)
    with LocalCluster(2) as cluster, client:
        node, peer = cluster.nodes
        node.command += ["--redis-listen", redis_address]
        attach_probe(node)
        cluster.start()
        cluster.wait_ready(REQUEST_TIMEOUT_S)
        samples = {0: _sample(node, peer)}
        started_s = time.monotonic()
        for second in range(1, seconds + 1):
            _churn_over_http(node.api, second)
            _churn_over_resp(client, second, string_count=keys_per_s - OTHER_KEYS_PER_S)
            time.sleep(max(0.0, started_s + second - time.monotonic()))
            if second % SAMPLE_INTERVAL_S == 0 or second == seconds:
                samples[second] = _sample(node, peer)
                figures = ", ".join(f"{name} {figure:.1f}" for name, figure in samples[second].items())
                print(f"{second} s: {figures}", file=sys.stderr)
        return samples


def _sample(node: NodeProcess, peer: NodeProcess) -> Figures:
    peer.check_alive()
    with urlopen(f"{node.url}/v1/status", timeout=REQUEST_TIMEOUT_S) as response:
        row_count = json.load(response)["entries"]
    return read_sample(node) | {
        "rows": row_count,
        "peer_resident_mib": peer.resident_bytes / 2**20,
        "total_cpu_s": node.cpu_seconds + peer.cpu_seconds + time.process_time(),
    }


def _churn_over_http(address: str, second: int) -> None:
    path, value = f"/v1/kv/page/{second}", os.urandom(VALUE_BYTES)
    with closing(HTTPConnection(address, timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request("PUT", f"{path}?ttl={TTL_S}", value, next_proxy_header_fields())
        response = connection.getresponse()
        response.read()
        _check(response.status, expected=201)
        for _ in range(2):
            connection.request("GET", path, headers=next_proxy_header_fields())
            _check(connection.getresponse().read(), expected=value)


def _churn_over_resp(client: Redis, second: int, *, string_count: int) -> None:
    strings = {f"token:{second}:{number}": os.urandom(VALUE_BYTES) for number in range(string_count)}
    counter, session, roles = f"rate:{second}", f"session:{second}", f"roles:{second}"
    pipeline = client.pipeline(transaction=False)
    for key, value in strings.items():
        pipeline.set(key, value, ex=TTL_S)
    pipeline.incr(counter)
    pipeline.hset(session, "user", "ada")
    pipeline.sadd(roles, "reader")
    for key in (counter, session, roles):
        pipeline.expire(key, TTL_S)
    _check(set(pipeline.execute()), expected={1})

    key, value = strings.popitem()
    for _ in range(2):
        pipeline.get(key)
        pipeline.get(counter)
        pipeline.hgetall(session)
        pipeline.sismember(roles, "reader")
        _check(pipeline.execute(), expected=[value, b"1", {b"user": b"ada"}, 1])
    missing = [f"missing:{second}:{number}" for number in range(MISSES_PER_S)]
    _check(client.mget(missing), expected=[None] * MISSES_PER_S)
    client.connection_pool.disconnect()


def _check(response: object, *, expected: object) -> None:
    if response != expected:
        raise RuntimeError(f"expected the response {expected!r:.200}, but got {response!r:.200}")
