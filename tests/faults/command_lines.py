"""Runs ``kvgossip`` command lines on a virtual host, as a user would type them but without a shell."""

import shlex
import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from tests.faults.forked_nodes import Launch, run_command
from tests.faults.virtual_hosts import Machine
from tests.waiting import DEADLINE_S, until


@dataclass(slots=True)
class BackgroundCommand:
    """A running command, whose output goes to ``log``."""

    process: subprocess.Popen[bytes]
    log: Path

    @property
    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def wait_for(self, text: str) -> None:
        """Wait until it has printed ``text``. Fails if it ends without that."""

        def has_printed() -> bool:
            has_ended = self.process.poll() is not None
            assert text in self.output or not has_ended, f"it ended without {text!r}:\n{self.output}"
            return text in self.output

        until(has_printed, f"{text!r} is printed in {self.log}")

    def terminate(self) -> int:
        """SIGTERM, and wait. Returns the exit code."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(DEADLINE_S)


def run(machine: Machine, line: str) -> subprocess.CompletedProcess[str]:
    """Run a command line to completion."""
    return run_command(_argv(machine, line), machine.environment, machine.directory)


def start(machine: Machine, line: str, *, under: Sequence[str] = ()) -> BackgroundCommand:
    """Start a command in the background, optionally ``under`` a wrapper. It is killed after the test."""
    machine.kill()
    log = machine.directory / f"{len(list(machine.directory.glob('*.log')))}.log"
    command = _argv(replace(machine, program=[*under, *machine.program]), line)
    environment = {**machine.environment, "PYTHONDONTWRITEBYTECODE": "1"}
    machine.process = Launch(command, log, environment, machine.directory).start()
    return BackgroundCommand(machine.process, log)


def serve(machine: Machine, line: str = "kvgossip serve") -> BackgroundCommand:
    """Start a node, and wait until it is ready."""
    node = start(machine, line)
    node.wait_for("is ready")
    return node


def succeed(machine: Machine, line: str) -> str:
    """Run a command line that must succeed, and return its output."""
    result = run(machine, line)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def _argv(machine: Machine, line: str) -> list[str]:
    program, *words = shlex.split(line)
    assert program == "kvgossip"
    return machine.command(*words)
