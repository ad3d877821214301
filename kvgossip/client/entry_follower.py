"""A follower for integrations that decode values themselves and report outages, such as OpenFeature."""

import os
from collections.abc import Callable
from typing import Any, NamedTuple

from kvgossip.client.client import Client
from kvgossip.client.entry import Change, Entry
from kvgossip.client.errors import RequestError
from kvgossip.client.following.follower import Follower
from kvgossip.client.following.subscription import ReconnectPolicy


class RawEntry(NamedTuple):
    """An entry whose value has not been decoded."""

    entry: Entry

    def __repr__(self) -> str:
        """Omit the ETag, so that rewriting the same value is not a change.

        A follower compares the ``repr`` of the old and the new value to decide whether to call ``on_change``.
        """
        return repr((self.entry.body, self.entry.type))


class EntryFollower(Follower):
    """Maps each key to its ``RawEntry``, and reports the state of its watch stream to ``on_state``.

    Once the initial keys have arrived, ``on_state`` is called with None after every event. When the stream
    fails, it is called with the error. ``cache_file`` is the path of an optional copy on disk.
    """

    def __init__(
        self,
        client: Client,
        prefix: str,
        cache_file: str | os.PathLike[str] | None,
        on_change: Callable[[str, Any], object],
        on_state: Callable[[EntryFollower, RequestError | None], None],
    ) -> None:
        self._on_state = on_state
        super().__init__(client._pool, prefix, on_change=on_change, cache_file=cache_file, wait_s=0)

    @property
    def is_interrupted(self) -> bool:
        return self._last_error is not None

    def restart_if_forked(self) -> None:
        """Start this process's reader now. Unlike a read, this does not wait for it."""
        self._restart_if_forked()

    def _decode(self, name: str, entry: Entry) -> RawEntry:
        return RawEntry(entry)

    def _apply(self, changes: list[Change]) -> None:
        super()._apply(changes)
        if self._tracker.has_initial_keys:
            self._on_state(self, None)

    def _on_interrupted(self, reconnect_policy: ReconnectPolicy, error: RequestError | None) -> float:
        pause_s = super()._on_interrupted(reconnect_policy, error)
        if self._last_error is not None:
            self._on_state(self, self._last_error)
        return pause_s
