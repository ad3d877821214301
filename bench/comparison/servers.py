"""Starts the servers that ``python -m bench peers``, ``redis``, ``cluster`` and ``workloads`` compare.

All listen on loopback only, and sync every write. Nothing is installed: a server that is missing is left out,
with a note that says where to get it.
"""

import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.comparison.clients import ConsulClient, KvgossipClient, RedisClient, ResponseError
from bench.comparison.etcd_client import EtcdClient
from bench.comparison.generator import IN_FLIGHT, Connect, generate
from bench.comparison.workload import Get, Put
from bench.harness.checkout import use_checkout
from kvgossip.lab.local_cluster import NodeProcess, free_addresses

SERVER_CORE, GENERATOR_CORE = 0, 1
START_TIMEOUT_S = 30.0
REDIS, ETCD, CONSUL, H2LOAD = "redis", "etcd", "consul", "etcd_h2load"

_PROGRAMS = {
    REDIS: ("redis-server", "Debian's redis-server"),
    ETCD: ("etcd", "Debian's etcd-server"),
    H2LOAD: ("h2load", "Debian's nghttp2-client"),
    CONSUL: ("consul", "conda-forge's consul"),
}
"""The program that each needs, and the package that has it."""

_Command = Callable[[str, Path, Mapping[str, str]], list[str]]
"""Returns a command line, given the client address, the data directory, and each member's peer address."""


@dataclass(frozen=True, slots=True)
class Deployment:
    """One running server or cluster."""

    name: str
    addresses: Sequence[str]
    pids: Sequence[int]
    connect: Connect
    batch_keys: int = 1
    """How many keys one request may write."""
    restart: Callable[[], None] | None = None
    """Stops the server and starts it on the same data. kvgossip's nodes belong to a ``LocalCluster``."""
    in_flight: int = IN_FLIGHT
    """How many requests a measurement keeps in flight, over all connections."""
    wait_until_replicated: Callable[[], None] | None = None
    """Returns once all nodes of a cluster have the same data."""

    def cpu_s(self) -> float:
        return read_cpu_s(self.pids)


def read_cpu_s(pids: Sequence[int]) -> float:
    """Return the CPU time of all threads of these processes so far."""
    # This is the clock of clock_getcpuclockid(3) on Linux. /proc counts only in steps of 10 ms.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def is_installed(name: str) -> bool:
    return shutil.which(_PROGRAMS[name][0]) is not None


def choose_servers(only: str) -> list[str]:
    """Return the installed servers to compare with. ``only`` is a comma-separated list, or empty for all.

    Raises ``SystemExit`` for an unknown name.
    """
    names = [name for name in only.split(",") if name != "kvgossip"] if only else list(_SERVERS)
    if unknown := [name for name in names if name not in _SERVERS]:
        raise SystemExit(f"unknown server {unknown[0]!r}; choose from kvgossip, {', '.join(_SERVERS)}")
    for name in [*names, *([H2LOAD] if ETCD in names else [])]:
        if not is_installed(name):
            program, package = _PROGRAMS[name]
            print(f"{name} is left out, because {program} is not in PATH; install {package}", file=sys.stderr)
    return [name for name in names if is_installed(name)]


def versions(names: Iterable[str]) -> dict[str, str]:
    outputs = {name: subprocess.check_output([_PROGRAMS[name][0], "--version"], text=True) for name in names}
    return {name: re.findall(r"\d+\.\d+\.\d+", output)[0] for name, output in outputs.items()}


def start_kvgossip(
    name: str, nodes: Sequence[NodeProcess], checkout: Path | None, *, is_pinned: bool
) -> Deployment:
    """Start nodes with this code or with that of ``checkout``. Their ``LocalCluster`` stops them."""
    for node in nodes:
        use_checkout(node, checkout)
        node.command[:0] = _affinity(is_pinned)
        node.start()
    for node in nodes:
        node.wait_ready(START_TIMEOUT_S)
    return Deployment(
        name, [node.api for node in nodes], [node.process.pid for node in nodes], KvgossipClient
    )


