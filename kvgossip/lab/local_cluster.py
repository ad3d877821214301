"""A temporary cluster of node processes on loopback, with real data directories.

It is used by ``kvgossip demo``, ``kvgossip bench``, the other benchmarks and the multi-process tests, and
leaves no process or file behind.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from errno import EADDRINUSE
from functools import cache
from itertools import cycle, islice
from pathlib import Path
from random import SystemRandom
from secrets import token_hex
lazy from http.client import HTTPConnection, HTTPException

import kvgossip
from kvgossip.terminal import PREFIX
from kvgossip.tools.files.temporary import temporary_file_error

TUNING_PREFIX = f"{PREFIX}TUNING_"
STOP_TIMEOUT_S = 10.0
"""How long ``LocalCluster.stop`` waits before it kills the remaining nodes."""
HANG_TIMEOUT_S = 180.0
"""Ends the wait for a node that hangs. It is far longer than a graceful stop takes, even on a busy host."""
START_ATTEMPTS = 5
"""Another process can take a port between the moment it is chosen and the start of its node."""
PORT_TAKEN = os.strerror(EADDRINUSE).lower()
LOG_LINES_SHOWN = 3
PORTS = range(20_000, 32_000)
PORT_POOL_COUNT = 16
"""``PORTS`` is split into this many disjoint pools. Each process claims one."""


class ClusterError(Exception):
    """A node died or did not start. The message is one line, and includes the end of a dead node's log."""

    @property
    def is_port_taken(self) -> bool:
        return PORT_TAKEN in str(self).lower()


@dataclass(slots=True)
class NodeProcess:
    """One node. A restart replaces the process; the addresses and the directory stay."""

    name: str
    api: str
    peer: str
    data_dir: Path
    log: Path
    command: list[str]
    started: subprocess.Popen[bytes] | None = None
    tuning: Mapping[str, object] = field(default_factory=dict)

    @property
    def process(self) -> subprocess.Popen[bytes]:
        if self.started is None:
            raise ClusterError(f"{self.name} was not started")
        return self.started

    @property
    def url(self) -> str:
        return f"http://{self.api}"

    @property
    def resident_bytes(self) -> int:
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    @property
    def resident_bytes_peak(self) -> int:
        """The most memory that the process has used since its start."""
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
        raise ClusterError(f"{self.name}: the system does not report its peak memory")

    @property
    def cpu_seconds(self) -> float:
        """User and system time of the process so far."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        # utime and stime of proc(5), counted from after the process name, which may contain spaces.
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def check_alive(self) -> None:
        """Raise ``ClusterError`` if the node has died."""
        code = self.process.poll()
        if code is not None:
            lines = self.log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
            ending = " | ".join(line.strip() for line in lines)
            raise ClusterError(f"{self.name} died with exit code {code}; its log ends with: {ending}")

    def wait_ready(self, timeout_s: float = 20.0) -> float:
        """Wait until the node serves requests, and return the seconds waited. Raises ``ClusterError``.

        It may still be catching up, which experiments measure separately.
        """
        started_s = time.monotonic()
        host, port = self.api.rsplit(":", 1)
        while time.monotonic() < started_s + timeout_s:
            self.check_alive()
            connection = HTTPConnection(host, int(port), timeout=1.0)
            try:
                connection.request("GET", "/readyz")
                response = connection.getresponse()
                if response.status == 200 or b'"/problems/catching-up"' in response.read():
                    return time.monotonic() - started_s
            except OSError, HTTPException:
                pass
            finally:
                connection.close()
            time.sleep(0.005)
        raise ClusterError(f"{self.name} was not ready after {timeout_s:.0f} s; see {self.log}")

    def start(self) -> None:
        with self.log.open("ab") as output:
            self.started = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=_environment(self.tuning),
                start_new_session=True,  # Ctrl-C reaches only the parent, which stops the nodes
            )

    def kill(self) -> None:
        """Simulate a crash with SIGKILL, and wait for the process to exit."""
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()

    def stop(self) -> int:
        """Stop the node gracefully with SIGTERM, and return its exit code."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        return self.process.wait(HANG_TIMEOUT_S)


