"""Measures the longest event loop stall of each endpoint, using its most expensive valid requests.

Two durable nodes store data with TTLs and many tombstones (``largest_requests.py``), and one of them receives
one request at a time. The stall is the CPU time of its longest loop iteration until both nodes are idle again
(``loop_meter.py``), so the results are valid on a busy host too. HEAD is omitted, because it does no more
work than GET. Every other route must have a case.

No request should block the loop for more than 100 ms. Stalls are proportional to the speed of the host, and
the worst ones, such as removing 1,000 elements of a collection in one commit, exceed that on a slow host.
"""

import argparse
import asyncio
import json
import resource
import sys
import time
from collections.abc import Iterable

from bench.harness.environment import write_result
from bench.serving.largest_requests import LIVE, TOMBSTONES, VALUE, WATCHERS, Case, cases, fill
from bench.serving.loop_meter import Meter
from kvgossip.api.routes.table import ROUTES, find_resource
from kvgossip.lab.local_cluster import LocalCluster

IDLE_MS = 6.0
"""A node is idle once its loop iterations are shorter than this."""
POLL_S = 0.05
SETTLE_S_MAX = 10.0
TIMEOUT_S = 120.0
_DAY_MS = 86_400_000
_Stall = tuple[float, str]
"""Milliseconds, and the request that caused them."""


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench endpoints")
    parser.add_argument("--only", default="", help="run only the cases that have this text, and keep nothing")
    options = parser.parse_args(arguments)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with LocalCluster(2, flags=("--allow-faults",), tuning={"frontier_interval_ms": _DAY_MS}) as cluster:
        meters = []
        for node in cluster.nodes:
            path = cluster.directory / f"{node.name}.meter"
            meters.append(Meter(path))
            node.command[:3] = [sys.executable, "-m", "bench.serving.loop_meter", str(path)]
        cluster.start()
        cluster.wait_ready()
        stalls = asyncio.run(measure(cluster, meters, options.only))
    if not options.only:
        figures = {name: round(stall_ms, 1) for name, (stall_ms, _) in stalls.items()}
        parameters: dict[str, object] = {"live": LIVE, "tombstones": TOMBSTONES, "watchers": WATCHERS}
        parameters["requests"] = {
            name: description for name, (_, description) in stalls.items() if description
        }
        write_result("endpoints", parameters, [figures])


async def measure(cluster: LocalCluster, meters: list[Meter], only: str) -> dict[str, _Stall]:
    """The longest stall of each endpoint, in the order of the route table."""
    api = cluster.nodes[0].api
    head = await perform(api, Case("PUT", "/v1/mv/siblings"))
    for case in fill(_header(head, "Kv-Context")):
        await perform(api, case)
    head = await perform(api, Case("PUT", "/v1/kv/last?copies=2&max-wait=60"))
    dot = _header(head, "Kv-Dot")
    await settle(meters)
    found: dict[str, _Stall] = {}
    for case in cases(cluster.nodes[1].peer, dot):
        name = endpoint_of(case)
        if only in f"{name} {case.description}":
            await perform(api, case)
            stall_ms, peer_ms = await settle(meters)
            print(f"{stall_ms:7.1f} ms (peer {peer_ms:5.1f} ms)  {name}  {case.description}", flush=True)
            found[name] = max(found.get(name, (0.0, "")), (stall_ms, case.description))
    return {name: found[name] for name in endpoints() if name in found or not only}


def endpoints() -> list[str]:
    return [f"{route.method} {route.path}" for route in ROUTES if route.method != "HEAD"]


def endpoint_of(case: Case) -> str:
    route = find_resource(case.target.partition("?")[0]).routes[case.method]
    return f"{route.method} {route.path}"


async def settle(meters: Iterable[Meter]) -> list[float]:
    """Wait until all nodes are idle. Return the longest loop iteration of each since the last call."""
    longest = [meter.take_ms() for meter in meters]
    until_s = time.monotonic() + SETTLE_S_MAX
    while True:
        await asyncio.sleep(POLL_S)
        latest = [meter.take_ms() for meter in meters]
        longest = list(map(max, longest, latest, strict=False))
        if max(latest) < IDLE_MS or time.monotonic() > until_s:
            return longest


async def perform(api: str, case: Case) -> bytes:
    """Send the request from each of its clients, and read the responses. Returns the head of the first."""
    async with asyncio.timeout(TIMEOUT_S):
        host, _, port = api.rpartition(":")
        clients = [await asyncio.open_connection(host, int(port)) for _ in range(case.clients)]
        headers = {"Host": api, **case.headers}
        if "Transfer-Encoding" not in headers:
            headers["Content-Length"] = str(len(case.body))
        lines = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
        for _, writer in clients:
            writer.write(f"{case.method} {case.target} HTTP/1.1\r\n{lines}\r\n".encode() + case.body)
        heads = [await reader.readuntil(b"\r\n\r\n") for reader, _ in clients]
        for head in heads:
            if int(head[9:12]) not in case.statuses:
                body = await clients[0][0].read(500)
                raise RuntimeError(f"{case.method} {case.target[:80]}: {json.dumps((head + body).decode())}")
        if case.trigger:
            await perform(api, Case("PUT", case.trigger, body=b"x" * len(VALUE)))
        await asyncio.gather(*(_read_body(reader, heads[0], case.until) for reader, _ in clients))
        for _, writer in clients:
            writer.close()
        return heads[0]


def _header(head: bytes, name: str) -> str:
    return head.decode().partition(f"\n{name}: ")[2].partition("\r")[0]


async def _read_body(reader: asyncio.StreamReader, head: bytes, until: bytes) -> None:
    if until and until in head:
        return
    if b"Transfer-Encoding: chunked" not in head:
        await reader.readexactly(int(_header(head, "Content-Length") or 0))
        return
    tail = b""
    while size := int(await reader.readline(), 16):
        tail = tail[-len(until) :] if until else b""
        tail += (await reader.readexactly(size + 2))[:-2]
        if until and until in tail:
            return
