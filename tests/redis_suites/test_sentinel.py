"""Unmodified clients that have the nodes as their sentinels survive a crash, restarts and a frozen node.

The programs ``applications/sentinel_clients.*`` take a client's name and the nodes' addresses. Every 20 ms
they set ``app:CLIENT:N`` in database 1, and print ``written N`` or ``failed ERROR``. Subscribers also publish
N, and print ``received N``. They use TLS and an account with few permissions, except for Predis.

With ``$LOCKS``, redis-py, ioredis and redis-rb instead try each lock that they read from stdin. They print
``acquired``, ``refused`` or ``failed``, and after the first two the port of their node before and after.

All clients that can do so share one cluster and one fault, and each fault runs with one value of
``--redis-master``. With ``-s`` and ``REDIS_MASTER=shared``, which overrides that value, the tests print the
pauses that the Redis guide lists.
"""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count, pairwise
from pathlib import Path
from threading import Thread

import pytest
import redis

from kvgossip.lab.local_cluster import NodeProcess, free_addresses
from kvgossip.resp.failover import discoveries
from tests.faults.conftest import MakeCluster, need
from tests.faults.forked_nodes import start_and_wait
from tests.faults.strace import injecting_into_commits, need_strace
from tests.redis_suites import installation
from tests.redis_suites.runs import isolated_variables
from tests.redis_suites.servers import Server, start_with_redis_ports
from tests.redis_suites.sites import Visitor, serving
from tests.redis_suites.traefik import SERVICE_URL, backend, route
from tests.resp.port import redis_port
from tests.runtime.disk.hung_disk import NO_TIMEOUT, hung_disk
from tests.security.accounts import token, write_accounts
from tests.security.certificates import write_authority, write_certificate
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

APPLICATIONS = Path(__file__).parent / "applications"
SUBSCRIBERS = ("redis-py", "ioredis", "node-redis")
TOKEN = "token-of-the-application"
ROUNDS_PER_PHASE = 10


class Program:
    """A client's process, and the lines that it has printed, each with its time."""

    def __init__(self, name: str, process: subprocess.Popen[str]) -> None:
        self.name, self.process = name, process
        self._lines: list[tuple[float, str]] = []
        self.reader = Thread(target=self._read, daemon=True)
        self.reader.start()

    def events(self, kind: str, since_s: float = 0.0) -> list[tuple[float, str]]:
        lines = [(at_s, *line.split(" ", 1)) for at_s, line in list(self._lines) if at_s >= since_s]
        return [(at_s, rest) for at_s, word, rest in lines if word == kind]

    def send(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def response(self, index: int) -> list[str]:
        def has_responded() -> bool:
            assert self.process.poll() is None, f"{self.name} has exited"
            return len(self._lines) > index

        until(has_responded, f"{self.name} responds")
        return self._lines[index][1].split()

    def wait_until_working(self, since_s: float) -> None:
        def is_working() -> bool:
            assert self.process.poll() is None, f"{self.name} has exited"
            return all(len(self.events(kind, since_s)) >= ROUNDS_PER_PHASE for kind in self._kinds)

        try:
            until(is_working, f"{self.name} works")
        except AssertionError as error:
            error.add_note("\n".join(line for _, line in self._lines[-10:]))
            raise

    def print_pauses(self, fault: str, since_s: float) -> None:
        for kind in self._kinds:
            times = [since_s, *(at_s for at_s, _ in self.events(kind, since_s))]
            pause_s = max(later - earlier for earlier, later in pairwise(times))
            errors = [error for _, error in self.events("failed", since_s)]
            print(f"{fault}, {self.name}, {kind}: {pause_s:.2f} s, {len(errors)} errors {errors[:1]}")

    @property
    def _kinds(self) -> list[str]:
        return ["written", "received"] if self.name in SUBSCRIBERS else ["written"]

    def _read(self) -> None:
        for line in self.process.stdout:
            self._lines.append((time.monotonic(), line.rstrip("\n")))


def wait_until_all_work(programs: Sequence[Program]) -> None:
    """Wait until each program has completed another ``ROUNDS_PER_PHASE`` rounds."""
    since_s = time.monotonic()
    for program in programs:
        program.wait_until_working(since_s)


@contextmanager
def running(name: str, servers: Sequence[Server], variables: dict[str, str]) -> Iterator[Program]:
    if name == "predis":
        need("php")
        command = ["php", APPLICATIONS / "sentinel_clients.php"]
    elif name == "redis-rb":
        need("ruby")
        command = ["ruby", APPLICATIONS / "sentinel_clients.rb"]
    elif name in ("ioredis", "node-redis"):
        variables = {**variables, "NODE_PATH": str(installation.node_modules())}
        command = ["node", APPLICATIONS / "sentinel_clients.cjs"]
    elif name == "redis-py":
        command = [installation.python_environment().python, APPLICATIONS / "sentinel_clients.py"]
    else:
        environment = installation.python_programs(*installation.PYTHON_PROGRAMS_IN_CI)
        command = [environment.python, APPLICATIONS / "sentinel_clients.py"]
    command += [name, *(server.address for server in servers)]
    with subprocess.Popen(
        command, env=isolated_variables(variables), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        program = Program(name, process)
        try:
            yield program
        finally:
            process.kill()
            program.reader.join()


class Deployment:
    """Three nodes, and the faults that their clients must survive."""

    def __init__(
        self, make_cluster: MakeCluster, directory: Path, *, master: str, is_secure: bool = True
    ) -> None:
        self.authority = str(write_authority(directory))
        permissions = ["write app:", "write @kvgossip-db/1/app:", "write traefik"]
        accounts = write_accounts(directory / "accounts", app=[token(TOKEN), *permissions])
        certificate = write_certificate(directory / "node.pem")
        flags = ["--accounts", str(accounts), "--tls-cert", str(certificate), "--tls", "allow"]
        self._options = {"password": TOKEN, "ssl": True, "ssl_ca_certs": self.authority} if is_secure else {}
        cluster = make_cluster(3, flags=["--redis-master", master, *(flags if is_secure else [])])
        self.servers = start_with_redis_ports(cluster)
        self.nodes = cluster.nodes

    def connect(self, index: int, database: int = 0) -> redis.Redis:
        server = self.servers[index]
        return redis.Redis(server.host, int(server.port), database, **self._options)

    def master(self) -> int:
        """Return the index of the node that the first node names."""
        with self.connect(0) as client:
            _, port = until(
                lambda: client.execute_command("SENTINEL", "get-master-addr-by-name", "shop"),
                ignoring=redis.RedisError,
            )
        return [int(server.port) for server in self.servers].index(int(port))

    def start(self, node: NodeProcess) -> None:
        start_and_wait(node)

    def crash(self, wait_for_clients: Callable[[], None]) -> None:
        node = self.nodes[self.master()]
        node.kill()
        wait_for_clients()
        self.start(node)

    def hang_disk(self, wait_for_clients: Callable[[], None]) -> None:
        with injecting_into_commits(self.nodes[self.master()], "delay_enter=600s") as has_synced:
            wait_for_clients()
            until(has_synced, "a sync hangs")

    def restart(self, wait_for_clients: Callable[[], None]) -> None:
        for node in self.nodes:
            assert node.stop() == 0
            wait_for_clients()
            self.start(node)

    def freeze(self, wait_for_clients: Callable[[], None]) -> None:
        process = self.nodes[self.master()].process
        process.send_signal(signal.SIGSTOP)
        try:
            wait_for_clients()
        finally:
            process.send_signal(signal.SIGCONT)

    def wait_for_writes_of(self, program: Program) -> None:
        numbers = [number for _, number in program.events("written")]
        keys = [f"app:{program.name}:{number}" for number in numbers]
        for index in range(len(self.nodes)):
            with self.connect(index, database=1) as client:
                claim = f"node {index} has all acknowledged writes of {program.name}"
                until(lambda: client.mget(keys) == [number.encode() for number in numbers], claim)


@pytest.mark.parametrize(("fault", "master"), [("crash", "self"), ("restart", "self"), ("freeze", "shared")])
@pytest.mark.parametrize(
    "names",
    [
        pytest.param((*SUBSCRIBERS, "django-redis", "redis-rb"), id="secure"),
        pytest.param(("predis",), id="predis", marks=pytest.mark.nightly),
    ],
)
def test_clients_move_on_and_every_acknowledged_write_survives(
    fault: str,
    master: str,
    names: Sequence[str],
    make_cluster: MakeCluster,
    tmp_path: Path,
    request: pytest.FixtureRequest,
) -> None:
    if fault == "freeze":  # the frozen master must notice its pause
        request.getfixturevalue("default_timers")
    master = os.environ.get("REDIS_MASTER", master)
    deployment = Deployment(make_cluster, tmp_path, master=master, is_secure="predis" not in names)
    variables = {"TOKEN": TOKEN, "CA": deployment.authority}
    if fault == "freeze":  # only a timeout reveals a frozen node, but a busy host must not trigger it
        variables["TIMEOUT_S"] = os.environ.get("REDIS_TIMEOUT_S", "8")
    with ExitStack() as stack:
        programs = [stack.enter_context(running(name, deployment.servers, variables)) for name in names]
        wait_until_all_work(programs)
        since_s = time.monotonic()
        getattr(deployment, fault)(lambda: wait_until_all_work(programs))
    for program in programs:
        program.print_pauses(fault, since_s)
        deployment.wait_for_writes_of(program)


def test_ten_processes_share_one_node_and_its_locks_after_each_fault(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    need_strace()
    deployment = Deployment(make_cluster, tmp_path, master="shared")
    variables = {"TOKEN": TOKEN, "CA": deployment.authority, "LOCKS": "1"}
    attempts = count()

    def try_lock_at_one_node() -> list[str] | None:
        """Let all processes try a new lock at once. Return their outcomes if they all used the same node."""
        attempt = next(attempts)
        for program in programs:
            program.send(f"app:lock:{attempt}")
        responses = [program.response(attempt) for program in programs]
        print(f"attempt {attempt}:", *(" ".join(response) for response in responses), sep="\n  ")
        outcomes = [outcome for outcome, *_ in responses]
        ports = {port for _, *rest in responses for port in rest}
        return outcomes if "failed" not in outcomes and len(ports) == 1 else None

    def check_lock() -> None:
        outcomes = until(try_lock_at_one_node, "all processes use one node", pause_s=0.5)
        assert sorted(outcomes) == ["acquired"] + 9 * ["refused"]

    with ExitStack() as stack:
        programs = []
        for number, name in enumerate(3 * ["redis-py"] + 3 * ["ioredis"] + 4 * ["redis-rb"]):
            # Each client's processes start at different sentinels, so only the nodes can bring them together.
            servers = deployment.servers[number % 3 :] + deployment.servers[: number % 3]
            programs.append(stack.enter_context(running(name, servers, variables)))
        check_lock()
        for fault in (deployment.crash, deployment.hang_disk, deployment.restart):
            fault(check_lock)
            check_lock()


def test_clients_leave_a_node_whose_disk_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discoveries, "DISCOVERY_WINDOW_S", DEADLINE_S)  # a client may be slow to connect
    accounts = write_accounts(tmp_path / "accounts", app=[token(TOKEN), "write"])
    certificate = write_certificate(tmp_path / "node.pem")
    variables = {"TOKEN": TOKEN, "CA": str(write_authority(tmp_path))}
    with ExitStack() as stack:
        settings = {"accounts": accounts, "tls_cert": certificate, "tuning": NO_TIMEOUT}
        ports = [stack.enter_context(redis_port(name, **settings)) for name in ("n1", "n2")]
        servers = [Server(f"127.0.0.1:{port.port}") for port in ports]
        programs = [stack.enter_context(running(name, servers, variables)) for name in SUBSCRIBERS]
        wait_until_all_work(programs)
        stack.enter_context(hung_disk(ports[0].node)).time_out()
        # The nodes are not joined, so a message arrives only if its subscriber has moved too.
        wait_until_all_work(programs)


@pytest.mark.parametrize(
    ("fault", "master"), [(signal.SIGKILL, "shared"), (signal.SIGTERM, "self")], ids=["crash", "stop"]
)
def test_traefik_follows_changes_after_the_loss_of_its_node(
    fault: signal.Signals, master: str, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    deployment = Deployment(make_cluster, tmp_path, master=os.environ.get("REDIS_MASTER", master))
    (proxy,) = free_addresses(1)
    command = [
        installation.traefik(),
        f"--entrypoints.web.address={proxy}",
        f"--providers.redis.endpoints={','.join(server.address for server in deployment.servers)}",
        "--providers.redis.sentinel.mastername=shop",
        f"--providers.redis.sentinel.password={TOKEN}",
        f"--providers.redis.password={TOKEN}",
        f"--providers.redis.tls.ca={deployment.authority}",
        "--providers.providersthrottleduration=100ms",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        "--log.level=INFO",
    ]

    def subscribed_nodes() -> list[int]:
        return [index for index, client in enumerate(clients) if client.info("stats")["pubsub_patterns"]]

    def wait_for(body: str) -> None:
        until(lambda: Visitor().request(proxy, "/cart") == (200, body), f"{body} responds")

    with backend("blue") as blue, backend("green") as green, ExitStack() as stack:
        clients = [stack.enter_context(deployment.connect(index)) for index in range(3)]
        clients[0].mset({SERVICE_URL: blue, **route("cart")})
        until(lambda: all(client.exists(*route("cart")) == 2 for client in clients), "it has replicated")
        with serving(proxy, command):
            wait_for("blue")
            until(subscribed_nodes, "Traefik has subscribed")
            (index,) = subscribed_nodes()
            deployment.nodes[index].process.send_signal(fault)
            deployment.nodes[index].process.wait(DEADLINE_S)
            clients[index - 1].set(SERVICE_URL, green)
            since_s = time.monotonic()
            wait_for("green")
            print(f"{fault.name}, Traefik: {time.monotonic() - since_s:.2f} s")
