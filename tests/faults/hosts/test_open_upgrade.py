"""A cluster of 0.16.0 is upgraded without downtime: an open one by the changelog's steps."""

import json
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.docs.markdown import read, rows, section
from tests.faults.virtual_hosts import Machine, converged, machines
from tests.forked_process import PROGRAM
from tests.releases.release import RELEASES
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.faults

OPEN_RELEASE = next(release for release in RELEASES if release.software == "0.16.0")
STEPS = section(read("CHANGELOG.md"), "Upgrading an open cluster")
FLAGS, VARIABLES, KEYS = zip(
    *([cell.strip("`") for cell in row[1:]] for row in rows(STEPS) if len(row) == 4), strict=True
)
COMMAND = ("--listen", "0.0.0.0:7700", "--redis-listen", "0.0.0.0:6379", "--seeds", "n1,n2,n3")
WRITER = """
import http.client, itertools, json, redis, sys

def put(host, key):
    connection = http.client.HTTPConnection(host, 7700, timeout=30)
    connection.request("PUT", f"/v1/kv/{key}", "1", {"Host": "kv.example", "Authorization": "Bearer any"})
    status = connection.getresponse().status
    assert status in (200, 201, 204, 503), status
    return status != 503

def set_(host, key):
    try:
        return redis.Redis(host, password="unchecked", socket_timeout=30, retry=None).set(key, "1")
    except (redis.ConnectionError, redis.ReadOnlyError):
        return False

for number in itertools.count():
    write, key = (put, set_)[number % 2], f"key{number}"
    for host in (f"n{(number + turn) % 3 + 1}" for turn in range(3)):
        try:
            if write(host, key):
                break
        except (OSError, http.client.HTTPException):
            pass
    else:
        sys.exit(f"no node has accepted {key}")
    print(json.dumps({"key": key, "route": f"{write.__name__} {host}"}), flush=True)
"""
"""Needs every setting of the table. It fails over if a node is away, and ends at any refusal."""


@contextmanager
def writing(client: Machine) -> Iterator[Callable[[], list[dict[str, Any]]]]:
    """Write from ``client``, and yield a function that returns the acknowledged writes so far."""
    output, errors = client.directory / "written", client.directory / "errors"
    command = ["ip", "netns", "exec", client.namespace, sys.executable, "-c", WRITER]
    with output.open("w") as stdout, errors.open("w") as stderr:
        client.process = process = subprocess.Popen(command, stdout=stdout, stderr=stderr)

    def acknowledged() -> list[dict[str, Any]]:
        assert not errors.read_text(), errors.read_text()
        return [json.loads(line) for line in output.read_text().split("\n")[:-1]]

    yield acknowledged
    assert process.poll() is None, errors.read_text()
    client.kill()


def wait_for_every_route(acknowledged: Callable[[], list[dict[str, Any]]]) -> None:
    start = len(acknowledged())
    until(
        lambda: len({write["route"] for write in acknowledged()[start:]}) == 6,
        "all three nodes accept writes on both ports",
    )


def test_no_write_fails_or_is_lost_while_the_nodes_get_flags_variables_or_keys(tmp_path: Path) -> None:
    old_program = OPEN_RELEASE.build(tmp_path).python("-m", "kvgossip")
    (config := tmp_path / "kvgossip.toml").write_text("\n".join(KEYS))
    additions: list[tuple[list[str], dict[str, str]]] = [
        (shlex.split(" ".join(FLAGS)), {}),
        ([], dict(variable.split("=") for variable in VARIABLES)),
        (["--config", str(config)], {}),
    ]
    (check,) = [text for text in STEPS.split("`") if text.startswith("kvgossip check")]
    with machines(tmp_path, ("n1", "n2", "n3", "app"), hosts="{0} n1\n{1} n2\n{2} n3") as (*nodes, client):
        for node in nodes:
            node.program = old_program
            node.serve(*COMMAND)
        converged(nodes)
        with writing(client) as acknowledged:
            for node, (flags, variables) in zip(nodes, additions, strict=True):
                wait_for_every_route(acknowledged)
                assert node.process is not None
                node.process.terminate()
                assert node.process.wait(DEADLINE_S) == 0

                # Neither half of step 2 works without the other.
                plain, extended = node.environment, {**node.environment, **variables}
                node.environment = extended
                assert node.run("serve", "--data-dir", str(node.data_dir), *COMMAND, *flags).returncode == 2
                node.program, node.environment = PROGRAM, plain
                refusal = node.run("serve", "--data-dir", str(node.data_dir), *COMMAND)
                assert refusal.returncode == 2
                assert f"{FLAGS[0]} ({VARIABLES[0]})" in refusal.stderr

                node.environment = extended
                node.serve(*COMMAND, *flags)
                result = node.run(*check.replace(" N ", " 3 ").split()[1:])
                assert result.returncode == 0, result.stdout + result.stderr
            wait_for_every_route(acknowledged)
        converged(nodes)
        keys = {write["key"] for write in acknowledged()}
        for node in nodes:
            assert keys <= set(node.run("list").stdout.split())
            assert not node.events("peer-refused") + node.events("port-is-closed")


def test_a_secured_cluster_needs_no_step(tmp_path: Path) -> None:
    old_program = OPEN_RELEASE.build(tmp_path).python("-m", "kvgossip")
    secret, accounts, token, tls = (tmp_path / name for name in ("secret", "accounts", "token", "tls"))
    secret.write_text("a secret that two machines share")
    with machines(tmp_path, ("n1", "n2", "app"), hosts="{0} n1\n{1} n2") as (*nodes, client):
        assert client.run("certs", str(tls), "n1", "n2").returncode == 0
        add = ("account", "add", "admin", "--write", "--operate", "--token", "--accounts", str(accounts))
        token.write_text(client.run(*add).stdout)

        def start(node: Machine, program: Sequence[str]) -> None:
            node.program, own = program, tls / node.host_name
            node.serve(
                *("--listen", "0.0.0.0:7700", "--seeds", "n1,n2", "--secret-file", str(secret)),
                *("--tls-cert", f"{own}.pem", "--tls-key", f"{own}.key", "--accounts", str(accounts)),
            )

        def succeed_at(node: Machine, *command: str) -> None:
            login = ("--ca-file", str(tls / "ca.pem"), "--token-file", str(token))
            result = client.run(*command, "--url", f"https://{node.host_name}:7700", *login)
            assert result.returncode == 0, result.stdout + result.stderr

        check = ("check", "--members", "2", "--wait", "5m")
        for node in nodes:
            start(node, old_program)
        for node in nodes:
            succeed_at(node, *check)
        for node in nodes:
            assert node.process is not None
            node.process.terminate()
            assert node.process.wait(DEADLINE_S) == 0
            start(node, PROGRAM)
            succeed_at(node, *check)
            succeed_at(node, "set", node.host_name, "1", "--replicas", "all")
            assert not node.events("peer-refused") + node.events("port-is-closed")
