"""The tour's commands, as a user with three machines follows them: one node, then invitations."""

import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.docs.console import ConsoleStep, Shell
from tests.docs.markdown import ROOT, read, scripts, section
from tests.faults.systemd_host import SystemdHost, booted, connect

pytestmark = [pytest.mark.slow, pytest.mark.root]

PAGE = read("docs/start/tour.md")
START, VERIFY = scripts(section(PAGE, "Run a cluster on three machines"))
VALUE = "curl --silent http://127.0.0.1:7700/v1/kv/flags/dark-mode"
CHECK = "kvgossip check --wait 60"
PROGRAM = f'#!/bin/sh\nexec env PYTHONPATH={ROOT} {sys.executable} -m kvgossip "$@"\n'


@contextmanager
def terminal(machine: SystemdHost) -> Iterator[Shell]:
    """A shell on a machine where the program is installed."""
    machine.check_output(
        f"cat > /usr/local/bin/kvgossip <<'END'\n{PROGRAM}END\nchmod 755 /usr/local/bin/kvgossip"
    )
    with Shell(Path("/"), {}, machine.command('exec "$0" "$@"')) as opened:
        yield opened


def invitation(printed: str) -> str:
    (line,) = re.findall(r"^kvgossip serve --data-dir data --invitation \S+$", printed, re.MULTILINE)
    return str(line)


def test_invited_machines_replicate_and_an_uninvited_one_does_not() -> None:
    with ExitStack() as stack:
        enter = stack.enter_context
        machines = [enter(booted(name)) for name in ("n1", "n2", "n3", "stranger")]
        connect(machines)
        first, second, third, outsider = (enter(terminal(machine)) for machine in machines)

        second.run(f"{invitation(first.run(START))} &")
        third.run(f"{invitation(first.run('kvgossip invite'))} > serve.log 2>&1 &")
        third.perform(ConsoleStep(CHECK, ("converged: all 3 nodes hold the same data",)))
        assert third.run(VERIFY).rstrip().endswith("\ntrue")
        for node in (first, second, third):
            assert '"unencrypted_links": []' in node.run("kvgossip status -o json")

        outsider.run("kvgossip serve --data-dir data --seeds n1,n2,n3 --open-peers > serve.log 2>&1 &")
        outsider.perform(ConsoleStep("kvgossip status", ("kvgossip: not joined…",)))
        assert outsider.run(VALUE).strip() != "true"

        third.run("kill %1; wait; kvgossip serve --data-dir data &")
        third.perform(ConsoleStep(CHECK, ("converged: all 3 nodes hold the same data",)))
