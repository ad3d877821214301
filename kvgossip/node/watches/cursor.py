"""One watch: a client that follows some keys, and is shown what it has not seen.

It is a machine without a world. ``note`` tells it that a key has changed, and ``take`` what to show next.
What is shown is read only then, so a slow client gets the last state of each key and not every step.

A watch first walks through the keys. What changes behind it meanwhile waits, and is shown after the walk.
When nothing waits any more, the client holds what the node holds. That is a mark (``model/tokens/watch_token.py``),
with which the client can go on at any node:

* **The node has seen less than the client,** or others are just removing from it what they had deleted. Then
  it might show an older state of a key, or leave out a delete. So it waits until it has caught up, and if
  that takes too long, begins anew.
* **The node has forgotten something that the client has not seen deleted, or expired.** Then it begins anew.
* **Otherwise** the client is shown what its mark does not cover: of the keys that changed last
  (``node/watches/recent_changes.py``), or by a walk through all of them.

To begin anew means that the client drops what it has. It is told why. An incomplete node postpones that until
its copy is complete, because the client would drop every key that the node has not copied yet.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from itertools import islice
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.model.tokens.checkpoints import Checkpoints
from kvgossip.model.tokens.watch_token import WatchToken, encode_token, token_at
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.gc.horizon_state import GcHorizonState
from kvgossip.node.interface.effects import Now
from kvgossip.node.watches.recent_changes import Recent
from kvgossip.node.write_path.committed_rows import Rows
from kvgossip.node.write_path.group_commit import GroupCommit

STEP_ROWS = 64
STEP_BYTES = 1 << 20
TOGETHER_ROWS = 8
"""Rows that are read at once of the keys that changed."""
WAITING_MAX = 10_000
"""Changed keys that wait for one client. Behind that it is shown what it has not seen by a walk."""
CATCH_UP_MS_MAX = 10_000

LACKING = "this node lacks writes that you have seen"
FORGOTTEN = "tombstones of deleted keys have been garbage-collected since"
EXPIRED = "expired values have been garbage-collected since"
UNKNOWN = "this node no longer has the history to resume from your token"
OTHER = "the token belongs to a watch of other keys"


class News(IntEnum):
    """Why a key waits to be shown."""

    CHANGED = 1
    EXPIRED = 2
    """A value of it has expired."""
    DOUBTFUL = 3
    """The client may have seen it as it is."""
    RENEWED = 4
    """It expires at another time. That is shown only if the target asks for it."""


class Target(NamedTuple):
    """The keys that a client follows: all that start with one of ``prefixes``, which are in order."""

    prefixes: tuple[Key, ...]
    is_key: bool = False
    """True for a single key, which is the only prefix."""
    whole: Key = Key(b"")
    """The key of the set or map whose elements these are; empty if they are none. It is shown, too, when that
    ends or is dropped."""
    shows_renewals: bool = False

    @property
    def scope(self) -> int:
        """Tells this target from others, on every node."""
        return xxh3_64_intdigest(b"\xff".join([*self.prefixes, bytes([self.is_key])]))

    def has(self, key: Key) -> bool:
        if self.is_key:
            return key in self.prefixes
        return key.startswith(self.prefixes) or key == self.whole

    def end_of(self, prefix: Key) -> Key:
        """The least bound above the keys of ``prefix``. No UTF-8 goes on with 255."""
        return Key(prefix + (b"\0" if self.is_key else b"\xff"))


class ShownKey(NamedTuple):
    """What a key holds now. ``entry`` is None if nothing is left of it."""

    key: Key
    entry: Entry | None
    version: str
    has_expired: bool
    is_renewal: bool = False


class Step(NamedTuple):
    """What a client is shown next, in order."""

    anew: str
    """Why the client must drop all that it has before this; empty if it need not."""
    changes: list[ShownKey]
    seen: WatchToken | None
    """What the client has seen after this; None between two marks."""
    is_present: bool
    """True if the client then holds what the node holds."""
    before: WatchToken | None = None
    """What the client has seen until the last change was shown; None if it had no mark before."""
    is_in_order: bool = False
    """True if ``seen`` holds after each change, for the keys up to that one."""

    def tokens(
        self, secret: ClusterSecret, frontier: GcHorizon, last: str, checkpoints: Checkpoints | None = None
    ) -> tuple[list[str], str]:
        """The token that each change leaves the client with, and the one after the step. ``last``: the one
        before it."""
        during = last if self.before is None else encode_token(secret, self.before, frontier, checkpoints)
        each = [during] * len(self.changes)
        if self.seen is None:
            return each, last
        end = encode_token(secret, self.seen, frontier, checkpoints)
        if self.is_in_order:
            begun = encode_token(secret, replace(self.seen, after=Key(b"")), frontier, checkpoints)
            each = [token_at(begun, change.key) for change in self.changes]
        elif each:
            each[-1] = end
        return each, end


@dataclass(slots=True)
class Source:
    """What a watch reads of its node."""

    rows: Rows
    staging: GroupCommit
    frontiers: GcHorizonState
    clock: WallClock
    recent: Recent
    drift_ms_max: int
    traceless_ms: Callable[[int], int]
    """Until when values have expired that may be gone without a trace, at a wall time."""
    find_expired: Callable[[int, int, Kind], Sequence[Key]]
    """The keys with a value that expired between two times, of which at most so many are found. For ``mv``
    there may be others among them."""
    has_dues: Callable[[], bool]
    """False if ``find_expired`` may miss some."""
    note_expiry: Callable[[Key, Entry], None]
    """Tell of this entry when its values expire, also where the store has no due for them."""
    may_reset: Callable[[], bool]
    """False while the node's copy is incomplete."""
    expired_ms: int = 0
    """Watches were told of what had expired by then."""


