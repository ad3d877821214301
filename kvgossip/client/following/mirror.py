"""What a watch says, as changes of the keys: each one once, and none is missed.

A node may begin anew (``reset``), for example because the client was away for long. Then it shows everything
again. The mirror knows which versions it has shown, so only what differs is a change, and what is not shown
again has been deleted.

It does no I/O. Whoever reads the stream gives it the lines, and asks for the next request when a stream ends.
"""

import json
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from kvgossip.client.asking.request import Request, describe_problem
from kvgossip.client.asking.targets import read_prefix_text
from kvgossip.client.entry import Change, Entry
from kvgossip.client.errors import NoNode, NotAllowed, Unavailable


@dataclass(slots=True)
class Mirror:
    prefix: str
    etags: dict[str, str] = field(default_factory=dict)
    """The version of each key that was told last."""
    token: str = ""
    """Where a node goes on."""
    is_present: bool = False
    """Whether everything has come that the first node held."""
    event_count: int = 0
    """How many events have come, other than the end of a stream."""
    _again: set[str] | None = None
    """The keys that were shown since a node began anew; None if all of ``etags`` are so."""

    def __post_init__(self) -> None:
        self.prefix = read_prefix_text(self.prefix)

    def request(self) -> Request:
        """The next stream. Without a token it shows everything."""
        if not self.token:
            self._again = set()
        query = f"prefix={quote(self.prefix, safe='')}&" if self.prefix else ""
        token = f"&token={quote(self.token)}" if self.token else ""
        target = f"/v1/kv?{query}watch{token}"
        return Request("GET", target, is_streamed=True, is_answered_at_once=True, must_be_from_node=True)

    def take(self, line: bytes) -> list[Change]:
        """What a line of the stream changes.

        Raises ``RequestError`` if the stream ends with an error, or the line is no event.
        """
        if not line.endswith(b"\n"):
            return []  # a connection broke in the middle, and a proxy has hidden that
        try:
            return self._take_event(json.loads(line))
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
            raise NoNode("the server is not a kvgossip node; correct the URL", status=200) from None

    def _take_event(self, event: dict[str, Any]) -> list[Change]:
        kind = event["event"]
        if kind == "end":
            if event.get("reason") == "forbidden":
                raise NotAllowed("the account no longer has permission to read these keys", status=403)
            if "problem" in event:
                raise Unavailable(describe_problem(event["problem"]), status=503)
            return []
        changes = []
        if kind == "reset":
            self._again = set()
        elif kind == "present":
            self.is_present = True
            changes = self._drop_unseen()
        elif kind != "mark":
            changes = self._change(event["key"], event if kind == "put" else None)
        self.token = str(event.get("token", "" if kind == "reset" else self.token))
        self.event_count += 1
        return changes

    def _change(self, key: str, event: dict[str, Any] | None) -> list[Change]:
        if event is None:
            return [Change(key, None)] if self.etags.pop(key, None) is not None else []
        if self._again is not None:
            self._again.add(key)
        if self.etags.get(key) == event["etag"]:
            return []
        entry = Entry.of_json(key, event)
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
