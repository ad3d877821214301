"""Decides which files of ``kvgossip watch --files`` came from the cluster that now serves the watch.

Another cluster lacks their keys without ever having deleted them, so only their own may remove them. Whenever
the watch starts over, the cluster that serves it counts as a new ``Origin``. An earlier origin turns out to
be the same cluster if any of these holds:

* It has the same cluster ID, which survives a restore from a backup and a change of the secret.
* The node sends a key with the ETag that its file has, and so has the very same write. This survives a merge,
  in which one of the clusters loses its ID.
* The node has all writes that the origin's watch token covers. This works when no key is left unchanged.

Releases up to 0.5.0 recorded none of this. Their files are compared with the keys that were written before
them: at least one such key must match its file, and none may lack its file or differ from it.
"""

from contextlib import closing, suppress
from urllib.parse import quote

from kvgossip.client.errors import RequestError
from kvgossip.client.following.subscription import Event
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.watch.file_sync import UNRECORDED, DirectoryMirror, Origin

QUERY_TIMEOUT_S = 5.0
CLOCK_SKEW_MS = 500
"""The tolerance when the timestamp of a key is compared with the modification time of a file."""

_COLLECTED = "garbage-collected since"
"""How the reason of a reset ends if the node has the token's writes."""


class OriginTracker:
    """Keeps ``files.origin`` up to date. Pass it each event before the event changes the files."""

    def __init__(self, files: DirectoryMirror, nodes: Nodes, target: str, *, accepts_source: bool) -> None:
        """With ``accepts_source``, all files count as having come from the first cluster that responds."""
        self._files = files
        self._nodes = nodes
        self._target = target
        self._accepts_source = accepts_source
        self.node = nodes
        self._connection: Event | None = None
        """The ``connected`` event, until it is clear whether the node resumes the watch."""
        self._is_token_outdated = False
        self._unrecorded_until_ms = files.last_modified_ms(UNRECORDED)
        self._comparisons: set[bool] = set()
        """Whether the older keys matched the files of an unrecorded origin, since the watch started over."""

    def handle_event(self, kind: str, event: Event, token: str) -> None:
        if kind == "connected":
            self._connection = event
            self.node = self._nodes.only(event["url"])
            return
        if self._connection is not None:
            if kind == "mark":  # the node may still be waiting for the writes that the token covers
                return
            self._identify(self._connection["cluster_id"], starts_over=kind == "reset")
            self._connection = None
        if kind == "present":
            self._recognize_origins()
        # The token of an empty cluster covers no writes, so it would be valid in every cluster.
        is_first_token = kind == "put" and not self._files.origin.token
        is_caught_up = kind == "present" or (kind == "mark" and self._is_token_outdated)
        if is_first_token or (is_caught_up and self._files.origin.token):
            self._files.update_origin(token=token)
        self._is_token_outdated = kind not in ("present", "mark")

    def compare(self, key_suffix: str, event: Event, value: bytes) -> None:
        """Look for evidence in a ``put`` event."""
        record = self._files.record_of(key_suffix)
        if record is not None and record.origin != UNRECORDED:
            if record.etag and record.etag == event.get("etag"):
                self._files.merge_origin(record.origin)
        elif self._unrecorded_until_ms and "stamp" in event:
            written_ms = int(event["stamp"].partition(".")[0])
            content, modified_ms = self._files.read(key_suffix)
            if content == value and written_ms <= modified_ms + CLOCK_SKEW_MS:
                self._comparisons.add(True)
            elif content != value and written_ms < self._unrecorded_until_ms - CLOCK_SKEW_MS:
                self._comparisons.add(False)

    def _identify(self, cluster_id: str, *, starts_over: bool) -> None:
        """Note the cluster of a new connection. A node that resumes the watch has the writes of the files."""
        if starts_over or not self._files.origin.token:
            self._files.start_origin()
            self._comparisons.clear()
        self._files.update_origin(cluster_id=cluster_id)
        for number, origin in self._files.other_origins().items():
            if self._accepts_source or (cluster_id and origin.cluster_id == cluster_id):
                self._files.merge_origin(number)
        self._accepts_source = False

    def _recognize_origins(self) -> None:
        for number, origin in self._files.other_origins().items():
            is_same = self._comparisons == {True} if number == UNRECORDED else self._has_writes_of(origin)
            if is_same:
                self._files.merge_origin(number)

    def _has_writes_of(self, origin: Origin) -> bool:
        if not origin.token:
            return False
        page = self._query(f"{self._target}&keys&wait=1&token={quote(origin.token)}")
        events = page.get("events", [])
        if events and events[0]["event"] == "reset":
            return str(events[0]["reason"]).endswith(_COLLECTED)
        return bool(events or page.get("present"))  # a node that lacks the writes sends nothing

    def _query(self, target: str) -> Event:
        """Return the node's JSON response, or an empty object after any failure."""
        client = Client(self.node.with_timeout(QUERY_TIMEOUT_S))
        with closing(client), suppress(CommandError, RequestError):
            client.reload_credentials()
            return client.request_json("GET", target)
        return {}
