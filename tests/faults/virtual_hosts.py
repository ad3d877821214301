"""Virtual hosts for nodes, each with its own host name, hosts file and addresses.

A host is a network namespace on a bridge, with IPv4 and IPv6. With NAT, each one also has its own router.
This needs root and iproute2.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from kvgossip.lab.local_cluster import _environment
from tests.convergence import Convergence, differing_exports
from tests.faults.conftest import cannot_run, need
from tests.faults.forked_nodes import Launch, run_command
from tests.forked_process import PROGRAM, with_host_name
from tests.waiting import until

HOME_NAT = ("192.168.1.10",) * 3
"""Behind consumer routers, different machines often have the same private address."""
CLOUD_NAT = ("10.1.0.10", "10.2.0.10", "10.3.0.10")


@dataclass
class Machine:
    """One machine, and the node on it."""

    namespace: str
    host_name: str
    directory: Path
    address: str
    """The address at which other machines reach this one."""
    address_v6: str
    program: Sequence[str] = PROGRAM
    environment: Mapping[str, str] = field(default_factory=_environment)
    process: subprocess.Popen[bytes] | None = None

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"

    def command(self, *arguments: str) -> list[str]:
        """The command that runs ``kvgossip`` here."""
        own_name = with_host_name(self.host_name)
        return ["ip", "netns", "exec", self.namespace, *own_name, *self.program, *arguments]

    def serve(self, *arguments: str) -> None:
        """Start ``kvgossip serve --data-dir DIR`` with these arguments."""
        command = self.command("serve", "--data-dir", str(self.data_dir), *arguments)
        self.process = Launch(command, self.directory / "log", self.environment).start()

    def serve_open(self, *arguments: str) -> None:
        """Like ``serve``, but admit the peers and clients of other machines without credentials."""
        self.serve(*arguments, "--open-peers", "--open-clients")

    def kill(self) -> None:
        """SIGKILL, as a crash would. Safe to call twice."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command here, as a person on this machine would."""
        return run_command(self.command(*arguments), self.environment)

    def events(self, name: str) -> list[dict[str, str]]:
        """Return the node's log events with this name."""
        lines = (self.directory / "log").read_text().splitlines()
        events = [json.loads(line) for line in lines if line.startswith("{")]
        return [event for event in events if event["event"] == name]


@contextmanager
def machines(
    directory: Path,
    host_names: Sequence[str],
    *,
    hosts: str = "",
    inside: Sequence[str] = (),
    forwards: bool = True,
) -> Iterator[list[Machine]]:
    """Create a machine for each host name. Their processes are killed when the block ends.

    ``hosts`` is a template for the hosts file, in which ``{0}`` is the first machine's address and ``{me}``
    the local host name. If ``inside`` is given, the machines are behind NAT with those private addresses,
    except where one is empty. With ``forwards``, their routers forward the peer port.
    """
    need("ip", "unshare", *(("iptables",) if inside else ()), root=True)
    suffix = os.getpid() % 10_000
    with ExitStack() as cleanup:
        try:
            virtual_hosts = _connect(cleanup, suffix, host_names, directory, inside, forwards=forwards)
        except subprocess.CalledProcessError as error:
            cannot_run(f"no network namespace can be made: {error.stderr.strip()}")
        for machine in virtual_hosts:
            etc = Path("/etc/netns", machine.namespace)
            etc.mkdir(parents=True)
            cleanup.callback(shutil.rmtree, etc)
            addresses = [other.address for other in virtual_hosts]
            lines = hosts.format(*addresses, me=machine.host_name)
            (etc / "hosts").write_text(f"127.0.0.1 localhost\n{lines}\n")
            (etc / "nsswitch.conf").write_text("hosts: files\n")
            cleanup.callback(machine.kill)
        yield virtual_hosts


def converged(virtual_hosts: Sequence[Machine]) -> None:
    """Wait until ``kvgossip check`` reports convergence on every machine."""
    nodes = "both nodes" if len(virtual_hosts) == 2 else f"all {len(virtual_hosts)} nodes"
    expected = f"converged: {nodes} hold the same data"
    expected_of_release = f"converged: all {len(virtual_hosts)} nodes hold the same data"
    check = ("check", "--members", str(len(virtual_hosts)), "--wait", "10")  # saves a process for each poll

    def explain() -> str:
        return differing_exports(
            (host.address, host.run("export", "--allow-partial")) for host in virtual_hosts
        )

    for machine in virtual_hosts:

        def agrees(machine: Machine = machine) -> Convergence:
            assert machine.process is not None
            assert machine.process.poll() is None, (machine.directory / "log").read_text()[-1_000:]
            lines = machine.run(*check).stdout.splitlines()
            return Convergence(expected in lines or expected_of_release in lines, explain)

        until(agrees, expected)


def _connect(
    cleanup: ExitStack,
    suffix: int,
    host_names: Sequence[str],
    directory: Path,
    inside: Sequence[str],
    *,
    forwards: bool,
) -> list[Machine]:
    bridge = f"kvm{suffix}br"
    _namespace(cleanup, bridge)  # in a namespace of its own, no firewall of this machine is in the way
    _run(f"ip -n {bridge} link add br0 type bridge")
    _run(f"ip -n {bridge} link set br0 up")
    virtual_hosts = []
    for number, host_name in enumerate(host_names, start=1):
        name, address, address_v6 = f"kvm{suffix}n{number}", f"198.18.0.{number}", f"fd78::{number}"
        private = inside[number - 1] if inside else ""
        outermost = f"kvm{suffix}r{number}" if private else name
        _namespace(cleanup, name)
        if private:
            _namespace(cleanup, outermost)
        _run(f"ip link add p{number} netns {bridge} type veth peer name eth0 netns {outermost}")
        _run(f"ip -n {bridge} link set p{number} master br0 up")
        _run(f"ip -n {outermost} addr add {address}/24 dev eth0")
        _run(f"ip -n {outermost} addr add {address_v6}/64 dev eth0 nodad")
        _run(f"ip -n {outermost} link set eth0 up")
        if private:
            _set_up_nat(outermost, name, address, private, forwards=forwards)
        home = directory / f"machine{number}"
        home.mkdir()
        virtual_hosts.append(Machine(name, host_name, home, address, address_v6))
    return virtual_hosts


def _set_up_nat(router: str, inner: str, address: str, private: str, *, forwards: bool) -> None:
    """With ``forwards``, ``router`` forwards external connections to port 7701 of ``address``."""
    _run(f"ip link add eth1 netns {router} type veth peer name eth0 netns {inner}")
    gateway = private.rpartition(".")[0] + ".1"
    for name, device, ip in ((router, "eth1", gateway), (inner, "eth0", private)):
        _run(f"ip -n {name} addr add {ip}/24 dev {device}")
        _run(f"ip -n {name} link set {device} up")
    _run(f"ip -n {inner} route add default via {gateway}")
    _run(f"ip netns exec {router} sysctl -qw net.ipv4.ip_forward=1")
    inside = f"ip netns exec {router} iptables -w -t nat -A"
    if forwards:
        _run(f"{inside} PREROUTING -i eth0 -d {address} -p tcp --dport 7701 -j DNAT --to {private}:7701")
    _run(f"{inside} POSTROUTING -o eth0 -j MASQUERADE")


def _namespace(cleanup: ExitStack, name: str) -> None:
    _run(f"ip netns add {name}")
    cleanup.callback(_run, f"ip netns del {name}")
    _run(f"ip -n {name} link set lo up")


def _run(command: str) -> str:
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout
