"""Runs the recipe for service discovery verbatim on three hosts, each with a node, an instance and nginx."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from bench.harness.namespaces import Network
from kvgossip import Client
from kvgossip.lab.local_cluster import NodeProcess, _environment
from tests.docs.markdown import ROOT, blocks, read, section
from tests.faults.conftest import MakeCluster, need
from tests.faults.forked_nodes import start_and_wait
from tests.faults.namespaces import network
from tests.forked_process import split_prefixes, with_host_name
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

RECIPE = section(read("docs/guides/recipes.md"), "Service discovery")
SETTINGS, INSTANCE, BALANCER = blocks(RECIPE, "sh")
(NGINX_CONF,) = blocks(RECIPE, "nginx")
TTL = INSTANCE.partition("--ttl ")[2].split()[0]
NAMES = ("a.example", "b.example", "c.example")
REQUEST_PAUSE_S = 0.05


@dataclass
class Host:
    name: str
    node: NodeProcess
    directory: Path
    scripts: list[subprocess.Popen[bytes]] = field(default_factory=list)
    responses: list[str] = field(default_factory=list)
    """For each request to its nginx, the name of the instance that served it, or else the failure."""
    expected: frozenset[str] = frozenset()
    """The instances that its nginx must have at the moment."""
    dropped: set[str] = field(default_factory=set)

    @property
    def address(self) -> str:
        return self.node.api.partition(":")[0]

    def inside(self, *words: str) -> list[str]:
        return ["ip", "netns", "exec", split_prefixes(self.node.command)[0], *words]

    def start_script(self, script: str) -> subprocess.Popen[bytes]:
        path = os.pathsep.join([str(self.directory.parent / "bin"), os.environ["PATH"]])
        with (self.directory / "log").open("ab") as log:
            process = subprocess.Popen(
                self.inside(*with_host_name(self.name), "bash", "-c", SETTINGS + script),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={**_environment(), "PATH": path, "PYTHONPATH": str(ROOT)},
                start_new_session=True,
            )
        self.scripts.append(process)
        return process

    def upstreams(self) -> set[str]:
        return {path.stem for path in (self.directory / "upstream").glob("*.conf")}

    def request(self) -> str:
        connection = HTTPConnection(self.address, 8000, timeout=DEADLINE_S)
        try:
            connection.request("GET", "/")
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else f"status {response.status}"
        except (OSError, HTTPException) as error:
            return repr(error)
        finally:
            connection.close()

    def check(self, fault: str) -> None:
        assert set(self.responses) <= set(NAMES), f"requests to {self.name} failed: {fault}"
        assert not self.dropped, f"{self.name} lost live instances: {fault}"

    def wait_until_served_by(self, names: Sequence[str]) -> None:
        until(lambda: self.upstreams() == set(names), f"{self.name} lists {names}")
        count = len(self.responses)
        until(lambda: set(self.responses[count:]) >= set(names), f"{self.name} uses {names}")
        self.expected = frozenset(names)


@pytest.fixture
def site(make_cluster: MakeCluster, tmp_path: Path) -> Iterator[tuple[Network, list[Host]]]:
    """Three hosts whose nodes have not started yet. The end of the network kills all that runs on them."""
    need("nginx", "unshare", "hostname", root=True)
    (tmp_path / "bin").mkdir()
    for name, words in {"kvgossip": "-m kvgossip", "python3": ""}.items():
        (tmp_path / "bin" / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" {words} "$@"\n')
        (tmp_path / "bin" / name).chmod(0o755)
    cluster = make_cluster(3)
    hosts = [Host(name, node, tmp_path / name) for name, node in zip(NAMES, cluster.nodes, strict=True)]
    with ExitStack() as cleanup:
        cleanup.callback(lambda: [script.wait(DEADLINE_S) for host in hosts for script in host.scripts])
        net = cleanup.enter_context(network(cluster.nodes))
        net.write_etc(cleanup, "hosts", "".join(f"{host.address} {host.name}\n" for host in hosts))
        net.write_etc(cleanup, "nsswitch.conf", "hosts: files\n")
        for host in hosts:
            host.node.command[host.node.command.index("--listen") + 1] = "0.0.0.0:7700"
            host.node.command += ["--allow-host", host.name]  # the node runs under this machine's name
            host.node.api = f"{host.address}:7700"
            (host.directory / "public").mkdir(parents=True)
            (host.directory / "public/index.html").write_text(host.name)
            (host.directory / "nginx.conf").write_text(NGINX_CONF)
        yield net, hosts
        for host in hosts:  # pytest shows this if the test fails
            lines = (host.directory / "log").read_text().splitlines()
            print(host.name, *(line for line in lines if '"GET / ' not in line), sep="\n  ")


@contextmanager
def traffic(hosts: Sequence[Host]) -> Iterator[None]:
    """Keep sending requests to every nginx, and note each live instance that one of them loses."""
    is_over = threading.Event()

    def send(host: Host) -> None:
        while not is_over.wait(REQUEST_PAUSE_S):
            host.responses.append(host.request())
            expected = host.expected
            host.dropped |= (expected - host.upstreams()) & host.expected

    threads = [threading.Thread(target=send, args=(host,), daemon=True) for host in hosts]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join(DEADLINE_S)


def outlast_the_ttl(witness: Host) -> None:
    """Return once every key has expired that was last renewed before this call."""
    with Client(witness.node.url, timeout=DEADLINE_S) as kv:
        kv.set("hourglass", "", ttl=TTL)
        until(lambda: kv.get("hourglass") is None, "a TTL has passed", pause_s=0.25)


def registered(host: Host) -> set[str]:
    with Client(host.node.url, timeout=DEADLINE_S) as kv:
        return {Path(key).stem for key in kv.list("services/web/")}


def check_service(hosts: Sequence[Host], names: Sequence[str], fault: str) -> None:
    for host in hosts:
        host.check(fault)
        host.wait_until_served_by(names)
        host.check(fault)


@pytest.mark.usefixtures("default_timers")  # the frozen node must notice its pause
def test_no_request_fails_through_a_kill_a_restart_a_freeze_and_partitions(
    site: tuple[Network, list[Host]],
) -> None:
    net, hosts = site
    a, b, c = hosts
    # One instance and one balancer start before any node, and the others afterwards, in both orders.
    for host, script in ((a, INSTANCE), (b, BALANCER)):
        host.start_script(script)
        until(lambda host=host: "refused" in (host.directory / "log").read_text(), "it finds no node")
    for host in hosts:
        host.node.start()
    for host in hosts:
        host.node.wait_ready(DEADLINE_S)
    b.start_script(INSTANCE)
    doomed = c.start_script(INSTANCE)
    for host in hosts:
        until(lambda host=host: registered(host) == set(NAMES), "the instances register")
    for host in (a, c):
        host.start_script(BALANCER)
    for host in hosts:
        until(lambda host=host: host.request() in NAMES, "nginx starts")
        until(lambda host=host: host.upstreams() == set(NAMES), "the watch has written its files")
        host.expected = frozenset(NAMES[:2])

    with traffic(hosts):
        (c.directory / "drained").touch()
        check_service(hosts, NAMES[:2], "an instance was drained")
        (c.directory / "drained").unlink()
        until(lambda: all(host.upstreams() == set(NAMES) for host in hosts), "the instance is restored")

        # nginx retries elsewhere, so not even the requests that it sends to the killed instance fail.
        os.killpg(doomed.pid, signal.SIGKILL)
        a.node.stop()
        outlast_the_ttl(b)
        assert registered(b) == set(NAMES[:2])
        start_and_wait(a.node)
        check_service(hosts, NAMES[:2], "an instance was killed, and a node restarted")
        c.start_script(INSTANCE)
        check_service(hosts, NAMES, "the instance came back")

        b.node.process.send_signal(signal.SIGSTOP)
        outlast_the_ttl(a)
        check_service(hosts, NAMES, "a node was frozen")
        b.node.process.send_signal(signal.SIGCONT)
        until(lambda: registered(b) == set(NAMES), "the thawed node catches up")

        for chain, peer_flag in (("INPUT", "-s"), ("OUTPUT", "-d")):
            for other in (a, b):
                rule = f"iptables -w -A {chain} {peer_flag} {other.address} -p tcp -m multiport"
                ports = ",".join(host.node.peer.rpartition(":")[2] for host in hosts)
                subprocess.run(c.inside(*rule.split(), "--ports", ports, "-j", "DROP"), check=True)
        outlast_the_ttl(a)
        assert registered(c) == {c.name}
        check_service(hosts, NAMES, "a node lost its peers")

        a.expected = b.expected = frozenset(NAMES[:2])
        c.expected = frozenset(NAMES[2:])
        net.partition([3])
        check_service([a, b], NAMES[:2], "another host was cut off")
        check_service([c], NAMES[2:], "this host was cut off")
        assert net.dropped_packets() > 0
        net.heal()
        check_service(hosts, NAMES, "the partition healed")
