"""Seeds on a Dask cluster: a scheduler and two workers on loopback, of which one is killed."""

import inspect
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.faults.conftest import cannot_run
from tests.simulation.__main__ import main
from tests.simulation.case import Case
from tests.simulation.executors import SchedulerError, open_executor, package_version
from tests.simulation.run import run_case
from tests.simulation.world.mutant import PACKAGE

pytestmark = [pytest.mark.slow, pytest.mark.root]
CASES = [Case(seed, windows=(), clients=(0,), writes_each=20, nodes=2) for seed in range(4)]


class DaskCluster:
    """Processes on loopback, without a dashboard; workers have no nanny that would start them again.

    Like hosts that have installed the wheel, they can import kvgossip, but nothing else of the checkout.
    """

    def __init__(self, directory: Path, cleanup: ExitStack, workers: int) -> None:
        self._directory = directory
        self._cleanup = cleanup
        (directory / PACKAGE.name).symlink_to(PACKAGE)
        scheduler = ["--host", "127.0.0.1", "--port", "0", "--no-dashboard"]
        self.address = self._start("scheduler", scheduler, r"Scheduler at:\s+(tcp://\S+)")[1]
        arguments = [self.address, "--host", "127.0.0.1", "--nthreads", "1", "--no-nanny", "--no-dashboard"]
        self.workers = [
            self._start("worker", [*arguments, "--name", str(i)], r"Registered to:\s+(\S+)")[0]
            for i in range(workers)
        ]

    def _start(
        self, role: str, arguments: list[str], ready_pattern: str
    ) -> tuple[subprocess.Popen[str], str]:
        """Start a process and read on to the line that says that it is ready."""
        command = [sys.executable, "-m", f"distributed.cli.dask_{role}", *arguments]
        environment = {**os.environ, "PYTHONPATH": str(self._directory)}
        process = subprocess.Popen(
            command, stderr=subprocess.PIPE, text=True, env=environment, cwd=self._directory
        )
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        assert process.stderr is not None
        for line in process.stderr:
            if found := re.search(ready_pattern, line):
                return process, found[1]
        raise AssertionError(f"the {role} ended with {process.wait()}")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DaskCluster]:
    try:
        import distributed  # noqa: F401
    except ImportError:
        cannot_run("distributed is not installed")
    with ExitStack() as cleanup:
        yield DaskCluster(tmp_path, cleanup, workers=2)


def uploaded_archive(cluster: DaskCluster) -> str:
    """Connect, and return the name of the archive from which a worker imports the simulation."""
    with open_executor(1, cluster.address) as executor:
        file = executor.submit(inspect.getfile, package_version).result()
    (archive,) = re.findall(r"([^/]+\.zip)/tests/simulation/", file)
    return archive


@pytest.mark.nightly
def test_killed_worker_does_not_change_the_results(cluster: DaskCluster) -> None:
    local = [run_case(case).trace for case in CASES]
    with open_executor(1, cluster.address) as executor:
        reports = iter(executor.map(run_case, CASES))
        remote = [next(reports).trace]
        cluster.workers[0].kill()
        remote += [report.trace for report in reports]
    assert remote == local


def test_the_command_runs_its_seeds_on_the_cluster(
    cluster: DaskCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--first", "17", "--seeds", "2", "--windows", "none", "--clients", "0", "--writes", "5"]
    earlier_upload = uploaded_archive(cluster)
    assert main(["check", *options, "--scheduler", cluster.address]) == 0
    remote = capsys.readouterr().out.splitlines()[:2]
    assert main(["check", *options]) == 0
    assert capsys.readouterr().out.splitlines()[:2] == remote
    assert uploaded_archive(cluster) != earlier_upload, "the workers keep an earlier simulation"


def test_scheduler_without_workers_is_an_error(tmp_path: Path) -> None:
    with ExitStack() as cleanup:
        empty = DaskCluster(tmp_path, cleanup, workers=0)
        with pytest.raises(SchedulerError, match="has no workers"), open_executor(1, empty.address):
            pass
