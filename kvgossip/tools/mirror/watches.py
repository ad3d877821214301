"""Collects the keys that change on one node, with a watch stream and a polled feed for each key range.

Each stream has a thread. A watch misses no write, or else fails. While the queue is full, the threads stop
reading, which leaves the backlog on the node.

The mirror learns of most changes from the streams, and polls in addition. Unlike a silent stream, a poll
proves that nothing else has changed. Polls alone would not
do, because tombstone garbage collection between two of them can invalidate the token from which the next one
resumes.
"""

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from queue import Empty, Full, Queue
from threading import Event, Thread

from kvgossip.client.errors import RequestError
from kvgossip.client.following.node_health import read_problems
from kvgossip.client.http.connection import Stream
from kvgossip.client.http.request import Request
from kvgossip.client.http.urls import FLAG, prefix_target
from kvgossip.model.ids import Key, Kind, is_collection_key, make_element_key, make_key
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.mirror.comparison import ChangedCollections, KeyRange
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.nodes import Nodes

QUEUED_KEYS_MAX = 20_000
CUTOFFS_MAX = 50_000
SILENCE_S_MAX = 60.0
"""A stream that has missed four heartbeats is stuck."""
DELIVERY_INTERVAL_S = 0.02
"""Under continuous writes, keys are collected for this long, which limits the mirror's request rate."""

_Change = tuple[Key, str, str]
"""The key, the name and the timestamp (or an empty string) of an event."""


class Watches:
    """Raises ``CommandError``. The events of whole sets and maps go to ``collections``."""

    def __init__(self, node: Nodes, ranges: Sequence[KeyRange], collections: ChangedCollections) -> None:
        self._node = node
        self._collections = collections
        self._queue: Queue[_Change] = Queue(QUEUED_KEYS_MAX)
        self._cutoffs: dict[Key, str] = {}
        """The latest timestamp of each set or map below which the node has reported its elements as gone."""
        self._next_delivery_s = 0.0
        self._watches = [_Watch(node, each, self._queue) for each in ranges]

    @property
    def problems(self) -> Sequence[str]:
        """The node's health problems, as its streams have last reported them."""
        return self._watches[0].problems

    def start(self) -> None:
        """Return once every later write in ``ranges`` will be reported, or ``take_keys`` will raise."""
        for watch in self._watches:
            watch.start()
        for watch in self._watches:
            if not watch.opened_or_failed.wait(self._node.timeout_s):
                url = self._node.node_order.first.redacted
                watch.failure = f"{url} sent no watch event in time; if it is a proxy, turn off its buffering"

    def take_keys(self, timeout_s: float) -> list[Key]:
        """Return the changed keys and elements, waiting at most ``timeout_s`` for the first event."""
        for watch in self._watches:
            if watch.failure:
                raise CommandError(watch.failure, ExitCode.UNREACHABLE)
        try:
            first = self._queue.get(timeout=timeout_s)
        except Empty:
            return []
        time.sleep(max(0.0, self._next_delivery_s - time.monotonic()))
        self._next_delivery_s = time.monotonic() + DELIVERY_INTERVAL_S
        keys = set()
        for key, event, timestamp in [first, *(self._queue.get() for _ in range(self._queue.qsize()))]:
            if is_collection_key(key):
                self._add_collection(key, event, cutoff=timestamp)
            else:
                keys.add(key)
        return sorted(keys)

    def close(self) -> None:
        for watch in self._watches:
            watch.cancel()

    def _add_collection(self, collection: Key, event: str, *, cutoff: str) -> None:
        is_ttl_only = event == "renew" or (event == "refresh" and self._cutoffs.get(collection) == cutoff)
        self._collections.add(collection, is_ttl_only=is_ttl_only)
        if not is_ttl_only:
            if len(self._cutoffs) >= CUTOFFS_MAX:
                self._cutoffs.clear()
            self._cutoffs[collection] = cutoff


