"""The endless event stream behind ``kvgossip watch`` and ``kvgossip run``.

An error before the first event ends the command, because it probably means a wrong setting. After that, the
watch always reconnects and resumes from its latest token, as the Python client does (``client/following``).
If the node is incomplete, the watch keeps retrying even before the first event.

For a command that keeps a copy of the keys, the client adds ``connected`` before the events of each stream,
with the node's ``url`` and its ``cluster_id``, which is empty if the node does not send it. It also adds
``partial`` to a ``present`` event that must not delete the keys that were not resent.
"""

import random
import sys
import time
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from threading import Lock

from kvgossip.client.errors import RejectedError, RequestError, UnexpectedResponseError, UnreachableError
from kvgossip.client.following.subscription import (
    Connected,
    Event,
    Interrupted,
    ReconnectPolicy,
    Subscription,
)
from kvgossip.client.following.watch_loop import read_forever
from kvgossip.client.http.request import Request
from kvgossip.terminal.exit_code import CommandError
from kvgossip.terminal.output import escape
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.reply import command_error

QUIET_S = 20.0
"""Failures this soon after a report count as the same outage: watches notice it at different times."""
TOKEN_REJECTIONS_MAX = 2
"""A watch token is dropped after this many rejections. One may be a transient proxy failure."""
RECENT_KEYS_MAX = 10_000
"""For how many keys a printed watch remembers the last event, in order to omit a repetition."""

_REJECTS_TOKEN = (400, 413, 414, 431)
_REJECTS_ACCOUNT = (401, 403)
_KEY_EVENTS = ("put", "conflict", "delete", "expire")
_IDENTIFYING_FIELDS = ("event", "etag", "stamp", "expires_ms", "expired_ms")