class LocalCluster:
    """Nodes n1, n2, …, all in one temporary directory."""

    def __init__(
        self,
        count: int,
        *,
        flags: Sequence[str] = (),
        joined: bool = True,
        has_secret: bool = True,
        tuning: Mapping[str, object] = frozendict(),
    ) -> None:
        """Configure ``count`` nodes without starting them.

        With ``joined``, each node has all others as seeds. With ``has_secret``, their links are encrypted.
        ``tuning`` overrides fields of ``Tuning``. ``{name}`` and ``{dir}`` are substituted in ``flags``.
        """
        try:
            self.directory = Path(tempfile.mkdtemp(prefix="kvgossip-"))
            secret = self.directory / "secret"
            secret.write_text(token_hex(32))
        except OSError as error:
            raise temporary_file_error(error) from None
        addresses = free_addresses(2 * count)
        apis, peers = addresses[:count], addresses[count:]
        self.nodes: list[NodeProcess] = []
        for number, (api, peer) in enumerate(zip(apis, peers, strict=True), start=1):
            name = f"n{number}"
            data_dir = self.directory / name
            seeds = ",".join(other for other in peers if other != peer) if joined else ""
            command = [
                *(sys.executable, "-m", "kvgossip", "serve"),
                *("--node", name, "--cluster", self.directory.name),
                *("--listen", api, "--peer-listen", peer),
                *(("--seeds", seeds) if seeds else ()),
                *("--data-dir", str(data_dir)),
                *(("--secret-file", str(secret)) if has_secret else ()),
                *(flag.format(name=name, dir=self.directory) for flag in flags),
            ]
            log = self.directory / f"{name}.log"
            self.nodes.append(NodeProcess(name, api, peer, data_dir, log, command, tuning=tuning))

    def advertise(self, addresses: Sequence[str]) -> None:
        """Make the nodes reach each other only at ``addresses``, such as proxies. Call before ``start``."""
        for node, advertised in zip(self.nodes, addresses, strict=True):
            node.command += ["--advertise-peer", advertised]
            if "--seeds" in node.command:
                seeds = ",".join(address for address in addresses if address != advertised)
                node.command[node.command.index("--seeds") + 1] = seeds

    def start(self) -> None:
        """Start all processes. They are not ready yet."""
        for node in self.nodes:
            node.start()

    def wait_ready(self, timeout_s: float = 20.0) -> None:
        for node in self.nodes:
            node.wait_ready(timeout_s)

    def check_alive(self) -> None:
        """Raise ``ClusterError`` if a node has died."""
        for node in self.nodes:
            node.check_alive()

    def kill(self) -> None:
        """Send SIGKILL to every node that was started."""
        for node in self.nodes:
            if node.started is not None:
                node.kill()

    def stop(self) -> None:
        """Stop all nodes and remove every file. Safe to call at any moment, and twice."""
        started = [node for node in self.nodes if node.started is not None]
        with ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, self.directory, ignore_errors=True)
            for node in started:  # killed before the files go, even if the waiting below is interrupted
                cleanup.callback(node.kill)
            for node in started:
                if node.process.poll() is None:
                    node.process.send_signal(signal.SIGTERM)
            deadline_s = time.monotonic() + STOP_TIMEOUT_S
            for node in started:
                try:
                    node.process.wait(max(0.0, deadline_s - time.monotonic()))
                except subprocess.TimeoutExpired:
                    continue

    def __enter__(self) -> LocalCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def free_addresses(count: int) -> list[str]:
    """Return loopback addresses whose ports were free a moment ago.

    The ports are below the ephemeral range, so a stopped node finds its port free when it restarts. Processes
    that run at the same time, such as test workers, use different pools. Otherwise two could pick the same
    port before either listens on it. For the same reason, a process reuses a port only after it has cycled
    through its entire pool.
    """
    free = filter(_is_free, _ports_of(os.getpid()))
    return [f"127.0.0.1:{port}" for port in islice(free, count)]


@cache
def _ports_of(pid: int) -> Iterator[int]:
    """Cycle endlessly through the port pool of a process, in random order."""
    ports = PORTS[_claim_pool(pid) :: PORT_POOL_COUNT]
    return cycle(SystemRandom().sample(ports, len(ports)))


def _claim_pool(pid: int) -> int:
    """Claim a pool by binding its first port for UDP until this process ends, or else share one."""
    pools = [(pid + offset) % PORT_POOL_COUNT for offset in range(PORT_POOL_COUNT)]
    for pool in pools:
        with socket.socket(type=socket.SOCK_DGRAM) as claim, suppress(OSError):
            claim.bind(("127.0.0.1", PORTS[pool]))
            claim.detach()
            return pool
    return pools[0]


def _is_free(port: int) -> bool:
    with socket.socket() as bound, suppress(OSError):
        bound.bind(("127.0.0.1", port))
        return True
    return False


def _environment(tuning: Mapping[str, object] = frozendict()) -> dict[str, str]:
    """Return a node's environment, with ``tuning`` applied and this package first on PYTHONPATH.

    Of the ``KVGOSSIP_`` variables, only tuning settings are inherited. The others, such as a certificate or
    an accounts file, are meant for the user's own nodes.
    """
    package_parent = str(Path(kvgossip.__file__).parents[1])
    path = os.pathsep.join([package_parent, *filter(None, [os.environ.get("PYTHONPATH")])])
    inherited = {
        name: text
        for name, text in os.environ.items()
        if not name.startswith(PREFIX) or name.startswith(TUNING_PREFIX)
    }
    tuned = {f"{TUNING_PREFIX}{name.upper()}": str(value) for name, value in tuning.items()}
    return {**inherited, **tuned, "PYTHONPATH": path}