class _Watch(Thread):
    """Queues the keys and elements of one stream's events, until the stream ends or is cancelled."""

    def __init__(self, node: Nodes, key_range: KeyRange, queue: Queue[_Change]) -> None:
        super().__init__(daemon=True)
        self.opened_or_failed = Event()
        self.failure = ""
        self.problems: Sequence[str] = ()
        self._client = Client(node)
        self._kind = key_range.kind
        target = _watch_target(key_range, {"touches": FLAG})
        self._request = Request("GET", target, is_streamed=True, fail_fast=True, wait_s=SILENCE_S_MAX)
        self._queue = queue
        self._stream: Stream | None = None
        self._is_cancelled = False

    def run(self) -> None:
        failure = f"{self._client.url} ended a watch"
        try:
            with closing(self._client):
                self._read_events()
        except (RequestError, ValueError) as error:
            failure = f"a watch failed: {error}"
        finally:
            self.failure = failure
            self.opened_or_failed.set()

    def cancel(self) -> None:
        self._is_cancelled = True
        if self._stream is not None:
            self._stream.shut_down()

    def _read_events(self) -> None:
        response = self._client.pool.send(self._request)
        self._stream = response.stream
        if self._stream is None:
            raise response.error()
        for event in map(json.loads, self._stream):
            if self._is_cancelled or event["event"] in ("reset", "end"):
                return
            if event["event"] in ("present", "mark"):
                self.problems = event.get("health", ())
            if event["event"] == "present":
                self.opened_or_failed.set()
            elif "key" in event:
                self._enqueue((key_of(self._kind, event), event["event"], event.get("stamp", "")))

    def _enqueue(self, change: _Change) -> None:
        while not self._is_cancelled:
            with suppress(Full):
                self._queue.put(change, timeout=1.0)
                return


class ChangeFeed:
    """Lists the keys and elements of a range that have changed since the last poll, by resuming a watch."""

    def __init__(self, client: Client, key_range: KeyRange) -> None:
        self.token = ""
        self.complete_at_s = 0.0
        """The monotonic time of the last poll that left no backlog on the node."""
        self._client = client
        self._range = key_range

    def poll(self) -> list[Key] | None:
        """Return the next page of changed keys, without waiting. Raises ``CommandError``.

        Return None if the node cannot tell what has changed. The feed then continues from the present.
        """
        started_s = time.monotonic()
        page = self._client.request_json(
            "GET", _watch_target(self._range, {"wait": "0", "token": self.token or None})
        )
        events = page["events"]
        is_caught_up = page["present"]  # this page reaches the node's current state
        # An empty page that does not catch up means that the node lacks writes that the token covers.
        is_node_behind = not events and not is_caught_up
        is_token_invalid = any(event["event"] == "reset" for event in events)
        if is_node_behind or is_token_invalid:
            self.token = self._client.request_json("GET", _watch_target(self._range, {"wait": "0"}))["token"]
            return None
        self.token = page["token"]
        if is_caught_up:
            self.complete_at_s = started_s
        keys = [key_of(self._range.kind, event) for event in events if "key" in event]
        # Successive polls repeat the events of whole sets and maps, which are too costly to act on each time.
        return [key for key in keys if not is_collection_key(key)]


def is_unhealthy(client: Client, prefix: str) -> bool:
    """Ask a node whether its followers should leave. Raises ``CommandError`` if it does not respond."""
    return bool(read_problems(client.request("GET", _watch_target(KeyRange(Kind.KV, prefix), {"wait": "0"}))))


def key_of(kind: Kind, event: Mapping[str, str]) -> Key:
    key = make_key(kind, event["key"].encode())
    element = event.get("member", event.get("field"))
    return key if element is None else make_element_key(key, element.encode())


def _watch_target(key_range: KeyRange, parameters: Mapping[str, object]) -> str:
    """Return the request target that watches a range for changes, without their values."""
    query = {"watch": FLAG, "only-new": FLAG, "keys": FLAG, **parameters}
    return prefix_target(key_range.kind.name.lower(), raw(key_range.prefix), query)
