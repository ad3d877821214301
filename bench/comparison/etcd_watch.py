"""The etcd baseline for replication latency: a cluster, its writes and its watches.

Both use etcd's JSON gateway, because kvgossip is measured over HTTP too. etcd acknowledges a PUT once a
majority of the members has it on disk.
"""

import asyncio
import json
import shutil
import subprocess
import time
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from tempfile import TemporaryDirectory

from bench.harness.http_load import REQUEST_TIMEOUT_S, Connection, HttpResponse, connections, time_writes
from bench.wide_area.sites import Loopback, Sites
from kvgossip.lab.local_cluster import free_addresses

READY_S = 30.0


@contextmanager
def etcd_members(sites: Sites | Loopback) -> Iterator[list[str]]:
    """Start a member at each site, and yield their client addresses. Raises ``SystemExit`` on failure."""
    if shutil.which("etcd") is None:
        raise SystemExit("etcd is not installed: run apt-get install etcd-server")
    clients = free_addresses(len(sites.hosts))
    peers = [free_addresses(1)[0].replace("127.0.0.1", host) for host in sites.hosts]
    cluster = ",".join(f"m{number}=http://{peer}" for number, peer in enumerate(peers))
    with ExitStack() as cleanup:
        directory = cleanup.enter_context(TemporaryDirectory(prefix="kvgossip-etcd-"))
        for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
            command = [
                *("etcd", "--name", f"m{number}", "--data-dir", f"{directory}/m{number}"),
                *("--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"),
                *("--listen-peer-urls", f"http://{peer}", "--initial-advertise-peer-urls", f"http://{peer}"),
                *("--initial-cluster", cluster, "--log-level", "error"),
            ]
            with sites.inside(number):
                process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            cleanup.callback(process.wait)
            cleanup.callback(process.kill)
        for number, client in enumerate(clients):
            with sites.inside(number):
                asyncio.run(_wait_ready(client))
        yield clients


async def put(connection: Connection, key: str, value: str) -> HttpResponse:
    pair = {"key": _base64(key), "value": _base64(value)}
    return await connection.request(b"POST", b"/v3/kv/put", json.dumps(pair).encode())


async def is_leader(connection: Connection) -> bool:
    status = json.loads((await connection.request(b"POST", b"/v3/maintenance/status", b"{}")).body)
    return bool(status["leader"] == status["header"]["member_id"])


@asynccontextmanager
async def watch_values(member: str) -> AsyncIterator[AsyncIterator[float]]:
    """Yield the numbers that are written under ``timed/`` from now on."""
    host, port = member.rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 20)
    body = json.dumps({"create_request": {"key": _base64("timed/"), "range_end": _base64("timed0")}}).encode()
    writer.write(b"POST /v3/watch HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    async def values() -> AsyncIterator[float]:
        async for line in reader:
            if line.startswith(b"{"):
                for event in json.loads(line)["result"].get("events", ()):
                    yield float(b64decode(event["kv"]["value"]))

    with closing(writer):
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            await reader.readuntil(b'"created":true')
        yield values()


async def time_events(members: list[str], rate_hz: float, seconds: float) -> list[float]:
    """Return the milliseconds from sending each PUT to the first member until the last one reports it."""
    async with watch_values(members[-1]) as values:
        return await time_writes(members[0], put, values, rate_hz=rate_hz, seconds=seconds)


async def _wait_ready(member: str) -> None:
    until_s = time.monotonic() + READY_S
    while True:
        try:
            async with connections([member]) as [opened]:
                if (await put(opened, "ready", "1")).status == 200:
                    return
        except OSError:
            pass
        if time.monotonic() > until_s:
            raise SystemExit("etcd is not ready in time")
        await asyncio.sleep(0.1)


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()
