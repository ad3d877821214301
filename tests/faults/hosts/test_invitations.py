"""Machines join a cluster by invitation, including races and crashes during the join."""

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.faults.command_lines import BackgroundCommand, run, start
from tests.faults.conftest import need
from tests.faults.virtual_hosts import Machine, converged, machines
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

SERVE = "kvgossip serve --data-dir data"
WRITTEN = "hello-from-the-first"
LISTEN = """
import socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
file = open(sys.argv[1], "ab", 0)
while True:
    file.write(tap.recv(1 << 16))
"""
"""Writes every frame that passes (packet(7), ETH_P_ALL) to a file."""


def hosts(count: int) -> str:
    return "\n".join(f"{{{number}}} n{number + 1}" for number in range(count))


def names(count: int) -> list[str]:
    return [f"n{number}" for number in range(1, count + 1)]


def invite(machine: Machine) -> str:
    """Create an invitation, and return the command to run on the new machine."""
    result = run(machine, "kvgossip invite")
    assert result.returncode == 0, result.stderr
    (line,) = result.stdout.splitlines()
    return line


def serve(machine: Machine) -> BackgroundCommand:
    """Start a node with the settings in its data directory."""
    node = start(machine, SERVE)
    node.wait_for("is ready")
    return node


def join(machine: Machine, line: str) -> BackgroundCommand:
    node = start(machine, line)
    node.wait_for(f"{machine.host_name} is a member of kvgossip. From now on, start it with: {SERVE}\n")
    node.wait_for("is ready")
    return node


@contextmanager
def capture_traffic(cluster_hosts: list[Machine]) -> Iterator[Path]:
    """Yield a file that captures all traffic between the machines."""
    capture = cluster_hosts[0].directory / "frames"
    bridge = re.sub(r"n\d+$", "br", cluster_hosts[0].namespace)
    with subprocess.Popen(["ip", "netns", "exec", bridge, sys.executable, "-c", LISTEN, capture]) as listener:
        try:
            until(capture.exists, "somebody listens")
            yield capture
        finally:
            listener.kill()


def test_three_machines_form_an_encrypted_cluster_with_three_commands(tmp_path: Path) -> None:
    """A write on the first machine is readable on the third, but not in the captured traffic."""
    with (
        machines(tmp_path, names(4), hosts=hosts(4)) as cluster_hosts,
        capture_traffic(cluster_hosts) as frames,
    ):
        n1, n2, n3, n4 = cluster_hosts
        members = cluster_hosts[:3]
        serve(n1)
        assert run(n1, f"kvgossip set greeting {WRITTEN}").returncode == 0
        join(n2, invite(n1))
        join(n3, invite(n2))
        until(lambda: run(n3, "kvgossip get greeting").stdout == WRITTEN, "the third has it")
        converged(members)

        outsider = start(n4, f"{SERVE} --seeds n1 --open-peers")
        until(
            lambda: run(n4, "kvgossip status").returncode == 5,
            "the stranger says that nobody takes it in",
            pause_s=0.5,
        )
        assert WRITTEN not in run(n4, "kvgossip get greeting").stdout
        converged(members)
        outsider.terminate()
        capture = frames.read_bytes()
        assert b"GET /v1/peer" in capture, "without a secret it asked in plain text"
        assert WRITTEN.encode() not in capture

        for machine in members:  # all at once
            assert machine.process is not None
            machine.process.send_signal(signal.SIGTERM)
        assert [machine.process.wait(DEADLINE_S) for machine in members if machine.process is not None] == [
            0,
            0,
            0,
        ]
        nodes = [start(machine, SERVE) for machine in members]
        converged(members)
        for machine, node in zip(members, nodes, strict=True):  # one after the other
            assert node.terminate() == 0
            serve(machine)
            converged(members)
        assert run(n3, "kvgossip get greeting").stdout == WRITTEN


def test_machines_with_one_host_name_find_each_other(tmp_path: Path) -> None:
    """On clones of one Debian image the invitation's name resolves locally, so its address is used."""
    with machines(tmp_path, ("debian", "debian", "debian"), hosts="127.0.1.1 {me}") as cluster_hosts:
        serve(cluster_hosts[0])
        for machine in cluster_hosts[1:]:
            join(machine, invite(cluster_hosts[0]))
        converged(cluster_hosts)


def test_invitation_admits_exactly_one_of_twelve_machines(tmp_path: Path) -> None:
    with machines(tmp_path, names(13), hosts=hosts(13)) as (n1, *others):
        serve(n1)
        line = invite(n1)
        attempts = [start(machine, line) for machine in others]
        until(
            lambda: sum(attempt.process.poll() is not None for attempt in attempts) == 11,
            "eleven have ended",
        )
        rejected = [attempt for attempt in attempts if attempt.process.poll() is not None]
        assert {attempt.process.wait() for attempt in rejected} == {2}
        assert all(
            re.search(r"was used at .* by n\d+ from .*change the secret", attempt.output)
            for attempt in rejected
        )
        (joined,) = (
            machine for machine, attempt in zip(others, attempts, strict=True) if attempt not in rejected
        )
        converged([n1, joined])


def test_join_can_be_retried_after_the_inviting_node_crashes_before_responding(tmp_path: Path) -> None:
    need("strace")
    with machines(tmp_path, names(3), hosts=hosts(3)) as (n1, n2, n3):
        node = serve(n1)
        line = invite(n1)
        assert node.terminate() == 0
        directory = n1.data_dir / "invitations"
        inject = ("-e", "trace=fsync", "-e", "inject=fsync:signal=KILL:when=1")
        dying = start(n1, SERVE, under=["strace", "-f", "-o", "trace", "-P", str(directory), *inject])
        dying.wait_for("is ready")
        lost = run(n2, line)
        assert lost.returncode == 4, lost.stderr
        assert "inviting node" in lost.stderr
        until(lambda: dying.process.poll() is not None, "the node is dead")
        (used,) = directory.glob("*.*")
        assert used.suffix, "it had decided"

        serve(n1)
        alone = run(n2, SERVE)
        assert alone.returncode == 2
        assert "same --invitation" in alone.stderr
        rejected = run(n3, line)
        assert rejected.returncode == 2
        assert "was used" in rejected.stderr
        join(n2, line)
        converged([n1, n2])


@pytest.mark.parametrize(
    ("call", "count", "is_member"),
    [("rename", 1, False), ("rename", 2, False), ("rename", 4, False), ("unlink", 1, True)],
    ids=["before-it-asks", "before-the-secret", "before-the-last-file", "after-the-last-file"],
)
def test_new_node_can_join_after_crashing_at_any_step(
    tmp_path: Path, call: str, count: int, is_member: bool
) -> None:
    need("strace")
    with machines(tmp_path, names(2), hosts=hosts(2)) as (n1, n2):
        serve(n1)
        line = invite(n1)
        inject = ("-e", f"trace={call}", "-e", f"inject={call}:signal=KILL:when={count}")
        dying = start(n2, line, under=["strace", "-f", "-o", "trace", *inject])
        until(lambda: dying.process.poll() is not None, "the newcomer is dead")
        assert "is a member" not in dying.output
        assert (n2.data_dir / "joined.toml").exists() == is_member
        if is_member:
            serve(n2)
        else:
            join(n2, line)
        converged([n1, n2])