class Watch:
    """Not for more than one thread. ``on_news`` is called once when there is something to take again."""

    def __init__(
        self,
        source: Source,
        target: Target,
        on_news: Callable[[], None],
        *,
        seen: WatchToken | None,
        anew: str = "",
        now: Now,
    ) -> None:
        """``seen``: what the client has been shown before, by this node or another one. ``anew``: why that is
        of no use."""
        self.target = target
        self._scope = target.scope
        if seen is not None and seen.scope != self._scope:
            seen, anew = None, OTHER
        self._source = source
        self._on_news = on_news
        self._is_idle = False
        self._resumes = seen
        self._gives_up_ms = now.monotonic_ms + CATCH_UP_MS_MAX
        self._anew = ""
        """What the next step says so."""
        self._before: WatchToken | None = None
        """What the client had seen when it came."""
        self._walked = 0
        """How many prefixes the walk has left behind."""
        self._cursor = target.prefixes[0] if target.prefixes else Key(b"")
        self._showing: dict[Key, News] = {}
        self._waiting: dict[Key, News] = {}
        """What changed since ``_showing`` began."""
        self._together_rows = TOGETHER_ROWS
        """How many changed rows are read at once: fewer while values are large."""
        self._clock = NodeClock()
        self._expired_ms = 0
        """Once ``_showing`` is shown, the client has seen all of this clock, and what had expired by then."""
        self._unread: set[Key] = set()
        """Keys whose rows cannot be read. No mark moves on until they are repaired, and so have changed."""
        self._owes_mark = False
        self._expires_ms = 0
        self._last_seen: WatchToken | None = None
        if seen is None:
            self._begin(anew)

    # -- inputs

    @property
    def is_behind(self) -> bool:
        """True while it waits until this node has seen what its client has, or may reset the client."""
        return self._resumes is not None or bool(self._anew)

    def note(self, key: Key, news: News) -> None:
        """A key of the target has changed."""
        if self._resumes is not None or (self._is_walking and key >= self._cursor):
            return  # it will be met on the way
        self._waiting[key] = min(news, self._waiting.get(key, news))
        self._unread.discard(key)
        if len(self._waiting) > WAITING_MAX:
            self._resumes = self._last_seen
            if self._resumes is None:
                self._begin("")
        self.wake()

    def wake(self) -> None:
        if self._is_idle:
            self._is_idle = False
            self._on_news()

    # -- outputs

    def take(self, now: Now) -> Step | None:
        """The next step; None if there is nothing to show until ``on_news`` is called.

        Raises ``CorruptRowError`` if the walk meets a row that cannot be read.
        """
        self._is_idle = False  # whoever asks goes on until there is nothing
        if self._resumes is not None and not self._resume(self._resumes, now):
            self._is_idle = True
            return None
        if self._anew and not self._source.may_reset():
            self._is_idle = True
            return None
        wall_ms = self._source.clock.wall_ms(now)
        if not (self._showing or self._is_walking) and (self._waiting or self._owes_mark):
            self._showing, self._waiting = self._waiting, {}
            self._take_position()
            self._owes_mark = True
        anew, self._anew = self._anew, ""
        is_first = False
        if self._showing:
            changes = self._show_waiting(wall_ms)
        elif self._is_walking:
            is_first = not self._was_shown(self._cursor)
            changes = self._walk_on(wall_ms)
        elif self._owes_mark:
            changes = []
        else:
            self._is_idle = True
            return None
        before = self._needing(self._last_seen) if len(changes) > 1 else None
        seen = self._mark()
        is_present = not (self._showing or self._is_walking)
        self._owes_mark = self._owes_mark and not is_present
        is_in_order = is_first and seen is not None and seen.after == self._cursor
        return Step(anew, changes, seen, is_present, before, is_in_order)

    def mark(self) -> WatchToken | None:
        """What a client that was shown everything has seen by now; None if there is more to show."""
        if self._resumes or self._showing or self._waiting or self._is_walking or self._owes_mark:
            return None
        self._take_position()
        return self._mark()

    def check_invariants(self) -> None:
        has_more = bool(self._showing or self._waiting or self._is_walking or self._owes_mark)
        is_awake = self.is_behind or not (self._is_idle and has_more)
        assert is_awake, "a client is not told that there is something to show"
        assert len(self._waiting) <= WAITING_MAX + 1, "too much waits for one client"
        is_ours = all(self.target.has(key) for key in (*self._showing, *self._waiting))
        assert is_ours, "a client would be shown keys that it does not follow"

    # -- details

    @property
    def _is_walking(self) -> bool:
        return self._walked < len(self.target.prefixes)

    def _begin(self, why: str) -> None:
        self._anew, self._before, self._last_seen = why, None, None
        self._showing.clear()
        self._waiting.clear()
        self._unread.clear()
        self._walk_from(Key(b""))
        self._expires_ms = 0

    def _walk_from(self, key: Key) -> None:
        """Walk through the keys of the target from ``key`` on."""
        prefixes, end_of = self.target.prefixes, self.target.end_of
        self._walked = sum(end_of(prefix) <= key for prefix in prefixes)
        self._cursor = max(prefixes[self._walked], key) if self._is_walking else key
        self._owes_mark = True
        self._take_position()

    def _take_position(self) -> None:
        self._clock, self._expired_ms = self._source.staging.committed_clock, self._source.expired_ms

    def _mark(self) -> WatchToken | None:
        """What the client has seen now. Between two marks it is that of the last one, and the node at which
        it goes on must have what was shown since."""
        after, before = self._cursor if self._is_walking else None, self._before
        is_behind = (  # of the keys behind the cursor the client has seen less
            after is not None and before is not None and (before.after is None or after < before.after)
        )
        if not (self._showing or self._unread or is_behind):
            self._last_seen = WatchToken(self._scope, self._clock, self._expired_ms, self._expires_ms, after)
        return self._needing(self._last_seen)

    def _needing(self, seen: WatchToken | None) -> WatchToken | None:
        """This mark for a client that may have been shown anything that this node has now."""
        clock = self._source.staging.committed_clock
        return seen if seen is None or seen.clock is clock else replace(seen, needed=clock)

    def _resume(self, seen: WatchToken, now: Now) -> bool:
        """Go on where the client is. False if this node must catch up first."""
        source = self._source
        is_judged = source.frontiers.is_judged
        if is_judged or not source.staging.committed_clock.includes(seen.needed or seen.clock):
            if now.monotonic_ms < self._gives_up_ms or not source.may_reset():
                return False
            self._resumes = None
            self._begin(FORGOTTEN if is_judged else LACKING)
            return True
        self._resumes = None
        frontier, since_ms = source.frontiers.effective, seen.wall_ms - source.drift_ms_max
        if not seen.clock.includes(frontier.seen):
            self._begin(FORGOTTEN)
        elif since_ms < min(seen.expires_ms, source.traceless_ms(source.clock.wall_ms(now))):
            self._begin(EXPIRED)
        else:
            self._go_on(seen, since_ms)
        return True

    def _go_on(self, seen: WatchToken, since_ms: int) -> None:
        self._before = self._last_seen = seen
        self._expires_ms = seen.expires_ms
        self._showing.clear()
        self._waiting.clear()
        recent = self._source.recent.since(seen.clock)
        told_ms = self._source.expired_ms  # by a clock that was ahead the client was told of more
        kind = Kind.MV if any(kind_of(prefix) is Kind.MV for prefix in self.target.prefixes) else Kind.KV
        expired = (
            self._source.find_expired(min(since_ms, told_ms), max(seen.wall_ms, told_ms), kind)
            if seen.expires_ms
            else ()
        )
        misses_some = since_ms < seen.expires_ms and not self._source.has_dues()
        if recent is None or misses_some or len(recent) + len(expired) > WAITING_MAX:
            self._walk_from(Key(b""))
            if self.target.whole:  # its row is none of those that are walked over
                self._showing[self.target.whole] = News.DOUBTFUL
            return
        of_expired = News.EXPIRED if kind is Kind.KV else News.DOUBTFUL
        for news, keys in ((News.DOUBTFUL, recent), (of_expired, expired)):
            for key in keys:
                if self.target.has(key) and (seen.after is None or key < seen.after):
                    self._showing[key] = news
        self._walk_from(Key(b"\xff") if seen.after is None else seen.after)

    def _show_waiting(self, wall_ms: int) -> list[ShownKey]:
        changes: list[ShownKey] = []
        size = 0
        while self._showing and len(changes) < STEP_ROWS and size < STEP_BYTES:
            keys = list(islice(self._showing, self._together_rows))
            for key, found in zip(keys, self._source.rows.read_many(keys), strict=True):
                if size >= STEP_BYTES:
                    break
                news = self._showing.pop(key)
                if isinstance(found, CorruptRowError | EncodingError):
                    self._unread.add(key)
                    continue
                entry, version = found or (None, "")
                if entry is not None:
                    self._source.note_expiry(key, entry)
                is_known = news is News.RENEWED or (
                    news is News.DOUBTFUL and (entry is None or not self._is_unseen(entry, wall_ms))
                )
                if news is News.RENEWED and self.target.shows_renewals:
                    changes.append(ShownKey(key, entry, version, has_expired=False, is_renewal=True))
                    size += _size_of(entry)
                if is_known:
                    self._expires_ms = max(self._expires_ms, *expiries(entry), 0)
                else:
                    changes.append(self._show(key, entry, version, wall_ms, has_expired=news is News.EXPIRED))
                    size += _size_of(entry)
        self._together_rows = TOGETHER_ROWS if size < STEP_BYTES else min(len(changes), TOGETHER_ROWS)
        return changes

    def _walk_on(self, wall_ms: int) -> list[ShownKey]:
        end, before = self.target.end_of(self.target.prefixes[self._walked]), self._before
        was_shown, border = self._was_shown(self._cursor), None if before is None else before.after
        if was_shown and border is not None and border < end:
            end = border  # so a step has only keys that were shown, or none of them
        rows = self._source.rows.scan(
            self._cursor, end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES, reverse=False
        )
        changes = []
        for key, entry, version in rows:
            self._source.note_expiry(key, entry)
            if self._is_unseen(entry, wall_ms) if was_shown else entry.live(wall_ms):
                changes.append(self._show(key, entry, version, wall_ms, has_expired=False))
        if rows:
            self._cursor = Key(rows[-1][0] + b"\0")
        elif end == border:
            self._cursor = end
        else:
            self._walked += 1
            if self._is_walking:
                self._cursor = self.target.prefixes[self._walked]
        return changes

    def _was_shown(self, key: Key) -> bool:
        """True if the client had been shown all around ``key`` when it came."""
        before = self._before
        return before is not None and (before.after is None or key < before.after)

    def _is_unseen(self, entry: Entry, wall_ms: int) -> bool:
        """True if the client has not seen a write of the entry, or saw it before or after a value expired."""
        before = self._before
        assert before is not None
        since_ms = before.wall_ms - self._source.drift_ms_max
        return not before.clock.covers_all(entry.value_dots()) or any(
            min(since_ms, wall_ms) < expires_ms <= max(before.wall_ms, wall_ms)
            for expires_ms in expiries(entry)
        )

    def _show(
        self, key: Key, entry: Entry | None, version: str, wall_ms: int, *, has_expired: bool
    ) -> ShownKey:
        if entry is not None:
            self._expires_ms = max(self._expires_ms, *expiries(entry), 0)
        return ShownKey(key, entry, version, has_expired)


def expiries(entry: Entry | None) -> tuple[int, ...]:
    """When the values of an entry expire; 0 for those that do not."""
    if entry is None:
        return ()
    if isinstance(entry, LwwRegister):
        return () if entry.value is None else (entry.value.expires_ms,)
    if isinstance(entry, CollectionExpiry):
        return (entry.end.at_ms,)
    if isinstance(entry, CounterEntry):
        return (*expiries(entry.plain), 0 if entry.end is None else entry.end.at_ms)
    return tuple(sibling.value.expires_ms for sibling in entry.siblings if sibling.value is not None)


def _size_of(entry: Entry | None) -> int:
    if entry is None:
        return 0
    if isinstance(entry, CounterEntry):
        return _size_of(entry.plain)
    if isinstance(entry, CollectionExpiry):
        return 0
    if isinstance(entry, LwwRegister):
        return 0 if entry.value is None else len(entry.value.body)
    return sum(len(sibling.value.body) for sibling in entry.siblings if sibling.value is not None)
