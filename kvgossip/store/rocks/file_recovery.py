"""Recovers from the loss of a file under an open database, which ``live_files.py`` detects.

The memtables still hold the batches of a lost WAL file, so flushing them makes the directory complete again.
Other losses last until an operator puts the file back. The store rejects batches while ``problem`` is set,
which it remains for a while after a repair, so that the node's log and health checks show the loss.
"""

from collections.abc import Callable
from contextlib import suppress

from kvgossip.errors import StoreFullError
from kvgossip.store.directory.limits import (
    MEMTABLE_BYTES_MAX,
    free_bytes,
)
from kvgossip.store.rocks.database import (
    Database,
)
from kvgossip.store.rocks.errors import is_fatal
from kvgossip.store.rocks.live_files import FileLostError

REPORTED_CHECKS = 2
"""A loss that the store has repaired is reported until this many calls of ``check_files`` have followed."""


class FileRecovery:
    """Any thread may call ``find_loss``. The other methods need the store's write lock."""

    def __init__(
        self,
        get_database: Callable[[], Database],
        *,
        on_written: Callable[[], None],
        on_fatal: Callable[[str], object],
    ) -> None:
        """``on_written`` follows each attempt to restore files, which may advance the sequence number.

        ``on_fatal`` receives the reason if an attempt has an unknown outcome.
        """
        self._get_database = get_database
        self._on_written = on_written
        self._on_fatal = on_fatal
        self.problem: str | None = None
        self._reported_checks_left = 0

    def count_check(self) -> None:
        """Count a periodic check toward ``REPORTED_CHECKS``."""
        self._reported_checks_left = max(self._reported_checks_left - 1, 0)

    def find_loss(self, *, all_files: bool) -> str | None:
        """Describe a lost WAL file, or with ``all_files`` any lost file. Return None if there is none."""
        files = self._get_database().files
        try:
            if files is not None and all_files:
                files.check_all()
            elif files is not None:
                files.check()
        except FileLostError as error:
            return str(error)
        except Exception:  # a passing error, or the database is being closed: nothing new is known
            return self.problem
        return None

    def update(self) -> None:
        """Check all files, restore what is lost if possible, and set or clear ``problem``."""
        loss = self.find_loss(all_files=True)
        if loss is None and not self._reported_checks_left:
            self.problem = None
        elif loss is not None and loss != self.problem:
            self.restore(loss)

    def restore(self, loss: str) -> bool:
        """Report ``loss``, and save what only the memtables hold. Return True if the files are complete."""
        database = self._get_database()
        try:
            with suppress(OSError):  # a missing directory, which ``restore_files`` reports
                if free_bytes(database.path) < 2 * MEMTABLE_BYTES_MAX // database.divisor:
                    raise StoreFullError("the disk is full")
            database.restore_files()
        except FileLostError as error:
            self.problem = (
                f"{error}, so a restart would lose data. Put it back, or take a backup and replace this node"
            )
            return False
        except Exception as error:  # rocksdict raises plain ``Exception``
            self.problem = f"{loss}, and the data could not be saved again: {error}"
            if is_fatal(str(error)):
                self._on_fatal(self.problem)
            return False
        finally:
            self._on_written()
        self.problem = (
            f"{loss}. This node has saved its data again, and resumes writes in a few seconds. Exclude the"
            " data directory from clean-up jobs and log rotation"
        )
        self._reported_checks_left = REPORTED_CHECKS
        return True
