"""Runs seeds in parallel, in a local process pool or on a Dask cluster.

Both are exposed as a ``concurrent.futures.Executor``. Runs are deterministic, so if a worker is lost, Dask
can rerun its seeds elsewhere. Dask abandons a seed once more than ``distributed.scheduler.allowed-failures``
workers (3) have died while running it. All workers must have the same version of kvgossip, or their
results would describe a different program. The wheel lacks this package, so it is uploaded to them.
"""

import sys
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from uuid import uuid4
from zipfile import ZIP_DEFLATED, ZipFile

import kvgossip
from kvgossip.errors import KvGossipError

CONNECT_TIMEOUT_S = 10


class SchedulerError(KvGossipError):
    """There is no Dask scheduler, or its workers cannot run these seeds."""


@contextmanager
def open_executor(jobs: int, scheduler: str | None) -> Iterator[Executor]:
    """Open a pool of ``jobs`` processes, or connect to the Dask ``scheduler`` (``tcp://host:port``)."""
    if scheduler is None:
        with ProcessPoolExecutor(jobs) as pool:
            yield pool
        return
    from distributed import Client

    try:
        client = Client(scheduler, timeout=CONNECT_TIMEOUT_S, set_as_default=False)  # type: ignore[no-untyped-call]
    except (OSError, ValueError) as error:
        raise SchedulerError(f"no Dask scheduler answers at {scheduler}: {error}") from None
    with client:
        try:
            _upload_simulation(client)
            _check_versions(client.run(package_version))
        except ImportError as error:
            raise SchedulerError(f"a worker of {scheduler} cannot run kvgossip: {error}") from None
        with client.get_executor(pure=False) as executor:  # type: ignore[no-untyped-call]
            yield executor


def package_version() -> str:
    return kvgossip.__version__


def _upload_simulation(client: Any) -> None:
    """Make the scheduler and all workers, including later ones, import this checkout's simulation."""

    def forget_earlier_upload() -> None:  # a local function is pickled by value, so it needs no upload
        for name in [name for name in sys.modules if name.partition(".")[0] == "tests"]:
            del sys.modules[name]

    client.run(forget_earlier_upload)
    client.run_on_scheduler(forget_earlier_upload)
    package = Path(__file__).parent
    with TemporaryDirectory() as directory:
        path = Path(
            directory, f"simulation-{uuid4().hex}.zip"
        )  # Python caches an archive's index by its name
        with ZipFile(path, "w", ZIP_DEFLATED, strict_timestamps=False) as archive:
            archive.writestr("tests/__init__.py", "")
            for source in package.rglob("*.py"):
                archive.write(source, source.relative_to(package.parents[1]))
        client.upload_file(str(path))


def _check_versions(by_worker: dict[str, str]) -> None:
    if not by_worker:
        raise SchedulerError("the Dask scheduler has no workers")
    for worker, version in sorted(by_worker.items()):
        if version != kvgossip.__version__:
            raise SchedulerError(f"{worker} has kvgossip {version}, this is {kvgossip.__version__}")
