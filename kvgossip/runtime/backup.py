"""Backups of a running node: one moment of all that it holds, made into parts while the node goes on.

What belongs to this start or this machine is left out, because whoever starts from a backup is another
replica. So is everything that is made of the cluster's secret. All other records go in, those of later
versions too.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from time import monotonic

import kvgossip
from kvgossip.config import Tuning
from kvgossip.model.encoding.members import encode_member
from kvgossip.model.ids import Key, format_id
from kvgossip.model.member import MemberClaim, MemberRow, MemberState
from kvgossip.node.clocks.wall_clock import META_CORRECTION
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.identity import META_GENERATION, META_REPLICA
from kvgossip.node.last_backup import META_LAST_BACKUP
from kvgossip.node.lifecycle.bootstrap import META_FIRST_COPY, META_RESTORED
from kvgossip.node.membership.bootstrap_source import META_BOOTSTRAP_SOURCE
from kvgossip.node.membership.cluster_check import META_CLUSTER, META_FORMER_CLUSTER
from kvgossip.node.membership.peer_registry import META_MEMBERS
from kvgossip.node.membership.seed_discovery import META_SEARCH
from kvgossip.node.replica import Replica
from kvgossip.node.write_path.writer_id import META_WRITER
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.telemetry.log import Log
from kvgossip.store.backup_format import About, BackupWriter
from kvgossip.store.interface import Snapshot, Store

LEFT_OUT = frozenset(
    {
        *(META_REPLICA, META_GENERATION, META_WRITER, META_CORRECTION, META_CLUSTER, META_SEARCH),
        *(META_RESTORED, META_FIRST_COPY, META_BOOTSTRAP_SOURCE, META_FORMER_CLUSTER, META_LAST_BACKUP),
    }
)
"""``cluster`` has the seed of the digests. Name and identity of the cluster are in ``About``."""
SNAPSHOT_TIMEOUT_S = 20.0
"""How long a backup waits for the commit in flight: less than commands wait for an answer."""
PART_BYTES = 64 << 10
STEP_ROWS_MAX = 512
STEP_S = 0.001
"""About how long the event loop is held for one part. Fewer rows are read at a time if they take longer."""


class Backup:
    """Takes a backup: ``next_part`` until it returns None, then ``close``."""

    def __init__(
        self, snapshot: Snapshot, replica: Replica, *, forget_after_ms: int, partial_because: str = ""
    ) -> None:
        """``snapshot`` was taken just now."""
        status, now = replica.status(), read_now()
        self._snapshot = snapshot
        self._writer = BackupWriter()
        self._start: Key | None = None
        """From where the rows are still to be read; None before the first part."""
        self._step_rows = STEP_ROWS_MAX // 8
        self._has_ended = False
        self.failure: str | None = "the client has disconnected"
        """Why it is not complete; None once it is."""
        self._about = About(
            taken_ms=replica.wall_ms(now),
            node=status.name,
            replica=format_id(status.replica),
            software=kvgossip.__version__,
            cluster=status.cluster,
            cluster_id=status.cluster_id,
            forget_after_ms=forget_after_ms,
            partial_because=partial_because,
        )
        me = replica.members(now)[0]
        standing = MemberClaim(me.member.generation, me.incarnation, MemberState.ALIVE)
        self._me = encode_member(MemberRow(me.member, standing, 0))

    @property
    def taken_ms(self) -> int:
        """The wall time of its moment."""
        return self._about.taken_ms

    @property
    def row_count(self) -> int:
        """How many rows it has so far."""
        return self._writer.row_count

    def next_part(self) -> bytes | None:
        """The next bytes; None at the end. Raises ``StoreError`` if they cannot be read."""
        if self._has_ended:
            return None
        if self._start is None:
            self._start = Key(b"")
            return self._writer.begin(self._about, self._own_records())
        began_s = monotonic()
        rows = self._snapshot.scan(self._start, rows_max=self._step_rows, bytes_max=PART_BYTES)
        if not rows:
            self._has_ended, self.failure = True, None
            return self._writer.end()
        self._start = Key(rows[-1].key + b"\0")
        part = self._writer.rows(rows)
        if monotonic() - began_s > STEP_S:
            self._step_rows = max(1, self._step_rows // 2)
        else:
            self._step_rows = min(2 * self._step_rows, STEP_ROWS_MAX)
        return part

    def fail(self, why: str) -> bytes:
        """What to send in place of the rest."""
        self._has_ended, self.failure = True, why
        return self._writer.fail(why)

    def close(self) -> None:
        self._snapshot.close()

    def _own_records(self) -> list[tuple[str, bytes]]:
        """The records of the node, and among its members the node itself."""
        records = {name: data for name, data in self._snapshot.scan_meta() if name not in LEFT_OUT}
        records[f"{META_MEMBERS}{self._about.replica}"] = self._me
        return sorted(records.items())


class Backups:
    """Takes the backups of one node."""

    def __init__(self, replica: Replica, store: Store, engine: Engine, log: Log, tuning: Tuning) -> None:
        self._replica = replica
        self._store = store
        self._engine = engine
        self._forget_after_ms = tuning.forget_after_ms
        self._log = log
        self.open_count = 0
        """How many are being taken now."""

    @asynccontextmanager
    async def take(self, *, partial_because: str = "") -> AsyncIterator[Backup]:
        """One moment of all that the node holds, to be read part by part.

        With ``partial_because`` the backup is marked as partial, and does not count as the last good one.
        Waits for the commit in flight. Raises ``StoreError`` if the database cannot be read, and
        ``TimeoutError`` if that commit has not ended after ``SNAPSHOT_TIMEOUT_S``.
        """
        self.open_count += 1
        try:
            snapshot = await self._take_snapshot()
            backup = Backup(
                snapshot,
                self._replica,
                forget_after_ms=self._forget_after_ms,
                partial_because=partial_because,
            )
            try:
                yield backup
            except BaseException:
                backup.failure = backup.failure or "the client has disconnected"
                raise
            finally:
                backup.close()
                if backup.failure is None and partial_because:
                    self._log.write(
                        Event("backup-taken", {"rows": backup.row_count, "partial": partial_because})
                    )
                elif backup.failure is None:
                    self._log.write(Event("backup-taken", {"rows": backup.row_count}))
                    self._engine.note_backup(backup.taken_ms)
                else:
                    self._log.write(Event("backup-failed", {"reason": backup.failure}))
        finally:
            self.open_count -= 1

    async def _take_snapshot(self) -> Snapshot:
        taken: asyncio.Future[Snapshot] = asyncio.get_running_loop().create_future()

        def take() -> None:
            if taken.done():
                return  # nobody is waiting any more
            try:
                taken.set_result(self._store.take_snapshot())
            except Exception as error:
                taken.set_exception(error)

        self._engine.call_at_rest(take)
        return await asyncio.wait_for(taken, SNAPSHOT_TIMEOUT_S)
