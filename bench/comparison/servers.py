"""Starts the servers that ``python -m bench peers``, ``cluster`` and ``redis`` compare.

All listen on loopback only, and sync every write. Nothing is installed: a server that is missing is left out,
with a note that says where to get it.
"""

import json
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen

from bench.comparison.clients import ConsulClient, KvgossipClient, RedisClient, ResponseError
from bench.comparison.etcd_client import EtcdClient
from bench.comparison.generator import IN_FLIGHT, Connect, generate
from bench.comparison.workload import Get, Put
from bench.harness.checkout import use_checkout
from kvgossip.cli.local_cluster import NodeProcess, free_addresses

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

_Commands = Callable[[list[str], list[Path]], list[list[str]]]
"""Returns the command of each node, given their client addresses and their directories."""


@dataclass(frozen=True, slots=True)
class Deployment:
    """One running server, or the nodes of a cluster."""

    name: str
    addresses: Sequence[str]
    pids: Sequence[int]
    connect: Connect
    batch_keys: int = 1
    """How many keys one request may write."""
    restart: Callable[[], None] | None = None
    """Stops the nodes and starts them on the same data. kvgossip's nodes belong to a ``LocalCluster``."""
    in_flight: int = IN_FLIGHT
    """How many requests a measurement keeps in flight, over all connections."""

    @property
    def writable(self) -> Sequence[str]:
        return self.addresses[:1] if self.name == REDIS else self.addresses

    def cpu_s(self) -> float:
        """The CPU time of all threads of all nodes so far."""
        # This is the clock of clock_getcpuclockid(3) on Linux. /proc counts only in steps of 10 ms.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)

    def has_converged(self) -> bool:
        """Whether the Merkle roots are equal. The other servers replicate an ordered log, and have none."""
        is_ours = self.name not in _PROGRAMS and len(self.addresses) > 1
        return not is_ours or len(set(map(_root_of, self.addresses))) == 1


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
def running(name: str, count: int, *, is_pinned: bool) -> Iterator[Deployment]:
    """Run ``count`` nodes of Redis, etcd or Consul until the block ends."""
    commands, connect, batch_keys = _SERVERS[name]
    addresses = free_addresses(count)
    with ExitStack() as cleanup:
        root = Path(cleanup.enter_context(TemporaryDirectory(prefix=f"kvgossip-{name}-")))
        directories = [root / str(number) for number in range(count)]
        log = cleanup.enter_context((root / "log").open("ab"))
        lines = [[*_affinity(is_pinned), *command] for command in commands(addresses, directories)]
        processes = cleanup.enter_context(ExitStack())
        pids: list[int] = []

        def restart() -> None:
            processes.close()
            pids.clear()
            for directory, line in zip(directories, lines, strict=True):
                directory.mkdir(mode=0o700, exist_ok=True)
                process = subprocess.Popen(line, stdout=log, stderr=log)
                processes.callback(process.wait)
                processes.callback(process.kill)
                pids.append(process.pid)
            _wait_until_serving(deployment, root / "log")

        deployment = Deployment(name, addresses, pids, connect, batch_keys, restart)
        restart()
        yield deployment


def _redis_commands(addresses: list[str], directories: list[Path]) -> list[list[str]]:
    """One primary with asynchronous replicas. The log is never rewritten, because that forks a process."""
    return [
        [
            *("redis-server", "--bind", "127.0.0.1", "--port", _port(address), "--dir", str(directory)),
            *("--save", "", "--appendonly", "yes", "--appendfsync", "always"),
            *("--auto-aof-rewrite-percentage", "0", "--repl-diskless-sync-delay", "0"),
            *(() if address == addresses[0] else ("--replicaof", *addresses[0].split(":"))),
        ]
        for address, directory in zip(addresses, directories, strict=True)
    ]


def _etcd_commands(addresses: list[str], directories: list[Path]) -> list[list[str]]:
    peers = free_addresses(len(addresses))
    members = ",".join(f"e{number}=http://{peer}" for number, peer in enumerate(peers))
    return [
        [
            *("etcd", "--name", f"e{number}", "--data-dir", str(directory), "--log-level", "error"),
            *("--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}"),
            *("--listen-peer-urls", f"http://{peer}", "--initial-advertise-peer-urls", f"http://{peer}"),
            *("--initial-cluster", members),
        ]
        for number, (address, peer, directory) in enumerate(zip(addresses, peers, directories, strict=True))
    ]


def _consul_commands(addresses: list[str], directories: list[Path]) -> list[list[str]]:
    """Servers that never check for updates, and open no DNS or WAN port."""
    count = len(addresses)
    gossip, rpc = free_addresses(count), free_addresses(count)
    return [
        [
            *("env", "CHECKPOINT_DISABLE=1", "consul", "agent", "-server", f"-bootstrap-expect={count}"),
            *(f"-node=c{number}", f"-data-dir={directory}", "-log-level=err"),
            *("-bind=127.0.0.1", "-client=127.0.0.1", "-dns-port=-1", "-serf-wan-port=-1"),
            *(f"-http-port={_port(address)}", f"-server-port={_port(rpc[number])}"),
            f"-serf-lan-port={_port(gossip[number])}",
            *((f"-retry-join={gossip[0]}", "-retry-interval=200ms") if number else ()),
            *("-hcl=disable_update_check = true", "-hcl=performance { raft_multiplier = 1 }"),
        ]
        for number, (address, directory) in enumerate(zip(addresses, directories, strict=True))
    ]


_SERVERS: dict[str, tuple[_Commands, Connect, int]] = {
    REDIS: (_redis_commands, RedisClient, 100),
    ETCD: (_etcd_commands, EtcdClient, 100),  # a transaction must fit into one HTTP/2 frame of 16 KiB
    CONSUL: (_consul_commands, ConsulClient, 64),  # the most that a transaction may have
}


def _affinity(is_pinned: bool) -> list[str]:
    return ["taskset", "-c", str(SERVER_CORE)] if is_pinned else []


def _wait_until_serving(deployment: Deployment, log: Path) -> None:
    """Wait until every node that takes writes has taken one, and every node returns it."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            for address in deployment.writable:
                generate([address], deployment.connect, iter([Put(b"ready", b"yes")]), in_flight=1)
            for address in deployment.addresses:
                generate([address], deployment.connect, iter([Get(b"ready", b"yes")]), in_flight=1)
            return
        except (OSError, ResponseError) as error:
            if time.monotonic() > deadline_s:
                failure = f"{deployment.name} did not start within {START_TIMEOUT_S:.0f} s"
                raise RuntimeError(f"{failure}; its log ends with:\n{log.read_text()[-2_000:]}") from error
            time.sleep(0.05)


def _root_of(address: str) -> tuple[str, int]:
    with urlopen(f"http://{address}/v1/status", timeout=10.0) as response:
        status = json.load(response)
    return status["root"], status["entries"]


def _port(address: str) -> str:
    return address.split(":")[1]
