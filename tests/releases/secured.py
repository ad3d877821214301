"""A cluster that a release sets up with ``kvgossip init`` and an invitation, and the commands that use it.

``FIRST`` and ``INVITED`` are its data directories. ``APP`` is the credentials file of an application.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.store.directory.files import ADMIN_CREDENTIALS
from tests.releases.nodes import Code, stop
from tests.waiting import DEADLINE_S, until

CLUSTER = "secured"
FIRST, INVITED = "secured-first", "secured-invited"
ADMIN = f"{FIRST}/{ADMIN_CREDENTIALS}"
APP = "secured-app.toml"
ARCHIVED = (FIRST, INVITED, APP)


@contextmanager
def serving(code: Code, data_dir: Path, api: str, peer: str, *flags: str) -> Iterator[NodeProcess]:
    """Run a node that takes its cluster's name, its secret, TLS and its accounts from its directory."""
    command = [
        *code.python("-m", "kvgossip", "serve", "--node", data_dir.name, "--data-dir", str(data_dir)),
        *("--listen", api, "--peer-listen", peer, *flags),
    ]
    log = data_dir.with_name(f"{data_dir.name}.log")
    node = NodeProcess(name=data_dir.name, api=api, peer=peer, data_dir=data_dir, log=log, command=command)
    node.start()
    try:
        yield node
        stop(node)
    finally:
        node.kill()


def run(code: Code, node: NodeProcess, login: Path, *arguments: str | Path) -> subprocess.CompletedProcess:
    """Run a command at ``node`` with the credentials file ``login``."""
    node.check_alive()
    flags = ("--url", f"https://{node.api}", "--credentials-file", str(login))
    command = code.python("-m", "kvgossip", *map(str, arguments), *flags)
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def output_of(code: Code, node: NodeProcess, login: Path, *arguments: str | Path) -> str:
    result = run(code, node, login, *arguments)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


def wait_converged(code: Code, nodes: list[NodeProcess], admin: Path) -> None:
    check = ("check", "--members", str(len(nodes)), "--wait", f"{DEADLINE_S:.0f}s")
    for node in nodes:
        until(lambda: run(code, node, admin, "status").returncode == 0, "the node serves")  # noqa: B023
        output_of(code, node, admin, *check)


def invite(code: Code, node: NodeProcess, admin: Path) -> tuple[str, str]:
    """Return the flag with which another node joins."""
    printed = output_of(code, node, admin, "invite", "--data-dir", node.data_dir, "--at", node.peer)
    return "--invitation", printed.split()[-1]


def write_secured_cluster(code: Code, directory: Path, hosts: tuple[str, str]) -> None:
    """Let a release write the files of ``ARCHIVED`` below ``directory``."""
    admin, app = directory / ADMIN, directory / APP
    first_addresses, invited_addresses = ((f"{host}:17700", f"{host}:17701") for host in hosts)
    settings = ("--node", FIRST, "--cluster", CLUSTER, "--profile", "wan", "--listen", first_addresses[0])
    code.run("-m", "kvgossip", "init", "--data-dir", directory / FIRST, *settings)
    with serving(code, directory / FIRST, *first_addresses) as first:
        wait_converged(code, [first], admin)
        with serving(code, directory / INVITED, *invited_addresses, *invite(code, first, admin)) as invited:
            wait_converged(code, [first, invited], admin)
            output_of(
                code, first, admin, "account", "add", "app", "--write", "app/", "--save-credentials", app
            )
            output_of(code, invited, app, "set", "app/color", "blue")
            wait_converged(code, [first, invited], admin)
