"""Machines that join by an invitation, as a new user types it, and what comes in between."""

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic

import pytest

from tests.faults.calls import until
from tests.faults.command_lines import Running, run, start
from tests.faults.conftest import need
from tests.faults.virtual_hosts import Machine, converged, machines

pytestmark = pytest.mark.faults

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
    """The line for another machine."""
    ended = run(machine, "kvgossip invite")
    assert ended.returncode == 0, ended.stderr
    (line,) = ended.stdout.splitlines()
    return line


def serve(machine: Machine) -> Running:
    """A node whose directory says the rest."""
    node = start(machine, SERVE)
    node.wait_for("is ready")
    return node


def join(machine: Machine, line: str) -> Running:
    node = start(machine, line)
    node.wait_for(f"{machine.host_name} is a member of kvgossip. From now on, start it with: {SERVE}\n")
    node.wait_for("is ready")
    return node


@contextmanager
def frames_between(made: list[Machine]) -> Iterator[Path]:
    """A file with all that is sent between machines, as somebody in their network sees it."""
    seen = made[0].directory / "frames"
    bridge = re.sub(r"n\d+$", "br", made[0].namespace)
    with subprocess.Popen(["ip", "netns", "exec", bridge, sys.executable, "-c", LISTEN, seen]) as listener:
        try:
            until(seen.exists, "somebody listens")
            yield seen
        finally:
            listener.kill()


def test_three_machines_in_three_lines(tmp_path: Path) -> None:
    """What is written on the first is read on the third, and nobody in the network reads along."""
    with machines(tmp_path, names(4), hosts=hosts(4)) as made, frames_between(made) as frames:
        n1, n2, n3, n4 = made
        members, began_s = made[:3], monotonic()
        serve(n1)
        assert run(n1, f"kvgossip set greeting {WRITTEN}").returncode == 0
        join(n2, invite(n1))
        join(n3, invite(n2))
        until(lambda: run(n3, "kvgossip get greeting").stdout == WRITTEN, "the third has it")
        assert monotonic() < began_s + 120, "two minutes from the install to there, also on a busy machine"
        converged(members)

        stranger = start(n4, f"{SERVE} --seeds n1")
        until(lambda: run(n4, "kvgossip status").returncode == 5, "the stranger says that nobody takes it in")
        assert WRITTEN not in run(n4, "kvgossip get greeting").stdout
        converged(members)
        stranger.end()
        seen = frames.read_bytes()
        assert b"GET /v1/peer" in seen, "without a secret it asked in plain text"
        assert WRITTEN.encode() not in seen

        for machine in members:  # all at once
            assert machine.process is not None
            machine.process.send_signal(signal.SIGTERM)
        assert [machine.process.wait(30) for machine in members if machine.process is not None] == [0, 0, 0]
        nodes = [start(machine, SERVE) for machine in members]
        converged(members)
        for machine, node in zip(members, nodes, strict=True):  # one after the other
            assert node.end() == 0
            serve(machine)
            converged(members)
        assert run(n3, "kvgossip get greeting").stdout == WRITTEN


def test_machines_with_one_host_name_find_each_other(tmp_path: Path) -> None:
    """As clones of one Debian: each takes the name in the line for itself, and goes on with the address."""
    with machines(tmp_path, ("debian", "debian", "debian"), hosts="127.0.1.1 {me}") as made:
        serve(made[0])
        for machine in made[1:]:
            join(machine, invite(made[0]))
        converged(made)


def test_of_twelve_machines_with_one_invitation_one_joins_and_the_others_hear_why_not(tmp_path: Path) -> None:
    with machines(tmp_path, names(13), hosts=hosts(13)) as (n1, *others):
        serve(n1)
        line = invite(n1)
        asked = [start(machine, line) for machine in others]
        until(lambda: sum(one.process.poll() is not None for one in asked) == 11, "eleven have ended", 90)
        refused = [one for one in asked if one.process.poll() is not None]
        assert {one.process.wait() for one in refused} == {2}
        assert all(re.search(r"was used at .* by n\d+ from .*change the secret", one.said) for one in refused)
        (taken,) = (machine for machine, one in zip(others, asked, strict=True) if one not in refused)
        converged([n1, taken])


def test_the_node_that_invites_dies_between_its_decision_and_its_answer(tmp_path: Path) -> None:
    need("strace")
    with machines(tmp_path, names(3), hosts=hosts(3)) as (n1, n2, n3):
        node = serve(n1)
        line = invite(n1)
        assert node.end() == 0
        folder = n1.data_dir / "invitations"
        inject = ("-e", "trace=fsync", "-e", "inject=fsync:signal=KILL:when=1")
        dying = start(n1, SERVE, under=["strace", "-f", "-o", "trace", "-P", str(folder), *inject])
        dying.wait_for("is ready")
        lost = run(n2, line)
        assert lost.returncode == 4, lost.stderr
        assert "cannot reach the inviting node" in lost.stderr
        until(lambda: dying.process.poll() is not None, "the node is dead")
        (used,) = folder.iterdir()
        assert used.suffix, "it had decided"

        serve(n1)
        alone = run(n2, SERVE)
        assert alone.returncode == 2
        assert "start it with the same --invitation again" in alone.stderr
        refused = run(n3, line)
        assert refused.returncode == 2
        assert "was used" in refused.stderr
        join(n2, line)
        converged([n1, n2])


@pytest.mark.parametrize(
    ("call", "count", "is_member"),
    [("rename", 1, False), ("rename", 2, False), ("rename", 3, False), ("unlink", 1, True)],
    ids=["before-it-asks", "before-the-secret", "before-the-last-file", "after-the-last-file"],
)
def test_a_newcomer_dies_at_any_step_and_joins_after_all(
    tmp_path: Path, call: str, count: int, is_member: bool
) -> None:
    need("strace")
    with machines(tmp_path, names(2), hosts=hosts(2)) as (n1, n2):
        serve(n1)
        line = invite(n1)
        inject = ("-e", f"trace={call}", "-e", f"inject={call}:signal=KILL:when={count}")
        dying = start(n2, line, under=["strace", "-f", "-o", "trace", *inject])
        until(lambda: dying.process.poll() is not None, "the newcomer is dead", 60)
        assert "is a member" not in dying.said
        assert (n2.data_dir / "joined.toml").exists() == is_member
        if is_member:
            serve(n2)
        else:
            join(n2, line)
        converged([n1, n2])
