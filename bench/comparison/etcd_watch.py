"""The etcd baseline for watch latency: a PUT to the first of three members, watched on the last.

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
from contextlib import ExitStack, closing, contextmanager
from tempfile import TemporaryDirectory

from bench.harness.http_load import Connection, connections, time_writes
from kvgossip.cli.local_cluster import free_addresses

MEMBERS = 3
READY_S = 30.0


@contextmanager
def etcd_members() -> Iterator[list[str]]:
    """Start a cluster and yield its client addresses. Raises ``SystemExit`` if etcd is not installed."""
    if shutil.which("etcd") is None:
        raise SystemExit("etcd is not here: apt-get install etcd-server")
    clients, peers = free_addresses(MEMBERS), free_addresses(MEMBERS)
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
            process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            cleanup.callback(process.wait)
            cleanup.callback(process.kill)
        asyncio.run(_wait_ready(clients[0]))
        yield clients


async def time_events(members: list[str], rate_hz: float, seconds: float) -> list[float]:
    """Return the milliseconds from sending each PUT to receiving its event."""
    host, port = members[-1].rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 20)
    body = json.dumps({"create_request": {"key": _base64("timed/"), "range_end": _base64("timed0")}}).encode()
    writer.write(b"POST /v3/watch HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    while b'"created":true' not in await reader.readline():
        pass

    async def values() -> AsyncIterator[float]:
        async for line in reader:
            if line.startswith(b"{"):
                for event in json.loads(line)["result"].get("events", ()):
                    yield float(b64decode(event["kv"]["value"]))

    async def put(connection: Connection, key: str, value: str) -> None:
        pair = {"key": _base64(key), "value": _base64(value)}
        await connection.request(b"POST", b"/v3/kv/put", json.dumps(pair).encode())

    with closing(writer):
        return await time_writes(members[0], put, values(), rate_hz=rate_hz, seconds=seconds)


async def _wait_ready(member: str) -> None:
    until_s = time.monotonic() + READY_S
    while True:
        try:
            async with connections([member]) as [opened]:
                body = json.dumps({"key": _base64("ready"), "value": _base64("1")}).encode()
                if (await opened.request(b"POST", b"/v3/kv/put", body)).status == 200:
                    return
        except OSError:
            pass
        if time.monotonic() > until_s:
            raise SystemExit("etcd is not ready in time")
        await asyncio.sleep(0.1)


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()
