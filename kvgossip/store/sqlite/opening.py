"""Opens a data directory, for a node and for the commands that work on a stopped one."""

from collections.abc import Callable
from pathlib import Path

from kvgossip.store.directory.checks import check_directory, check_not_restoring
from kvgossip.store.directory.ownership import keeping_owner, making_private
from kvgossip.store.directory.progress import ReportStep, ignore_step
from kvgossip.store.sqlite.migration import migrate
from kvgossip.store.sqlite.store import SqliteStore


def open_directory(
    path: Path,
    digest_seed: int | Callable[[SqliteStore], int],
    *,
    keeps_data_loss_marker: bool = False,
    cache_bytes: int = 32 << 20,
    report: ReportStep = ignore_step,
) -> SqliteStore:
    """Check ``path``, create or convert its database if necessary, and open it.

    The arguments are those of ``SqliteStore``. Raises ``StoreError`` with a one-line message.
    """
    with making_private(path), keeping_owner(path):
        check_directory(path)
        check_not_restoring(path)
        migrate(path, digest_seed, report)
        return SqliteStore(
            path,
            digest_seed,
            keeps_data_loss_marker=keeps_data_loss_marker,
            cache_bytes=cache_bytes,
            report=report,
        )
