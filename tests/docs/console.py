"""Runs the ``console`` blocks of a Markdown page in one shell, and checks their output.

A line that starts with ``$`` is a command. The lines below it must appear in its output in order, possibly
with other lines in between, and ``…`` is a wildcard. A command is retried until its output matches or it
times out, so no test needs to sleep.
"""

import os
import re
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Timer
from types import TracebackType
from typing import Self

from tests.waiting import DEADLINE_S, until

_BLOCK = re.compile(r"^```console\n(.*?)^```", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True, slots=True)
class ConsoleStep:
    command: str
    expected: tuple[str, ...]


def parse_steps(text: str) -> list[ConsoleStep]:
    """The commands of every console block in ``text``."""
    found: list[tuple[str, list[str]]] = []
    for block in _BLOCK.findall(text):
        for line in block.splitlines():
            if line.startswith("$ "):
                found.append((line.removeprefix("$ "), []))
            elif line:
                found[-1][1].append(line)
    return [ConsoleStep(command, tuple(expected)) for command, expected in found]


def output_matches(expected: tuple[str, ...], output: str) -> bool:
    """True if ``output`` has all the expected lines, in order."""
    lines = iter(output.splitlines())
    return all(any(_pattern(wanted).fullmatch(line.strip()) for line in lines) for wanted in expected)


def _pattern(line: str) -> re.Pattern[str]:
    return re.compile(".*".join(re.escape(part) for part in line.strip().split("…")))


class Shell:
    """A persistent bash session. Leaving the context kills all of its processes."""

    def __init__(
        self, directory: Path, environment: dict[str, str], command_prefix: Sequence[str] = ()
    ) -> None:
        """``command_prefix`` wraps bash, for example to run it in another namespace."""
        self._process = subprocess.Popen(
            [*command_prefix, "bash", "--norc"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=directory,
            env=environment,
            start_new_session=True,
        )
        self._count = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._kill()
        self._process.communicate()

    def run(self, command: str) -> str:
        """Run a command, and return its combined stdout and stderr."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._count += 1
        sentinel = f"-- end of command {self._count} --"
        self._process.stdin.write(f"{command}\nprintf '\\n{sentinel}\\n'\n")
        self._process.stdin.flush()
        lines: list[str] = []
        watchdog = Timer(DEADLINE_S, self._kill)  # so that the test cannot hang
        watchdog.start()
        try:
            for line in self._process.stdout:
                before, is_end, _ = line.partition(sentinel)  # a background job may have begun the line
                if is_end:
                    return "".join((*lines, before))
                lines.append(line)
        finally:
            watchdog.cancel()
        raise AssertionError(f"the shell ended in {command!r}: {''.join(lines)}")

    def _kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)

    def perform(self, step: ConsoleStep) -> None:
        """Retry a command until its output matches. One without expected output must exit with status 0."""
        command = step.command if step.expected else f"{step.command}\necho status $?"
        expected = step.expected or ("status 0",)

        def check_output() -> bool:
            if not output_matches(expected, output := self.run(command)):
                raise _UnexpectedOutputError(output)
            return True

        until(check_output, f"{expected} from {command}", ignoring=_UnexpectedOutputError)


class _UnexpectedOutputError(Exception):
    """Carries the output of the last attempt into the report of a failure."""
