"""Decides which keys a watch sends next, and when its token advances.

A new watch *scans* the existing keys in order. Afterwards it sends the changed keys in *rounds*. A key that
changes during a round waits for the next one, so a round ends even under constant writes.

A scan or round begins by noting the writes committed so far as its *goal*. The token advances only to that
goal, because a later write may have changed a key that was already sent. For example::

    event                                       the client's token afterwards
    a scan begins after write 7, sends a to l   writes 1-7, for the keys up to l
    the client disconnects; write 8 changes c
    it resumes, and a round sends c             writes 1-8, for the keys up to l
    the scan continues with m to z              writes 1-8, for all keys
    write 9 changes d, and a round sends d      writes 1-9, for all keys

If the node no longer knew that only c had changed, it would *rescan* a to l, and send only what the client
may have missed.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key, is_element
from kvgossip.model.tokens.watch_token import Checkpoints, WatchToken, encode_token, token_at
from kvgossip.replica.reads.scan import stored_bytes
from kvgossip.replica.watches.changes import ChangeReason
from kvgossip.replica.watches.expiry import expiries
from kvgossip.replica.watches.queues import ChangeLog, DeliveryRound, Segment, WatchQueue
from kvgossip.replica.watches.resume import ResumePoint, find_missed_keys
from kvgossip.replica.watches.shared_reads import KeyUpdate, QueueRead
from kvgossip.replica.watches.source import WatchSource
from kvgossip.replica.watches.target import WatchTarget

STEP_ROWS = 64
STEP_BYTES = 1 << 20
READ_BATCH_ROWS = 8
"""How many changed keys are read from the store in one call."""
FIRST_KEY = Key(b"")
PAST_LAST_KEY = Key(b"\xff")
"""Sorts after every key, so a scan that starts here is already finished."""

type TokenEncoder = Callable[[ClusterSecret, WatchToken, GcHorizon, Checkpoints | None], str]


class WatchStep(NamedTuple):
    """The next batch of events for a client, in order."""

    reset_reason: str
    """Why the client must discard its state before this step, or empty if it need not."""
    changes: list[KeyUpdate]
    token: WatchToken | None
    """The client's position after this step, or None if it has no resumable position yet."""
    is_caught_up: bool
    """True if the client has the node's current state after this step."""
    previous_token: WatchToken | None = None
    """The position before this step, for all changes but the last. None if unknown or not needed."""
    can_resume_mid_step: bool = False
    """True if the changes are in key order, so that ``token`` is valid up to each change's key."""
    read: QueueRead | None = None
    """The origin of ``changes``, which other watches of the target may share. None in a scan."""
    wall_ms: int = 0
    """The time as of which the client must be shown ``changes``, for its position to describe what it saw."""

    def tokens(
        self,
        secret: ClusterSecret,
        gc_horizon: GcHorizon,
        client_token: str,
        checkpoints: Checkpoints | None = None,
        encode: TokenEncoder = encode_token,
    ) -> tuple[list[str], str]:
        """Return the encoded token for each change, and the token after the whole step.

        A client may disconnect after any change, so each change needs a token that is safe to resume from.
        ``client_token`` is the one that it already has. ``gc_horizon`` and ``checkpoints`` are base clocks.
        """
        initial = client_token
        if self.previous_token is not None:
            initial = encode(secret, self.previous_token, gc_horizon, checkpoints)
        if self.token is None:  # there is no new position
            return [initial] * len(self.changes), client_token

        final = encode(secret, self.token, gc_horizon, checkpoints)
        if self.can_resume_mid_step:
            # Each token says "scanned up to this key". Sign one for the empty key, and append each key to it.
            base = encode(secret, replace(self.token, after=Key(b"")), gc_horizon, checkpoints)
            per_change = [token_at(base, change.key) for change in self.changes]
            return per_change, final

        # Only the last change carries the new position, so an interrupted step is repeated.
        per_change = [initial] * len(self.changes)
        if per_change:
            per_change[-1] = final
        return per_change, final


