"""Converts watch events into key changes, without duplicates or gaps.

A node may reset a watch and resend every key, for example after the client was disconnected for a long time.
The tracker remembers the ETag that it last reported for each key, so it reports only the keys that differ. A
key that is not resent before ``present`` has been deleted, unless the resend is partial.
"""

from kvgossip.client.entry import Change, Entry
from kvgossip.client.errors import RequestError, Unavailable
from kvgossip.client.following.subscription import Event, Subscription
from kvgossip.client.http.request import ClientOperation, Request, describe_problem
from kvgossip.client.http.urls import FLAG, prefix_target, read_prefix_text
from kvgossip.client.log import log


class ChangeTracker(Subscription[Change]):
    """A watch of the ``kv`` keys under a prefix, which produces ``Change`` items."""

    def __init__(self, prefix: str, *, only_new: bool = False, token: str = "") -> None:
        """With ``only_new``, the keys that already exist are tracked, but are not reported as changes."""
        self.prefix = read_prefix_text(prefix)
        super().__init__(prefix_target("kv", self.prefix, {"watch": FLAG}), token)
        self.etags: dict[str, str] = {}
        """The ETag of the last reported version of each key."""
        self.has_initial_keys = False
        """Whether all keys that existed when the watch started have arrived."""
        self.skips_initial_keys = only_new
        self._keys_since_reset: set[str] | None = None
        """The keys received since the last reset, or None if no full resend is in progress."""
        self._has_doubts = False
        self._needs_doubted_keys = False

    @property
    def has_copy(self) -> bool:
        return bool(self.etags)

    @property
    def has_earlier_keys(self) -> bool:
        return bool(self.etags)

    @property
    def needs_full_resend(self) -> bool:
        return self._needs_doubted_keys or super().needs_full_resend

    @property
    def is_complete(self) -> bool:
        """Whether all keys have arrived, and no resend is due or in progress."""
        return self.has_initial_keys and not self._has_doubts and self._keys_since_reset is None

    @property
    def durable_token(self) -> str:
        """The token for another process, which could not finish a resend by deleting the keys left out."""
        return self.token if self._keys_since_reset is None else ""

    def doubt(self, key: str) -> None:
        """Note that the caller has dropped ``key`` because the TTL that it was sent has run out.

        The key may have been renewed without an event, and a resumed watch would then never mention it. In
        that case, all keys are requested again, once a node has shown that it has the token's writes.
        """
        self.etags[key], self._has_doubts = "", True  # an empty ETag matches nothing

    def request(self) -> Request:
        self._needs_doubted_keys = False
        # Without a resume token, the node sends every key, just as after a reset.
        if not self.token:
            self._keys_since_reset = set()
        operation = ClientOperation("watch", "kv", self.prefix, token=self.token)
        return super().request()._replace(must_be_from_node=True, operation=operation)

    def handle_line(self, line: bytes | Event) -> list[Change]:
        if isinstance(line, bytes) and not line.endswith(b"\n"):
            return []  # a truncated line: the connection broke, and a proxy hid the failure
        is_skipped = self.skips_initial_keys
        changes = super().handle_line(line)
        if self._needs_doubted_keys:
            self.token, self.has_ended = "", True
        return [] if is_skipped else changes

    def should_drop_token(self, error: RequestError) -> bool:
        """Whether a node cannot use the token, or it is too long for a node or a proxy."""
        return getattr(error, "problem", "") == "bad-token" or getattr(error, "status", 0) in (414, 431)

    def log_outage(self, error: RequestError) -> None:
        log.warning("the watch of %r was interrupted and keeps retrying: %s", self.prefix, error)

    def log_other_cluster(self) -> None:
        log.warning(
            "keeping the last keys of %r, because the node has none and seems to belong to another cluster."
            " Correct the URL or the node's data directory. To follow that cluster, write a key under the"
            " prefix, or restart the program without its cache file",
            self.prefix,
        )

    def log_move(self, message: str) -> None:
        log.info("the watch of %r: %s", self.prefix, message)

    def log_unhealthy_node(self, message: str) -> None:
        log.warning("the watch of %r: %s", self.prefix, message)

    def _handle_event(self, event: Event) -> list[Change]:
        kind = event["event"]
        if kind == "end" and "problem" in event:
            raise Unavailable(describe_problem(event["problem"]), status=503)
        if kind == "reset":
            self._keys_since_reset = set()
        elif kind == "present":
            self.has_initial_keys = True
            was_resumed = self._keys_since_reset is None
            self._needs_doubted_keys = self._has_doubts and was_resumed and "" in self.etags.values()
            self._has_doubts = self._needs_doubted_keys
            return self._delete_keys_not_resent()
        elif kind not in ("mark", "end"):
            return self._track_change(event["key"], event if kind == "put" else None)
        return []

    def _track_change(self, key: str, event: Event | None) -> list[Change]:
        if event is None:
            return [Change(key, None)] if self.etags.pop(key, None) is not None else []
        if self._keys_since_reset is not None:
            self._keys_since_reset.add(key)
        # An embedded node passes an Entry directly.
        entry = event["entry"] if "entry" in event else Entry.of_json(key, event)
        if self.etags.get(key) == entry.etag:
            return []
        self.etags[key] = entry.etag
        return [Change(key, entry)]

    def _delete_keys_not_resent(self) -> list[Change]:
        resent_keys, self._keys_since_reset = self._keys_since_reset, None
        if resent_keys is None or self.is_partial:
            return []
        deleted_keys = [key for key in self.etags if key not in resent_keys]
        for key in deleted_keys:
            del self.etags[key]
        return [Change(key, None) for key in deleted_keys]