@contextmanager
def running(name: str, *, is_pinned: bool, members: int = 1) -> Iterator[Deployment]:
    """Run Redis, etcd or Consul until the block ends. Only etcd can have several ``members``."""
    assert members == 1 or name == ETCD
    build_command, connect, batch_keys = _SERVERS[name]
    addresses = free_addresses(members)
    peers = dict(zip(addresses, free_addresses(members), strict=True))
    with ExitStack() as cleanup:
        root = Path(cleanup.enter_context(TemporaryDirectory(prefix=f"kvgossip-{name}-")))
        log = cleanup.enter_context((root / "log").open("ab"))
        commands = []
        for address in addresses:
            directory = root / _port(address)
            directory.mkdir(mode=0o700)
            commands.append([*_affinity(is_pinned), *build_command(address, directory, peers)])
        process_cleanup = cleanup.enter_context(ExitStack())
        pids: list[int] = []

        def restart() -> None:
            process_cleanup.close()
            pids.clear()
            for command in commands:
                process = subprocess.Popen(command, stdout=log, stderr=log)
                process_cleanup.callback(process.wait)
                process_cleanup.callback(process.kill)
                pids.append(process.pid)
            _wait_until_serving(deployment, root / "log")

        deployment = Deployment(name, addresses, pids, connect, batch_keys, restart)
        restart()
        yield deployment


def _redis_command(address: str, directory: Path, peers: Mapping[str, str]) -> list[str]:
    """The log is never rewritten, because that forks a process."""
    return [
        *("redis-server", "--bind", "127.0.0.1", "--port", _port(address), "--dir", str(directory)),
        *("--save", "", "--appendonly", "yes", "--appendfsync", "always"),
        *("--auto-aof-rewrite-percentage", "0"),
    ]


def _etcd_command(address: str, directory: Path, peers: Mapping[str, str]) -> list[str]:
    peer = peers[address]
    return [
        *("etcd", "--name", f"e{_port(peer)}", "--data-dir", str(directory), "--log-level", "error"),
        *("--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}"),
        *("--listen-peer-urls", f"http://{peer}", "--initial-advertise-peer-urls", f"http://{peer}"),
        *("--initial-cluster", ",".join(f"e{_port(each)}=http://{each}" for each in peers.values())),
    ]


def _consul_command(address: str, directory: Path, peers: Mapping[str, str]) -> list[str]:
    """A server that never checks for updates, and opens no DNS or WAN port."""
    (gossip,), rpc = free_addresses(1), peers[address]
    return [
        *("env", "CHECKPOINT_DISABLE=1", "consul", "agent", "-server", "-bootstrap-expect=1"),
        *("-node=c0", f"-data-dir={directory}", "-log-level=err"),
        *("-bind=127.0.0.1", "-client=127.0.0.1", "-dns-port=-1", "-serf-wan-port=-1"),
        *(f"-http-port={_port(address)}", f"-server-port={_port(rpc)}", f"-serf-lan-port={_port(gossip)}"),
        *("-hcl=disable_update_check = true", "-hcl=performance { raft_multiplier = 1 }"),
    ]


_SERVERS: dict[str, tuple[_Command, Connect, int]] = {
    REDIS: (_redis_command, RedisClient, 100),
    ETCD: (_etcd_command, EtcdClient, 100),  # a transaction must fit into one HTTP/2 frame of 16 KiB
    CONSUL: (_consul_command, ConsulClient, 64),  # the most that a transaction may have
}


def _affinity(is_pinned: bool) -> list[str]:
    return ["taskset", "-c", str(SERVER_CORE)] if is_pinned else []


def _wait_until_serving(deployment: Deployment, log: Path) -> None:
    """Wait until every member accepts a write and returns it."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            for address in deployment.addresses:
                for request in (Put(b"ready", b"yes"), Get(b"ready", b"yes")):
                    generate([address], deployment.connect, iter([request]), in_flight=1)
            return
        except (OSError, ResponseError) as error:
            if time.monotonic() > deadline_s:
                failure = f"{deployment.name} did not start within {START_TIMEOUT_S:.0f} s"
                raise RuntimeError(f"{failure}; its log ends with:\n{log.read_text()[-2_000:]}") from error
            time.sleep(0.05)


def _port(address: str) -> str:
    return address.split(":")[1]
