"""The state machine of one watch.

The node calls ``notify`` with changed keys, and the connection calls ``take`` for the next step::

    from        to          when
    (start)     Streaming   the client has no state
    (start)     Resuming    the client presents a token
    (start)     Resetting   the client's token cannot be decoded, or is for another target
    Resuming    Streaming   this node has all writes that the client has seen
    Resuming    Resetting   it does not get them in time, or has garbage-collected what the client missed
    Resetting   Streaming   this node has a full copy of the data, so the reset is sent
    Streaming   Resuming    the client is so slow that its queue overflows, or memory runs short
    Streaming   Resetting   expired elements of the watched set or map have become live again

A scan or a reset may also be *held* while the node catches up with its peers (``expiry_hold``).
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.watches.changes import PENDING_KEYS_MAX, ChangeReason
from kvgossip.replica.watches.delivery import ClientPosition, WatchDelivery, WatchStep
from kvgossip.replica.watches.queues import ChangeLog, Segment, WatchQueue
from kvgossip.replica.watches.resume import (
    RESET_EXPIRY_UNDONE,
    RESET_OTHER_TARGET,
    CutoffChange,
    compare_cutoff,
    find_reason_to_reset,
    find_reason_to_wait,
)
from kvgossip.replica.watches.shared_reads import QueueRead
from kvgossip.replica.watches.source import WatchSource
from kvgossip.replica.watches.target import WatchTarget

CATCH_UP_MS_MAX = 10_000
"""How long a resuming watch waits for this node to catch up with the client before it resets."""


@dataclass(frozen=True, slots=True)
class Resuming:
    """Waiting for this node to receive all writes that the client has seen."""

    token: WatchToken


@dataclass(frozen=True, slots=True)
class Resetting:
    """About to tell the client to discard its state, once this node has a full copy to replace it."""

    reason: str


class Streaming:
    """Delivering the existing keys, and then the changed ones."""


class Watch:
    """One client's watch. It is not thread-safe.

    After ``take`` has returned None, ``on_update`` is called once when there is more to deliver.
    """

    def __init__(
        self,
        source: WatchSource,
        target: WatchTarget,
        log: ChangeLog,
        on_update: Callable[[], None],
        *,
        on_behind: Callable[[Watch], None],
        token: WatchToken | None,
        reset_reason: str = "",
        scan_wait_ms: int | None = None,
        now: Now,
    ) -> None:
        """Start a watch, or resume from ``token``, which any node may have issued.

        ``reset_reason`` says why the token that the client presented was unusable. ``on_behind`` is
        called when the watch has dropped its queue, after which it may have to wait for this node.
        """
        self.target = target
        self._is_new = token is None and not reset_reason
        self._scan_deadline_ms = None if scan_wait_ms is None else now.monotonic_ms + scan_wait_ms
        if token is not None and token.scope != target.scope:
            token, reset_reason = None, RESET_OTHER_TARGET
        self._source = source
        self._on_update = on_update
        self._on_behind = on_behind
        self._is_idle = False
        self.is_held = False
        """True if the watch delivers nothing until ``release``, because the node is catching up."""
        self._state: Resuming | Resetting | Streaming = Streaming() if token is None else Resuming(token)
        self._catch_up_deadline_ms = now.monotonic_ms + CATCH_UP_MS_MAX
        self._position = ClientPosition(source, target, log)
        self.queue = WatchQueue(log)
        self._delivery = WatchDelivery(source, target, self._position, self.queue)
        if token is None:
            self._restart(reset_reason)

    # -- inputs

    @property
    def is_behind(self) -> bool:
        """True while the watch waits for this node to catch up with the client, or to get a full copy."""
        return not (isinstance(self._state, Streaming) or self.is_held)

    def may_wait(self, now: Now) -> bool:
        """Return False if the client needs its first keys now, even if the node is catching up."""
        return self._scan_deadline_ms is None or now.monotonic_ms < self._scan_deadline_ms

    def notify(self, newest: Segment) -> None:
        """Queue the changes that were just appended to the target's log."""
        if isinstance(self._state, Resuming):
            return  # the keys will be read anyway
        if self._delivery.add_to_next_round(newest) > PENDING_KEYS_MAX:
            self.drop_queue()
        self.wake()

    def note_expiry(self, expires_ms: int) -> None:
        """Make future tokens cover a value that expires at this time."""
        self._position.note_expiry(expires_ms)

    def drop_queue(self) -> None:
        """Stop queuing for a slow client, and proceed as if it had reconnected with its last token."""
        if isinstance(self._state, Resetting):
            self._restart(self._state.reason)
        elif self._position.last_token is None:
            self._restart(reset_reason="")
        else:
            self._state = Resuming(self._position.last_token)
            self.queue.clear()
            self._on_behind(self)

    def release(self, *, may_miss_expiries: bool) -> None:
        """Continue if the watch was held. ``may_miss_expiries`` makes it check whether it needs a reset."""
        was_held, self.is_held = self.is_held, False
        # This also gives a scan that has yet to begin a current goal.
        if (was_held or may_miss_expiries) and not isinstance(self._state, Resuming):
            self.drop_queue()
        if self.is_behind:
            self._on_behind(self)
        self.wake()

    def wake(self) -> None:
        if self._is_idle:
            self._is_idle = False
            self._on_update()

    # -- outputs

    @property
    def cutoff(self) -> Timestamp:
        """In a watch of a set or map, the client considers elements with lower timestamps expired."""
        return self._position.cutoff

    def take(self, now: Now, *, is_memory_scarce: bool = False) -> WatchStep | None:
        """Return the next step, or None if there is nothing to deliver until ``on_update`` is called.

        Steps are smaller while memory is scarce, because a client that stalls holds on to its last one.
        Raises ``CorruptRowError`` if the scan hits a corrupt row.
        """
        self._delivery.prefers_small_steps = is_memory_scarce
        self._is_idle = False  # the caller continues until it gets None
        step = self._next_step(now)
        self._is_idle = step is None
        if step is not None and step.is_caught_up:
            self._scan_deadline_ms = None
        return step

    def peek_shared(self) -> QueueRead | None:
        """Return another watch's read of all the keys that this one has yet to deliver, if there is one."""
        return self._delivery.peek_shared(PENDING_KEYS_MAX) if isinstance(self._state, Streaming) else None

    def try_adopt(self, step: WatchStep, read: QueueRead, wall_ms: int) -> bool:
        """Count another watch's ``step`` as taken and become idle, if ``take`` would return an equal one.

        ``read`` must be the origin of the step, and just have been returned by ``peek_shared``.
        """
        if self.target.collection:
            cutoff = self._position.cutoff
            comparison = compare_cutoff(self._source, self.target.collection, cutoff, wall_ms)
            if comparison != (CutoffChange.NOTHING_TO_REPORT, cutoff):
                return False
        self._is_idle = self._delivery.try_adopt(step, read)
        return self._is_idle

    def try_idle(self) -> bool:
        """Return True if nothing is queued, in which case ``on_update`` will be called. Reads no rows."""
        self._is_idle = not (self.is_behind or self._delivery.has_more)
        return self._is_idle

    def current_token(self) -> WatchToken | None:
        """Return an up-to-date token if nothing is left to deliver, or else None."""
        return None if isinstance(self._state, Resuming) else self._delivery.current_token()

    def check_invariants(self) -> None:
        if self._is_idle and self._delivery.has_more:
            is_blocked = self.is_behind or self.is_held or self._source.has_unnotified_rows
            assert is_blocked, "a watch with pending changes was not woken"
        assert all(map(self.target.matches, self.queue.keys())), "a watch has queued keys outside its target"

    # -- transitions

    def _next_step(self, now: Now) -> WatchStep | None:
        if self.is_held:
            return None
        if isinstance(self._state, Resuming) and not self._try_resume(self._state.token, now):
            return None
        source = self._source
        wall_ms, is_catching_up = source.clock.wall_ms(now), source.expiry_hold.is_active
        # Otherwise a changed element would reveal that its set or map looks expired.
        shown_ms = min(wall_ms, source.expiries_notified_until_ms) if is_catching_up else wall_ms
        if self.target.collection:
            self._check_collection_expiry(shown_ms)
        # A session waits with a watch of no keys.
        if is_catching_up and self.target.prefixes and self.may_wait(now):
            self.is_held = isinstance(self._state, Resetting) or self._delivery.is_scan_blocked(
                wall_ms, has_deadline=self._scan_deadline_ms is not None
            )
            if self.is_held:
                return None
        if isinstance(self._state, Resetting):
            return self._try_reset(self._state.reason, wall_ms)
        if not self._delivery.try_start_due_round(PENDING_KEYS_MAX):
            self.drop_queue()
            return self._next_step(now)
        step = self._delivery.next_step(wall_ms)
        return step._replace(wall_ms=shown_ms) if is_catching_up and step is not None else step

    def _try_resume(self, token: WatchToken, now: Now) -> bool:
        """Resume from ``token`` or reset the client. Return False if this node must catch up first.

        If the node does not catch up in time, its reason to wait becomes the reason for a reset.
        """
        reason_to_wait = find_reason_to_wait(self._source, token)
        has_time_left = now.monotonic_ms < self._catch_up_deadline_ms
        if reason_to_wait and (has_time_left or not self._source.may_reset()):
            return False
        reset_reason = reason_to_wait or find_reason_to_reset(self._source, self.target, token, now)
        if reset_reason:
            self._restart(reset_reason)
        else:
            source = self._source
            if source.expiry_hold.is_active and token.wall_ms < token.expires_ms:
                source.expiry_poller.rewind(token.wall_ms)
                source.expiries_notified_until_ms = source.expiry_poller.notified_until_ms
            self._state = Streaming()
            self._delivery.resume_from(token, round_keys_max=PENDING_KEYS_MAX)
        return True

    def _try_reset(self, reason: str, wall_ms: int) -> WatchStep | None:
        """Send the reset together with the first keys, unless this node is still copying the data."""
        if not self._source.may_reset():
            return None  # the client would lose the keys that have not been copied yet
        self._state = Streaming()
        step = self._delivery.next_step(wall_ms)
        assert step is not None  # a scan has at least one step
        return step._replace(reset_reason=reason)

    def _check_collection_expiry(self, wall_ms: int) -> None:
        """Tell the client if a TTL from another node has revived or expired elements of its set or map."""
        collection, position = self.target.collection, self._position
        change, position.cutoff = compare_cutoff(self._source, collection, position.cutoff, wall_ms)
        client_has_elements = position.last_token is not None
        if change is CutoffChange.EXPIRY_UNDONE:
            self._restart(RESET_EXPIRY_UNDONE)  # only a new scan finds the revived elements
        elif change is CutoffChange.EXPIRY_REVEALED and client_has_elements:
            # Some of them expired under a TTL of which the client never heard. One event covers them all.
            self.queue.add_to_round(collection, ChangeReason.EXPIRED)

    def _restart(self, reset_reason: str) -> None:
        """Scan the target from the beginning. A nonempty ``reset_reason`` is sent to the client."""
        if reset_reason and not self._is_new:
            self._scan_deadline_ms = None  # the client has keys to lose
        self._state = Resetting(reset_reason) if reset_reason else Streaming()
        self._delivery.restart()