class KeyScan:
    """The position of a scan that visits the keys of a target in order, one prefix after another."""

    def __init__(self, target: WatchTarget, start: Key) -> None:
        """Begin at the first key of ``target`` that is not below ``start``."""
        self._target = target
        skipped = [prefix for prefix in target.prefixes if target.upper_bound(prefix) <= start]
        self._remaining_prefixes = list(target.prefixes[len(skipped) :])
        self.next_key = max(self._remaining_prefixes[0], start) if self.is_running else start
        """The scan has passed all keys below this one."""

    @property
    def is_running(self) -> bool:
        return bool(self._remaining_prefixes)

    @property
    def is_at_last_prefix(self) -> bool:
        return len(self._remaining_prefixes) == 1

    @property
    def prefix_end(self) -> Key:
        """The exclusive end of the key range of the current prefix."""
        return self._target.upper_bound(self._remaining_prefixes[0])

    def will_visit(self, key: Key) -> bool:
        """Return True if the scan has yet to reach ``key``, which must belong to the target."""
        return self.is_running and key >= self.next_key

    def move_past(self, key: Key) -> None:
        """Continue at the smallest key that sorts after ``key``."""
        self.next_key = Key(key + b"\0")

    def finish_prefix(self) -> None:
        del self._remaining_prefixes[0]
        if self.is_running:
            self.next_key = self._remaining_prefixes[0]


class ClientPosition:
    """The position that the client has reached, and the one that it will reach next."""

    def __init__(self, source: WatchSource, target: WatchTarget, log: ChangeLog) -> None:
        self._source = source
        self._log = log
        self._scope = target.scope
        self._goal_clock = NodeClock()
        self._goal_wall_ms = 0
        self.last_token: WatchToken | None = None
        """The position reached, or None until the client has something to resume from."""
        self._last_value_expiry_ms = NO_TTL
        """When the last of the client's values with a TTL expires, which is usually in the future.

        It tells the resuming node whether any value can have expired while the client was away.
        """
        self.cutoff = TIMESTAMP_ZERO
        """In a watch of a set or map, the client considers elements with lower timestamps expired."""

    def restart(self) -> None:
        """Assume from now on that the client has no values."""
        self.last_token = None
        self._last_value_expiry_ms = NO_TTL

    def resume_from(self, token: WatchToken) -> None:
        self.last_token = token
        self._last_value_expiry_ms = token.expires_ms
        self.cutoff = token.cutoff

    def note_ttls(self, entry: Entry | None) -> None:
        """Note the expiry times of an entry that the client holds."""
        for expires_ms in expiries(entry):
            self.note_expiry(expires_ms)

    def note_expiry(self, expires_ms: int) -> None:
        self._last_value_expiry_ms = max(self._last_value_expiry_ms, expires_ms)

    def set_goal(self) -> None:
        """Aim for all writes and expiries of which the watch has been notified by now."""
        self._goal_clock = self._source.group_commit.committed_clock
        self._goal_wall_ms = self._source.expiries_notified_until_ms

    def reach_goal(self, *, for_keys_below: Key | None) -> None:
        """Record that the client has reached the goal for the keys scanned so far, or with None for all."""
        self.last_token = WatchToken(
            scope=self._scope,
            clock=self._goal_clock,
            wall_ms=min(self._goal_wall_ms, self._source.expiries_notified_until_ms),  # it may be rewound
            expires_ms=max(self._last_value_expiry_ms, self._log.renewed_until_ms),
            after=for_keys_below,
            cutoff=self.cutoff,
        )

    def try_adopt(self, token: WatchToken, last_expiry_ms: int) -> bool:
        """Move to ``token`` if a round that starts now, with values up to that expiry, would end there."""
        source, renewed_until_ms = self._source, self._log.renewed_until_ms
        is_same = (
            token.clock is source.group_commit.committed_clock
            and token.wall_ms == source.expiries_notified_until_ms
            and token.expires_ms == max(self._last_value_expiry_ms, renewed_until_ms, last_expiry_ms)
            and token.cutoff == self.cutoff
            and token.after is None
        )
        if is_same:
            self.resume_from(token)
        return is_same

    def token(self) -> WatchToken | None:
        """Return the position reached, with the requirement that a resuming node has this node's writes.

        Rows are read at delivery, so the client may have received values that are newer than its position.
        A node without those writes would send it older values.
        """
        clock = self._source.group_commit.committed_clock
        if self.last_token is None or self.last_token.clock is clock:
            return self.last_token  # there is no position, or no write since
        return replace(self.last_token, required=clock)


class _DeliveryPhase(Enum):
    """Where the next keys come from. If several phases have keys left, the one listed first runs."""

    ROUND = auto()
    """Sending changed keys. They are in no particular order, so the token waits for the last one."""
    RESCAN = auto()
    """Checking the keys that a resumed client already has. The token waits here too.

    A token "for the keys up to f" would deny that the client has g. After another resume, the scan would send
    only live keys from g on, so the client would never learn that g was deleted.
    """
    SCAN = auto()
    """Sending keys that are new to the client. The token advances with each page."""
    CAUGHT_UP = auto()
    """The goal is reached, although newer changes may be waiting for the next round."""


class WatchDelivery:
    """Produces the steps of one watch, once ``restart`` or ``resume_from`` was called."""

    def __init__(
        self, source: WatchSource, target: WatchTarget, position: ClientPosition, queue: WatchQueue
    ) -> None:
        self._source = source
        self._target = target
        self._position = position
        self._resume_point: ResumePoint | None = None
        """None if the client started without any state."""
        self._batch_rows = READ_BATCH_ROWS
        """How many changed rows are read at once: fewer while values are large."""
        self.prefers_small_steps = False
        self._corrupt_keys: set[Key] = set()
        """The changed keys that could not be delivered because their rows are corrupt."""
        self._scan = KeyScan(target, FIRST_KEY)
        self._has_omitted_expired = False
        self._queue = queue
        self._owes_final_step = False
        """Every scan or round ends with a step that says "caught up", even if it had no keys to send."""

    # -- starting

    def restart(self) -> None:
        """Scan all watched keys, for a client that has none."""
        self._position.restart()
        self._resume_point = None
        self._corrupt_keys.clear()
        self._queue.clear()
        self._start(scan_from=FIRST_KEY)

    def resume_from(self, token: WatchToken, *, round_keys_max: int) -> None:
        """Send what has changed since ``token``, and then finish the client's scan if it was interrupted."""
        resume_point = ResumePoint(self._source, token, spans_collections=self._target.spans_collections)
        self._position.resume_from(replace(token, is_exact=False))
        self._resume_point = resume_point
        missed_keys = find_missed_keys(self._source, self._target, resume_point, round_keys_max)
        self._queue.clear()
        if missed_keys is None or not self._queue.try_start_round(missed_keys):  # so rescan
            self._start(scan_from=FIRST_KEY)
            if self._target.collection:  # a scan reads the elements of a set or map, but not its TTL
                self._queue.add_to_round(self._target.collection, ChangeReason.MAYBE_CHANGED)
        elif resume_point.interrupted_at is not None:
            self._start(scan_from=resume_point.interrupted_at)
        else:
            self._start(scan_from=PAST_LAST_KEY)

    def _start(self, *, scan_from: Key) -> None:
        self._scan = KeyScan(self._target, scan_from)
        self._set_goal()

    def _set_goal(self) -> None:
        """Set a new goal, which applies to the current round and to any scan that follows it."""
        self._position.set_goal()
        self._owes_final_step = True

    # -- queuing

    def add_to_next_round(self, newest: Segment) -> int:
        """Queue the newest changes of the target. Return how many keys wait for the next round, at least."""
        changes, scan = newest.changes, self._scan
        if self._corrupt_keys:
            self._corrupt_keys.difference_update(changes)  # a change may have repaired an unreadable row
        if not (scan.is_running and self._queue.should_filter):
            return self._queue.follow(newest)
        passed = {key: reason for key, reason in changes.items() if not scan.will_visit(key)}
        return self._queue.add_private(passed)

    # -- sending

    @property
    def has_more(self) -> bool:
        queue = self._queue
        return self._owes_final_step or queue.has_waiting or queue.round is not None or self._scan.is_running

    def try_start_due_round(self, keys_max: int) -> bool:
        """Before ``next_step``, start the next round if it is due. Return False if it does not fit."""
        if self._may_set_goal() and self.has_more:
            if not self._queue.try_start_next_round(keys_max):
                return False
            self._set_goal()
        return True

    def is_scan_blocked(self, wall_ms: int, *, has_deadline: bool) -> bool:
        """While expiries are held back, return True if the next step is a page of a scan that must wait.

        A long scan with a deadline waits at its end, so that the wait does not add to its transfer.
        It cannot pass the elements of a set or map, because a renewal does not change their rows.
        """
        if self._phase() is not _DeliveryPhase.SCAN:
            return False
        rows = self._read_page(self._scan.prefix_end)
        is_full = len(rows) >= self._step_rows or sum(stored_bytes(row[1]) for row in rows) >= STEP_BYTES // 2
        may_pass = has_deadline and (is_full or self._position.last_token is not None)
        for key, entry, _ in rows:
            if self._source.expiry_hold.blocks_scan_at(key, entry, wall_ms):
                if is_element(key) or not may_pass:
                    return True
                self._has_omitted_expired = True
        return has_deadline and self._has_omitted_expired and not rows and self._scan.is_at_last_prefix

    def next_step(self, wall_ms: int) -> WatchStep | None:
        """Read the next keys, or return None if there is nothing to send."""
        phase, read = self._phase(), None
        # Taking keys removes them from the round or advances the scan, which may end this phase.
        if phase is _DeliveryPhase.ROUND:
            read = self._take_queued(wall_ms)
            changes = read.changes
        elif phase in (_DeliveryPhase.RESCAN, _DeliveryPhase.SCAN):
            changes = self._take_page(wall_ms)
        elif self._owes_final_step:
            changes = []
        else:
            return None
        if self._source.expiry_hold.is_active:
            poller = self._source.expiry_poller
            changes = [change for change in changes if not poller.try_defer(change.entry, wall_ms)]
            read = None  # it may have other changes than this step
        return self._finish_step(changes, read, wall_ms, read_in=phase)

    def peek_shared(self, keys_max: int) -> QueueRead | None:
        is_busy = self._queue.round is not None or self._owes_final_step or self._corrupt_keys
        if is_busy or self._source.has_unnotified_rows:
            return None
        round_ = self._queue.peek_waiting(keys_max)
        if round_ is None:
            return None
        read = self._source.shared_reads.find(self._target, round_, 0)
        if read is None or read.corrupt_keys or len(read.taken) < len(round_.keys):
            return None
        return read

    def try_adopt(self, step: WatchStep, read: QueueRead) -> bool:
        position = self._position
        if step.token is None or position.last_token is None or not step.is_caught_up:
            return False
        if len(step.changes) > 1 and step.previous_token != position.token():
            return False
        if not position.try_adopt(step.token, read.last_expiry_ms):
            return False
        self._queue.drop_waiting()
        return True

    def current_token(self) -> WatchToken | None:
        """Return an up-to-date token if nothing is left to send, or else None."""
        if self.has_more or not self._may_set_goal():
            return None
        self._position.set_goal()
        self._try_advance_position()
        return self._position.token()

    def _phase(self) -> _DeliveryPhase:
        """Derive the phase from the keys that are left in the round and the scan."""
        if self._queue.round is not None:
            return _DeliveryPhase.ROUND
        if not self._scan.is_running:
            return _DeliveryPhase.CAUGHT_UP
        is_rescan = self._resume_point is not None and self._resume_point.was_delivered(self._scan.next_key)
        return _DeliveryPhase.RESCAN if is_rescan else _DeliveryPhase.SCAN

    def _may_set_goal(self) -> bool:
        # The keys of a large commit are queued in several parts. A goal set in between would cover them all.
        return self._phase() is _DeliveryPhase.CAUGHT_UP and not self._source.has_unnotified_rows

    def _finish_step(
        self, changes: list[KeyUpdate], read: QueueRead | None, wall_ms: int, *, read_in: _DeliveryPhase
    ) -> WatchStep:
        """Attach the tokens to ``changes``. ``read_in`` is the phase before this step, ``_phase()`` after.

        The connection can break in the middle of a step. A scan can then resume after the last key received.
        Any other step must be repeated, so all its changes but the last carry the previous token.
        """
        previous_token = self._position.token() if len(changes) > 1 else None
        self._try_advance_position()
        token = self._position.token()
        # This is False after the last page, when the token is for all keys, or if a corrupt row held it back.
        is_token_at_scan_position = token is not None and token.after == self._scan.next_key
        is_caught_up = self._phase() is _DeliveryPhase.CAUGHT_UP
        if is_caught_up:
            self._owes_final_step = False
        return WatchStep(
            reset_reason="",
            changes=changes,
            token=token,
            is_caught_up=is_caught_up,
            previous_token=previous_token,
            can_resume_mid_step=read_in is _DeliveryPhase.SCAN and is_token_at_scan_position,
            read=read,
            wall_ms=wall_ms,
        )

    def _try_advance_position(self) -> None:
        if self._corrupt_keys:
            return  # the goal covers changes that could not be sent
        match self._phase():
            case _DeliveryPhase.SCAN:
                self._position.reach_goal(for_keys_below=self._scan.next_key)
            case _DeliveryPhase.CAUGHT_UP:
                self._position.reach_goal(for_keys_below=None)

    # -- reading the rows of a step, without those that a resumed client already has

    @property
    def _step_rows(self) -> int:
        return READ_BATCH_ROWS if self.prefers_small_steps else STEP_ROWS

    def _take_queued(self, wall_ms: int) -> QueueRead:
        """Remove one step's worth of keys from this round, and read them unless another watch just has."""
        round_, offset, shared_reads = self._queue.round, self._queue.offset, self._source.shared_reads
        assert round_ is not None
        read = shared_reads.find(self._target, round_, offset)
        if read is None:
            read = self._read_queued(round_, offset, wall_ms)
            shared_reads.add(self._target, round_, offset, read)
        self._queue.advance(len(read.taken))
        self._corrupt_keys.update(read.corrupt_keys)
        self._position.note_expiry(read.last_expiry_ms)
        # If large values filled this step, read only as many rows at once next time as fitted this time.
        is_full = read.size >= STEP_BYTES
        self._batch_rows = min(len(read.changes), READ_BATCH_ROWS) if is_full else READ_BATCH_ROWS
        return read

    def _read_queued(self, round_: DeliveryRound, offset: int, wall_ms: int) -> QueueRead:
        read = QueueRead()
        while offset < len(round_.keys) and len(read.changes) < self._step_rows and read.size < STEP_BYTES:
            keys = round_.keys[offset : offset + self._batch_rows]
            for key, found in zip(keys, self._source.rows.read_many(keys), strict=True):
                if read.size >= STEP_BYTES:
                    break
                reason = round_.reasons[offset]
                offset += 1
                read.taken.append((key, reason))
                if isinstance(found, CorruptRowError | EncodingError):
                    read.corrupt_keys.append(key)
                    continue
                entry, version = found or (None, "")
                if entry is not None:
                    # A value expires without a write, so arrange for the key to be queued at that time.
                    self._source.expiry_poller.track(key, entry)
                read.last_expiry_ms = max((read.last_expiry_ms, *expiries(entry)))
                if self._should_send(entry, reason, wall_ms):
                    is_caused_by_expiry = reason is ChangeReason.EXPIRED
                    is_ttl_only = reason is ChangeReason.RENEWED
                    read.changes.append(KeyUpdate(key, entry, version, is_caused_by_expiry, is_ttl_only))
                    read.size += stored_bytes(entry)
        return read

    def _take_page(self, wall_ms: int) -> list[KeyUpdate]:
        """Advance the scan by one page of its current prefix, and return the updates to send."""
        scan, is_rescan = self._scan, self._phase() is _DeliveryPhase.RESCAN
        interrupted_at = None if self._resume_point is None else self._resume_point.interrupted_at
        end = scan.prefix_end
        if is_rescan and interrupted_at is not None:
            end = min(end, interrupted_at)  # so that ``is_rescan`` holds for the whole page
        rows = self._read_page(end)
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

    def _read_page(self, end: Key) -> Sequence[tuple[Key, Entry, str]]:
        return self._source.rows.scan(
            self._scan.next_key, end, rows_max=self._step_rows, bytes_max=STEP_BYTES, reverse=False
        )

    def _should_send(self, entry: Entry | None, reason: ChangeReason, wall_ms: int) -> bool:
        if reason is ChangeReason.RENEWED:
            return self._target.includes_renewals
        if reason is ChangeReason.MAYBE_CHANGED:
            return entry is not None and self._may_have_missed(entry, wall_ms)
        return True

    def _may_have_missed(self, entry: Entry, wall_ms: int) -> bool:
        assert self._resume_point is not None
        return self._resume_point.may_have_missed(entry, wall_ms)
