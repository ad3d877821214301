"""Keeps watches from reporting an expiry while the node is catching up (``node/lifecycle/catch_up.py``).

After a pause or a restart, a value may look expired only because its renewals have not arrived yet. Until the
catch-up ends, the node therefore does not poll for expiries, and the time in new tokens stands still. The
first poll afterwards reports the values that nobody has renewed. Meanwhile::

    a running watch   sends all changes, except those that leave a value expired since the last poll
    a resuming watch  waits if one of its keys expired between its token and the last poll
    a reset           waits, because the client would drop every key that it omits
    a first scan      waits for up to ``FIRST_SCAN_WAIT_MS``, and after that only at a key that looks expired

Reads are not affected, and never return an expired value.
"""

from enum import Enum, auto

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.ids import Key, Kind, is_element, kind_of
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.read_path.view import read_collection_expiry
from kvgossip.node.watches.changes import PENDING_KEYS_MAX
from kvgossip.node.watches.expiry import ExpiryPoller, expiries
from kvgossip.node.watches.target import WatchTarget
from kvgossip.node.write_path.committed_rows import RowReader

FIRST_SCAN_WAIT_MS = 8_000
"""Counted from the start of the catch-up. Clients wait 10 s for their first keys by default, and an
application that follows only its configuration must be able to start during a long catch-up."""


class _Stage(Enum):
    CAUGHT_UP = auto()
    ALL_SCANS_WAIT = auto()
    SCANS_WAIT_AT_EXPIRIES = auto()


class ExpiryHold:
    """The queries apply only while ``is_active``."""

    def __init__(self, poller: ExpiryPoller, rows: RowReader) -> None:
        self.is_active = False
        self._poller = poller
        self._rows = rows
        self._stage = _Stage.CAUGHT_UP

    def update(self, catch_up_started_ms: int | None, now_ms: int) -> bool:
        """Follow the catch-up. Return True if the watches that wait must check again."""
        previous = self._stage
        if catch_up_started_ms is None:
            self._stage = _Stage.CAUGHT_UP
        elif now_ms < catch_up_started_ms + FIRST_SCAN_WAIT_MS:
            self._stage = _Stage.ALL_SCANS_WAIT
        else:
            self._stage = _Stage.SCANS_WAIT_AT_EXPIRIES
        self.is_active = self._stage is not _Stage.CAUGHT_UP
        return self._stage not in (previous, _Stage.ALL_SCANS_WAIT)

    @property
    def blocks_all_scans(self) -> bool:
        return self._stage is _Stage.ALL_SCANS_WAIT

    def blocks_scan_at(self, key: Key, entry: Entry, wall_ms: int) -> bool:
        """Return True if a scan would omit a value that a missing renewal can bring back."""
        if isinstance(entry, LwwRegister) and entry.value is None:
            return entry.touch is not None  # a sweep has removed a value that was being renewed
        expiry = read_collection_expiry(self._rows, key) if is_element(key) else None
        times = expiries(entry) if expiry is None else (*expiries(entry), expiry.at_ms)
        return any(0 < time_ms <= wall_ms for time_ms in times)

    def blocks_resume(self, target: WatchTarget, token: WatchToken) -> bool:
        """Return True if the client may have missed an expiry that no later poll would report."""
        poller = self._poller
        if token.wall_ms >= min(token.expires_ms, poller.notified_until_ms):
            return False
        has_siblings = any(kind_of(prefix) is Kind.MV for prefix in target.prefixes)
        keys = poller.find_expired(token.wall_ms, poller.notified_until_ms, include_earlier=has_siblings)
        if len(keys) > PENDING_KEYS_MAX or not poller.is_index_complete:
            return True  # some keys may be missing
        return target.collection in keys or any(map(target.matches, keys))
