"""Runs each node in its own network namespace, for iptables partitions and exact traffic counts.

The addresses are in 10.203.0.0/16, on a temporary bridge. Further networks of the same process use the
following /16 blocks. Needs root, iproute2 and iptables.
"""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from bench.harness.checkout import OPEN_FLAGS
from kvgossip.lab.local_cluster import NodeProcess

_NEIGHBOR_LIMITS = [Path(f"/proc/sys/net/ipv4/neigh/default/gc_thresh{number}") for number in (3, 2, 1)]


class Network:
    """One namespace per node, all on a bridge that this process can reach too."""

    def __init__(self, nodes: list[NodeProcess], index: int = 0) -> None:
        run_id = os.getpid() % 10_000
        self._subnet = f"10.{203 + index}.{run_id % 250}"
        prefix = f"kvg{run_id}x{index}" if index else f"kvg{run_id}"
        self._names = [f"{prefix}n{number}" for number in range(1, len(nodes) + 1)]
        self.host = f"{self._subnet}.254"
        """The address of this process on the bridge."""
        self._bridge = f"{prefix}br"
        self._with_rules: set[str] = set()
        address_map = {}
        for number, node in enumerate(nodes, start=1):
            for address in (node.api, node.peer):
                address_map[address] = f"{self._address(number)}:{address.rpartition(':')[2]}"
        for name, node in zip(self._names, nodes, strict=True):
            command = [_rewrite_addresses(argument, address_map) for argument in node.command]
            if "--peer-listen" in command:  # a kvgossip node; only this host can reach the bridge
                command += OPEN_FLAGS
            node.command = ["ip", "netns", "exec", name, *command]
            node.api, node.peer = address_map[node.api], address_map[node.peer]

    def set_up(self, cleanup: ExitStack) -> None:
        _run(f"ip link add {self._bridge} type bridge")
        cleanup.callback(_run, f"ip link del {self._bridge}")
        _run(f"ip addr add {self.host}/24 dev {self._bridge}")
        _run(f"ip link set {self._bridge} up")
        # If Docker is running, the host's firewall also drops unknown bridged traffic.
        forwarded = f"FORWARD -i {self._bridge} -o {self._bridge} -j ACCEPT"
        _run(f"iptables -w -I {forwarded}")
        cleanup.callback(_run, f"iptables -w -D {forwarded}")
        self._raise_neighbor_limits(cleanup)
        for number, name in enumerate(self._names, start=1):
            _run(f"ip netns add {name}")
            cleanup.callback(_run, f"ip netns del {name}")
            cleanup.callback(_kill_remaining, name)
            _run(f"ip link add {name} type veth peer name eth0 netns {name}")
            # The kernel destroys a namespace asynchronously, and the link name would stay taken until then.
            cleanup.callback(_run, f"ip link del {name}")
            _run(f"ip link set {name} master {self._bridge} up")
            _run(f"ip -n {name} addr add {self._address(number)}/24 dev eth0")
            _run(f"ip -n {name} link set eth0 up")
            _run(f"ip -n {name} link set lo up")

    def _raise_neighbor_limits(self, cleanup: ExitStack) -> None:
        """Enlarge the ARP table, which all namespaces share. The kernel drops packets when it is full.

        A full mesh of 33 nodes exceeds the default limit of 1,024.
        """
        required = len(self._names) ** 2 + 1_024
        for threshold in _NEIGHBOR_LIMITS:
            limit = threshold.read_text()
            if int(limit) < required:
                threshold.write_text(str(required))
                cleanup.callback(threshold.write_text, limit)

    def partition(self, side: list[int]) -> None:
        """Drop all packets between the nodes of ``side``, counted from 1, and the others, both ways."""
        for number in side:
            name = self._names[number - 1]
            self._with_rules.add(name)
            for other in range(1, len(self._names) + 1):
                if other not in side:
                    address = self._address(other)
                    _run(f"ip netns exec {name} iptables -w -A INPUT -s {address} -j DROP")
                    _run(f"ip netns exec {name} iptables -w -A OUTPUT -d {address} -j DROP")

    def write_etc(self, cleanup: ExitStack, file: str, text: str) -> None:
        """Give processes that start in the namespaces another ``/etc/file`` (ip-netns(8))."""
        for name in self._names:
            directory = Path("/etc/netns", name)
            directory.mkdir(parents=True, exist_ok=True)
            cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
            (directory / file).write_text(text)

    def dropped_packets(self) -> int:
        """Return the number of packets that the current rules have dropped."""
        dropped = 0
        for name in sorted(self._with_rules):
            for chain in ("INPUT", "OUTPUT"):
                listed = _run(f"ip netns exec {name} iptables -w -L {chain} -v -n -x")
                dropped += sum(int(line.split()[0]) for line in listed.splitlines() if "DROP" in line)
        return dropped

    def heal(self) -> None:
        """Remove all rules, one node at a time."""
        for name in sorted(self._with_rules):
            _run(f"ip netns exec {name} iptables -w -F")
        self._with_rules.clear()

    def sent_bytes(self) -> list[int]:
        """Return the bytes sent by each node, including Ethernet headers and TCP overhead."""
        counter = "/sys/class/net/eth0/statistics/tx_bytes"
        return [int(_run(f"ip netns exec {name} cat {counter}")) for name in self._names]

    def _address(self, number: int) -> str:
        return f"{self._subnet}.{number}"


@contextmanager
def network(nodes: list[NodeProcess], index: int = 0) -> Iterator[Network]:
    """Move nodes that are not started yet into namespaces. They are killed when the block ends.

    Networks that exist at the same time need different values of ``index``.
    Raises ``CalledProcessError`` if no namespace can be made.
    """
    net = Network(nodes, index)
    with ExitStack() as cleanup:
        net.set_up(cleanup)
        cleanup.callback(_kill_all, nodes)
        yield net


def _kill_all(nodes: list[NodeProcess]) -> None:
    """Kill all nodes before waiting for any, or the survivors would be busy detecting the failures."""
    started = [node for node in nodes if node.started is not None]
    for node in started:
        node.process.kill()
    for node in started:
        node.kill()


def _kill_remaining(namespace: str) -> None:
    """Kill the daemons that a node started, such as Erlang's epmd, which would keep the namespace alive."""
    for pid in _run(f"ip netns pids {namespace}").split():
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)


def _rewrite_addresses(argument: str, address_map: dict[str, str]) -> str:
    return ",".join(address_map.get(part, part) for part in argument.split(","))


def _run(command: str) -> str:
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout
