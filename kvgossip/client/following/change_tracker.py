"""What a watch says, as changes of the keys: each one once, and none is missed.

A node may begin anew (``reset``), for example because the client was away for long. Then it shows everything
again. The mirror knows which versions it has shown, so only what differs is a change, and what is not shown
again has been deleted.
"""

import logging

from kvgossip.client.entry import Change, Entry
from kvgossip.client.errors import RequestError, Unavailable
from kvgossip.client.following.subscription import Event, Subscription
from kvgossip.client.http.operation import Operation
from kvgossip.client.http.request import Request, describe_problem
from kvgossip.client.http.urls import FLAG, prefix_target, read_prefix_text

_log = logging.getLogger("kvgossip.client")


class Mirror(Subscription[Change]):
    def __init__(self, prefix: str, *, only_new: bool = False, token: str = "") -> None:
        """With ``only_new``, the keys that the first node holds are remembered, but are not changes."""
        self.prefix = read_prefix_text(prefix)
        super().__init__(prefix_target("kv", self.prefix, {"watch": FLAG}), token)
        self.etags: dict[str, str] = {}
        """The version of each key that was told last."""
        self.is_present = False
        """Whether everything has come that the first node held."""
        self._only_new = only_new
        self._again: set[str] | None = None
        """The keys that were shown since a node began anew; None if all of ``etags`` are so."""

    def request(self) -> Request:
        if not self.token:
            self._again = set()
        operation = Operation("watch", "kv", self.prefix, token=self.token)
        return super().request()._replace(must_be_from_node=True, operation=operation)

    def take(self, line: bytes | Event) -> list[Change]:
        if isinstance(line, bytes) and not line.endswith(b"\n"):
            return []  # a connection broke in the middle, and a proxy has hidden that
        is_skipped = self._only_new and not self.is_present
        changes = super().take(line)
        return [] if is_skipped else changes

    def should_drop_token(self, error: RequestError) -> bool:
        """Whether a node cannot use the token, or it is too long for a node or a proxy."""
        return getattr(error, "problem", "") == "bad-token" or getattr(error, "status", 0) in (414, 431)

    def log_outage(self, error: RequestError) -> None:
        _log.warning("the watch of %r was interrupted and keeps retrying: %s", self.prefix, error)

    def _items_of(self, event: Event) -> list[Change]:
        kind = event["event"]
        if kind == "end" and "problem" in event:
            raise Unavailable(describe_problem(event["problem"]), status=503)
        if kind == "reset":
            self._again = set()
        elif kind == "present":
            self.is_present = True
            return self._drop_unseen()
        elif kind not in ("mark", "end"):
            return self._change(event["key"], event if kind == "put" else None)
        return []

    def _change(self, key: str, event: Event | None) -> list[Change]:
        if event is None:
            return [Change(key, None)] if self.etags.pop(key, None) is not None else []
        if self._again is not None:
            self._again.add(key)
        entry = (
            event["entry"] if "entry" in event else Entry.of_json(key, event)
        )  # an embedded node sends one
        if self.etags.get(key) == entry.etag:
            return []
        self.etags[key] = entry.etag
        return [Change(key, entry)]

    def _drop_unseen(self) -> list[Change]:
        again, self._again = self._again, None
        if again is None:
            return []
        gone = [key for key in self.etags if key not in again]
        for key in gone:
            del self.etags[key]
        return [Change(key, None) for key in gone]
