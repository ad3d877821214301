"""Only a node with a data directory loads RocksDB, and never on its event loop."""

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from kvgossip import Client
from kvgossip.cli.local_cluster import free_addresses
from tests.cli.processes import ROOT, command, read_until, signal_and_wait
from tests.waiting import DEADLINE_S, until

REPORT_IMPORT = """
import asyncio, sys

def report(event, arguments):
    if event == "import" and arguments[0] == "rocksdict":
        print("RocksDB loads", "on" if asyncio._get_running_loop() else "off", "the loop", file=sys.stderr)

sys.addaudithook(report)
"""
SERVE = """
from kvgossip.cli.main import main

sys.exit(main(["serve", *sys.argv[1:]]))
"""
EMBEDDED = """
import signal
from kvgossip import Node

async def run():
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    settings = {flag[2:].replace("-", "_"): value for flag, value in zip(sys.argv[1::2], sys.argv[2::2])}
    async with Node(**settings) as node:
        await node.set("embedded", "v")
        print("is ready", flush=True)
        await stop.wait()

asyncio.run(run())
"""


def exchange(address: str, request: str) -> bytes:
    host, _, port = address.partition(":")
    with socket.create_connection((host, int(port)), DEADLINE_S) as sock, sock.makefile("rb") as response:
        sock.sendall(request.encode())
        return response.read()


def use_client_ports(http: str, redis: str) -> None:
    with Client(f"http://{http}") as client:
        client.set("k", "v", ttl=3_600)
    assert exchange(redis, "SET r v\r\nINFO\r\nQUIT\r\n").startswith(b"+OK\r\n$")
    for line in ("GET /metrics", "GET /v1/status", "GET /ui", "GET /v1/backup", "POST /v1/compact"):
        response = exchange(http, f"{line} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n")
        assert response.startswith(b"HTTP/1.1 20"), line


def copy_to_new_peer(seed: str, data_dir: Path) -> None:
    (http,) = free_addresses(1)
    flags = ("--listen", http, "--peer-listen", "127.0.0.1:0", "--seeds", seed, "--data-dir", data_dir)
    with command("serve", "--node", "new", *flags) as peer, Client(f"http://{http}") as client:
        read_until(peer, "is ready")
        until(lambda: client.get("k") is not None, "the new peer has the key")
        assert signal_and_wait(peer, signal.SIGTERM) == 0


@pytest.mark.long
@pytest.mark.every_case
@pytest.mark.parametrize("has_data_dir", [False, True], ids=["memory", "disk"])
@pytest.mark.parametrize("script", [SERVE, EMBEDDED], ids=["serve", "embedded"])
def test_only_a_node_with_a_data_directory_loads_rocksdb(
    tmp_path: Path, script: str, has_data_dir: bool
) -> None:
    http, peer, redis = free_addresses(3)
    argv = [sys.executable, "-c", REPORT_IMPORT + script]
    argv += ["--listen", http, "--peer-listen", peer, "--redis-listen", redis]
    if has_data_dir:
        argv += ["--data-dir", str(tmp_path / "data")]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT) as node:
        try:
            read_until(node, "is ready")
            use_client_ports(http, redis)
            copy_to_new_peer(peer, tmp_path / "peer")
            node.terminate()
            _, log = node.communicate(timeout=DEADLINE_S)
        finally:
            node.kill()
    assert node.returncode == 0, log
    loads = [line for line in log.splitlines() if line.startswith("RocksDB loads")]
    assert loads == (["RocksDB loads off the loop"] if has_data_dir else [])
