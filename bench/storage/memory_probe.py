"""A node that reports what its memory is used for.

Usage: ``python -m bench.storage.memory_probe FILE serve …``

On SIGUSR1 it writes one sample to ``FILE`` as JSON. ``read_sample`` is the caller's side of this.
"""

import json
import signal
import sys
import time
from pathlib import Path
from typing import Any

from kvgossip.cli.main import main
from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.runtime.read_cache import ReadCache
from kvgossip.store.sqlite.database import Database

MIB = 1 << 20
SAMPLE_TIMEOUT_S = 30.0


def attach_probe(node: NodeProcess) -> None:
    """Make ``node`` run this module instead of ``python -m kvgossip``. Call before it starts."""
    node.command[2:3] = [__name__, str(_sample_path(node))]


def read_sample(node: NodeProcess) -> dict[str, float]:
    """Ask a running node for a sample. Raises ``ClusterError`` if it has died, or ``TimeoutError``."""
    path = _sample_path(node)
    path.unlink(missing_ok=True)
    node.process.send_signal(signal.SIGUSR1)
    deadline_s = time.monotonic() + SAMPLE_TIMEOUT_S
    while not path.exists():
        node.check_alive()
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"{node.name} did not report its memory within {SAMPLE_TIMEOUT_S:.0f} s")
        time.sleep(0.01)
    return {"resident_mib": node.resident_bytes / MIB, **json.loads(path.read_text())}


def _sample_path(node: NodeProcess) -> Path:
    return node.log.with_suffix(".memory")


def _record_instances[T](cls: type[T]) -> list[T]:
    """Return a list to which every new instance of ``cls`` is appended."""
    instances: list[T] = []
    initialize = cls.__init__

    def initialize_and_record(self: T, *arguments: Any, **keywords: Any) -> None:
        initialize(self, *arguments, **keywords)
        instances.append(self)

    cls.__init__ = initialize_and_record  # type: ignore[method-assign, assignment]
    return instances


def _write_sample(path: Path, database: Database, read_cache: ReadCache) -> None:
    sample = {
        "unfolded_rows": len(database.view.active.rows) + len(database.view.frozen.rows),
        "read_cache_mib": read_cache.size_bytes / MIB,
        "python_allocations": sys.getallocatedblocks(),
    }
    unfinished = path.with_suffix(".tmp")
    unfinished.write_text(json.dumps(sample))
    unfinished.rename(path)


if __name__ == "__main__":
    output = Path(sys.argv.pop(1))
    databases, read_caches = _record_instances(Database), _record_instances(ReadCache)
    signal.signal(signal.SIGUSR1, lambda *_: _write_sample(output, databases[-1], read_caches[-1]))
    sys.exit(main())