class OutageReporter:
    """Reports an outage once on stderr, however many watches and retries it affects.

    A rejected account and an incomplete node each get a line of their own, because they may need an operator.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._failed_targets: set[str] = set()
        """The watches that have failed and not caught up since."""
        self._is_reported = False
        self._reported_causes: set[str] = set()
        self._quiet_until_s = 0.0
        self._warned_at_s = -inf

    def report(self, target: str, error: CommandError, *, is_incomplete: bool = False) -> None:
        """Print ``error`` if it starts a new outage, or if it has a special cause not yet reported."""
        causes = set()
        if is_incomplete:
            causes.add("incomplete")
        elif error.status in _REJECTS_ACCOUNT:
            causes.add("account")
        with self._lock:
            self._failed_targets.add(target)
            is_new_outage = not self._is_reported and time.monotonic() >= self._quiet_until_s
            if is_new_outage:
                self._reported_causes.clear()
            if is_new_outage or causes - self._reported_causes:
                self._is_reported = True
                self._reported_causes |= causes
                self._quiet_until_s = time.monotonic() + QUIET_S
                with suppress(OSError):  # a closed stderr must not stop the program under `run`
                    print(f"kvgossip: {escape(str(error))}; trying again", file=sys.stderr)

    def warn_of_unhealthy_node(self, message: str) -> None:
        with self._lock:
            if time.monotonic() >= self._warned_at_s + QUIET_S:
                self._warned_at_s = time.monotonic()
                with suppress(OSError):
                    print(f"kvgossip: {escape(message)}", file=sys.stderr)

    def record_recovery(self, target: str) -> None:
        with self._lock:
            self._failed_targets.discard(target)
            self._is_reported = self._is_reported and bool(self._failed_targets)


def follow(
    client: Client,
    target: str,
    *,
    only_new: bool = False,
    outage: OutageReporter | None = None,
    is_copied: bool = False,
) -> Iterator[Event]:
    """Yield the events of ``target``. ``only_new`` skips the initial state, unless it is copied.

    ``is_copied`` means that the caller keeps a copy of the keys (see ``Subscription.has_copy``).
    Raises ``CommandError`` only before the first event.
    """
    outage = outage or OutageReporter()
    events = _Events(target, only_new, is_copied, outage)
    reconnect_policy = ReconnectPolicy(client.pool.node_order)
    connected: list[Event] = []
    for step in read_forever(client.pool, events, reconnect_policy):
        if isinstance(step, Connected) and is_copied:
            url = client.pool.node_order.first
            connected = [{"event": "connected", "url": url, "cluster_id": events.source.cluster_id}]
        elif isinstance(step, list) and step:
            if step[-1]["event"] in ("present", "mark"):  # caught up, or a heartbeat
                outage.record_recovery(target)
            yield from connected + step
            connected = []
        elif isinstance(step, Interrupted):
            error = step.error
            if not events.has_ended:  # the node sent no ``end`` event, so the stream broke
                error = error or UnreachableError(f"{client.url}: the connection was closed")
            if error is not None:
                is_incomplete = isinstance(error, RejectedError) and error.problem == "incomplete"
                if not (events.event_count or is_incomplete):
                    raise _explain(client, error)
                outage.report(target, _explain(client, error), is_incomplete=is_incomplete)
                client.reload_credentials()
            jitter = random.uniform(0.5, 1.0)  # so that clients do not all reconnect at once
            time.sleep(reconnect_policy.next_delay_s(events, error) * jitter)


class _Events(Subscription[Event]):
    """The events as a node sends them, and a ``reset`` if the watch has to start over without a token."""

    def __init__(self, target: str, only_new: bool, is_copied: bool, outage: OutageReporter) -> None:
        super().__init__(f"{target}&only-new" if only_new and not is_copied else target)
        self.skips_initial_keys = only_new and is_copied
        # Used after the first event. It omits only-new, so that a watch that starts over gets all keys.
        self._resume_target = target
        self._outage = outage
        self._reset: Event | None = None
        """The ``reset`` that must precede the next event."""
        self._rejection_count = 0
        self._is_copied = is_copied
        self._keys: set[str] = set()
        """The keys in the caller's copy, not counting those from before the last reset."""
        self._had_keys = False
        """Whether the copy had keys before the resend that is in progress."""
        self._last_events: OrderedDict[str, tuple[object, ...]] = OrderedDict()
        """The identifying fields of each key's last event, oldest first."""
        self._is_resuming = False

    @property
    def has_copy(self) -> bool:
        return self._had_keys or bool(self._keys)

    @property
    def has_earlier_keys(self) -> bool:
        return self._is_copied or self.event_count > 0  # a copy may hold the files of an earlier run

    def log_unhealthy_node(self, message: str) -> None:
        self._outage.warn_of_unhealthy_node(message)

    def log_other_cluster(self) -> None:
        with suppress(OSError):
            print(
                "kvgossip: keeping the last keys, because the node has none and seems to belong to another"
                " cluster. Correct --url or the node's data directory. To follow that cluster, write a key"
                " there or restart the command. With --files, restart it with --accept-source",
                file=sys.stderr,
            )

    def request(self) -> Request:
        if self.event_count > 0 and not self.token:  # deletes may have been missed
            self._reset = {"event": "reset", "reason": "the watch has no token to resume from"}
        self._is_resuming = bool(self.token)
        return super().request()

    def should_drop_token(self, error: RequestError) -> bool:
        self._rejection_count += getattr(error, "status", 0) in _REJECTS_TOKEN
        return self._rejection_count >= TOKEN_REJECTIONS_MAX

    def _handle_event(self, event: Event) -> list[Event]:
        kind = event["event"]
        texts = (kind, event.get("token", ""), event["key"] if kind in _KEY_EVENTS else "")
        if not all(isinstance(text, str) for text in texts):
            # The base class reports this as a response that did not come from a kvgossip node.
            raise TypeError
        if kind == "end":
            return []
        if kind == "reset" and self._is_copied:
            # The rest of the resend may be withheld. The copy must stay usable meanwhile, or ``run`` would
            # ignore the changes under its other prefixes.
            self._reset = event
            return []
        is_partial_copy = kind == "present" and self.is_partial and self._is_copied
        events = [event | {"partial": True} if is_partial_copy else event]
        if self._reset is not None:
            events.insert(0, self._reset)
        self.target = self._resume_target
        self._reset = None
        self._rejection_count = 0
        if self._is_copied:
            for each in events:
                self._track_keys(each)
            return events
        if self.is_partial:  # a script that reads the output would discard its keys
            events = [each for each in events if each["event"] != "reset"]
        return [each for each in events if not self._is_repetition(each)]

    def _is_repetition(self, event: Event) -> bool:
        """Record an event, and return True if it only repeats the last one of its key.

        A resumed watch may redeliver events. And if a TTL runs out before its write is delivered, as when a
        keep-alive withdraws its key, a node sends one ``expire`` for the write and another for the expiry.
        """
        kind, last_events = event["event"], self._last_events
        self._is_resuming &= kind != "present"
        if kind == "reset":
            last_events.clear()
        if kind not in _KEY_EVENTS:
            return False
        last = last_events.pop(event["key"], (None,))
        last_events[event["key"]] = fields = tuple(map(event.get, _IDENTIFYING_FIELDS))
        if len(last_events) > RECENT_KEYS_MAX:
            last_events.popitem(last=False)
        return kind == last[0] == "expire" or (self._is_resuming and "stamp" in event and fields == last)

    def _track_keys(self, event: Event) -> None:
        kind = event["event"]
        if kind == "reset":
            self._had_keys, self._keys = self.has_copy, set()
        elif kind == "present" and not self.is_partial:
            self._had_keys = False
        elif kind in ("put", "conflict"):
            self._keys.add(event["key"])
        elif kind in ("delete", "expire"):
            self._keys.discard(event["key"])


def _explain(client: Client, error: RequestError) -> CommandError:
    if isinstance(error, UnexpectedResponseError) and error.status == 200:
        return CommandError(f"{client.url}: the response is not a stream of watch events; check --url")
    return command_error(error)
