"""Reads the rows for one step of a watch, and selects those that the client needs.

The keys come either from a queue of changed keys or from a scan. A step is limited by ``STEP_ROWS`` and
``STEP_BYTES``. If the client has resumed an earlier watch, the rows that it already has are left out.

A client resumes with a *token*, which records the writes that it has seen. ``ResumePoint`` compares entries
with that token. Suppose that the client disconnected when its initial scan had reached the key ``m``
(``interrupted_at``). The keys before ``m`` then get a *rescan*, which sends only what the client may have
missed, and the initial scan continues from ``m``.
"""

from itertools import islice

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key
from kvgossip.node.read_path.scan import stored_bytes
from kvgossip.node.watches.key_scan import KeyScan
from kvgossip.node.watches.notifications import ChangeReason
from kvgossip.node.watches.position import ClientPosition
from kvgossip.node.watches.resume_point import ResumePoint
from kvgossip.node.watches.source import WatchSource
from kvgossip.node.watches.step import KeyUpdate
from kvgossip.node.watches.target import WatchTarget

STEP_ROWS = 64
STEP_BYTES = 1 << 20
READ_BATCH_ROWS = 8
"""How many changed keys are read from the store in one call."""


class UpdateReader:
    """Turns rows into updates for one client."""

    def __init__(self, source: WatchSource, target: WatchTarget, position: ClientPosition) -> None:
        self._source = source
        self._target = target
        self._position = position
        self._resume_point: ResumePoint | None = None
        """None if the client started without any state."""
        self._batch_rows = READ_BATCH_ROWS
        """How many changed rows are read at once: fewer while values are large."""
        self.corrupt_keys: set[Key] = set()
        """The changed keys that could not be delivered because their rows are corrupt."""

    def restart(self) -> None:
        """Assume from now on that the client has nothing."""
        self._resume_point = None
        self.corrupt_keys.clear()

    def resume(self, resume_point: ResumePoint) -> None:
        """Assume from now on that the client has everything up to ``resume_point``."""
        self._resume_point = resume_point

    def was_delivered(self, key: Key) -> bool:
        """Return True if the client has resumed, and its initial scan had already passed ``key``."""
        return self._resume_point is not None and self._resume_point.was_delivered(key)

    def take_queued(self, queue: dict[Key, ChangeReason], wall_ms: int) -> list[KeyUpdate]:
        """Remove one step's worth of keys from ``queue``, and return the updates to send."""
        changes: list[KeyUpdate] = []
        size = 0
        while queue and len(changes) < STEP_ROWS and size < STEP_BYTES:
            keys = list(islice(queue, self._batch_rows))
            for key, found in zip(keys, self._source.rows.read_many(keys), strict=True):
                if size >= STEP_BYTES:
                    break
                reason = queue.pop(key)
                if isinstance(found, CorruptRowError | EncodingError):
                    self.corrupt_keys.add(key)
                    continue
                # ``version`` is the ETag. ``found`` is None if the row no longer exists.
                entry, version = found or (None, "")
                if entry is not None:
                    # A value expires without a write, so arrange for the key to be queued at that time.
                    self._source.expiry_poller.track(key, entry)
                self._position.note_ttls(entry)  # even if the client already has this value
                if self._should_send(entry, reason, wall_ms):
                    is_caused_by_expiry = reason is ChangeReason.EXPIRED
                    is_ttl_only = reason is ChangeReason.RENEWED
                    changes.append(KeyUpdate(key, entry, version, is_caused_by_expiry, is_ttl_only))
                    size += stored_bytes(entry)
        # If large values filled this step, read only as many rows at once next time as fitted this time.
        self._batch_rows = READ_BATCH_ROWS if size < STEP_BYTES else min(len(changes), READ_BATCH_ROWS)
        return changes

    def take_page(self, scan: KeyScan, wall_ms: int) -> list[KeyUpdate]:
        """Advance ``scan`` by one page of its current prefix, and return the updates to send."""
        is_rescan = self.was_delivered(scan.next_key)
        interrupted_at = None if self._resume_point is None else self._resume_point.interrupted_at
        end = scan.prefix_end
        if is_rescan and interrupted_at is not None:
            end = min(end, interrupted_at)  # so that ``is_rescan`` holds for the whole page
        rows = self._source.rows.scan(
            scan.next_key, end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES, reverse=False
        )
        changes = []
        for key, entry, version in rows:
            self._source.expiry_poller.track(key, entry)
            # A rescan sends what the client has missed, including deletes. A first scan sends the live keys.
            should_send = self._may_have_missed(entry, wall_ms) if is_rescan else bool(entry.live(wall_ms))
            if should_send:
                self._position.note_ttls(entry)
                changes.append(KeyUpdate(key, entry, version, is_caused_by_expiry=False))
        if rows:
            last_key, _, _ = rows[-1]
            scan.move_past(last_key)
        elif end == interrupted_at:
            scan.next_key = end  # the rescan is over, and the interrupted scan continues
        else:
            scan.finish_prefix()
        return changes

    def _should_send(self, entry: Entry | None, reason: ChangeReason, wall_ms: int) -> bool:
        """Return True if the client needs a key that was queued for ``reason``.

        Writes and expiries are always sent. ``RENEWED`` means that only the TTL changed, which a client must
        opt in to. ``MAYBE_CHANGED`` means that a resumed client may already have the current state.
        """
        if reason is ChangeReason.RENEWED:
            return self._target.includes_renewals
        if reason is ChangeReason.MAYBE_CHANGED:
            return entry is not None and self._may_have_missed(entry, wall_ms)
        return True

    def _may_have_missed(self, entry: Entry, wall_ms: int) -> bool:
        assert self._resume_point is not None
        return self._resume_point.may_have_missed(entry, wall_ms)
