"""Uses strace to record the system calls of a node, and to inject faults into them.

With ``-D``, the tracer is not the node's parent, so the process that a test starts, signals and measures is
the node itself.
"""

import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.conftest import cannot_run, need
from tests.waiting import DEADLINE_S

WRITES = "write,pwrite64,writev,sendto,sendmsg"
SYNCS = "fdatasync,fsync,sync_file_range"
JOURNAL_FILES = ("journal.0", "journal.1")
_LINE = re.compile(r"(\d+) +(\d+\.\d+) (.*)")
_CALL = re.compile(r"(\w+)\((\d+)<(.*?)>[,)]?(.*)", re.DOTALL)


def need_strace() -> None:
    """Skip the test unless strace is installed and permitted to trace."""
    need("strace")
    probe = subprocess.run(["strace", "-o", "/dev/null", "true"], capture_output=True, text=True)
    if probe.returncode != 0:
        cannot_run(f"strace may not trace here: {probe.stderr.strip()}")


def traced(output: Path) -> list[str]:
    """The prefix of a command whose writes and syncs are recorded in ``output``."""
    return [
        *("strace", "-D", "-f", "-ttt", "-y", "-s", "65536", "-o", str(output)),
        *("-e", f"trace={WRITES},{SYNCS}"),
    ]


@contextmanager
def injecting(node: NodeProcess, fault: str, files: Sequence[str] = ()) -> Iterator[Callable[[], bool]]:
    """Inject a system call fault, such as ``write:error=EIO``, into a running node until the block ends.

    ``files`` restricts it to these files of the data directory. Yields a function that returns True once the
    node has entered one of these calls. The block fails if it never has.
    """
    calls = fault.partition(":")[0]
    options = ["-f", "-p", str(node.process.pid), "-e", f"trace={calls}", "-e", f"inject={fault}"]
    options += [f"--trace-path={node.data_dir.resolve() / name}" for name in files]
    with NamedTemporaryFile() as trace:

        def has_entered() -> bool:
            return any(f"{name}(" in Path(trace.name).read_text() for name in calls.split(","))

        tracer = subprocess.Popen(
            ["strace", "-o", trace.name, *options],
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            assert tracer.stderr is not None
            line = tracer.stderr.readline()
            assert "attached" in line, f"strace could not attach: {line}"
            yield has_entered
        finally:
            tracer.terminate()  # detaches from the node
            tracer.communicate(timeout=DEADLINE_S)
        assert has_entered(), f"{fault} was never injected"


def injecting_into_commits(node: NodeProcess, fault: str) -> AbstractContextManager[Callable[[], bool]]:
    """Inject a fault such as ``error=EIO`` into the call that makes a commit durable.

    That is the write itself, because the journal is opened with ``O_DSYNC``.
    """
    return injecting(node, f"pwrite64:{fault}", JOURNAL_FILES)


@dataclass(frozen=True, slots=True)
class Call:
    """One system call. ``started`` and ``ended`` are line numbers in the trace, which order events."""

    name: str
    fd: int
    file: str
    text: str
    started: int
    ended: int


def read_calls(output: Path) -> list[Call]:
    """All finished calls of a trace. A call that another thread interrupted is put together again."""
    calls: list[Call] = []
    unfinished: dict[str, tuple[int, str]] = {}
    for number, line in enumerate(output.read_text(errors="replace").splitlines()):
        split = _LINE.fullmatch(line)
        if split is None:
            continue
        pid, _, text = split.groups()
        started = number
        if text.endswith("<unfinished ...>"):
            unfinished[pid] = number, text
            continue
        if text.startswith("<... ") and pid in unfinished:
            started, start = unfinished.pop(pid)
            text = start.removesuffix("<unfinished ...>") + text.partition("resumed>")[2]
        found = _CALL.match(text)
        if found is not None and not re.search(r"= -1 \w+", text[-80:]):
            name, fd, file, rest = found.groups()
            calls.append(Call(name, int(fd), file, rest, started, number))
    return calls
