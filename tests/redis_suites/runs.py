"""Running a third-party test suite as a process, and judging its result."""

import os
import signal
import subprocess
import tempfile
import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.redis_suites.conftest import MakeServers
from tests.redis_suites.servers import Server

LISTS = Path(__file__).parent / "lists"
TIMEOUT_S = 400
FAILURE_CHARACTERS_MAX = 1_500


@dataclass(frozen=True, slots=True)
class SuiteResult:
    """The outcome of one run of a suite."""

    exit_code: int
    output: str
    passed: int
    failures: Sequence[str]
    """One entry for each failed test: its name, then its message."""

    def describe(self, expected: int) -> str:
        counts = (
            f"{self.passed} of {expected} passed, {len(self.failures)} failed, exit code {self.exit_code}"
        )
        details = [f"FAILED {failure[:FAILURE_CHARACTERS_MAX]}" for failure in self.failures]
        return "\n\n".join([counts, *(details or [self.output[-5_000:]])])


def check_suite(run: Callable[[Server], SuiteResult], make_servers: MakeServers, *, expected: int) -> None:
    """Fail unless exactly ``expected`` tests of the suite pass on a fresh node, and none fails.

    These suites set a TTL, sleep and look, with margins as small as a few milliseconds, and on a busy machine
    they sometimes fail on Redis too. A failed run is therefore repeated once, on another fresh node, and its
    failures are reported as a warning.
    """
    for is_last_attempt in (False, True):
        result = run(make_servers(1)[0])
        if (result.exit_code, result.passed, len(result.failures)) == (0, expected, 0):
            return
        if is_last_attempt:
            pytest.fail(result.describe(expected), pytrace=False)
        warnings.warn(f"the first attempt failed: {result.describe(expected)}", stacklevel=2)


def run_to_end(command: Sequence[str | Path], *, cwd: Path, **variables: str) -> tuple[int, str]:
    """Return a command's exit code and output. After ``TIMEOUT_S``, it is killed with its children."""
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        process = subprocess.Popen(
            command,
            cwd=cwd,
            env=isolated_variables(variables),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            with suppress(subprocess.TimeoutExpired):
                process.wait(TIMEOUT_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        exit_code = process.wait()
        output.seek(0)
        return exit_code, output.read()


def isolated_variables(added: Mapping[str, str]) -> dict[str, str]:
    """Our environment without its settings for Python and pytest, with colors off, and with ``added``."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
    return {**kept, "TERM": "dumb", "NO_COLOR": "1", **added}


def read_list(name: str) -> list[str]:
    """The test names in a file in ``lists``."""
    return [line for line in (LISTS / name).read_text().splitlines() if not line.startswith("#")]
