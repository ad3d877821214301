"""Session guarantees: a client reads its own writes, and never older data than before (``Kv-Session``).

Every request carries the session's tokens, and a node waits up to a second until it has all that they name.
Concurrent requests each return a token that knows only its own request. So the client keeps them all, sends
them together, and gets one merged token back.

If a node dies before it has replicated a write, no other node can ever satisfy the session. The client then
asks the others whether they can, and otherwise starts a new session instead of failing on every key.

There is no lock, which a signal handler or a forked process could find held. Within a session, a token is
removed only by a request that has sent it, after that request has added the token that includes it.
"""

import logging
import re
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from math import inf

from kvgossip.client.http.failover import (
    Attempt,
    AttemptResult,
    Attempts,
    probe_node,
    send_in_order,
    send_with_failover,
)
from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.nodes.node_url import NodeUrl

NEW_SESSION = "new"
TOKENS_MAX = 16
"""Of more, only the latest are sent: a node takes 65 KiB of them."""
ABANDONED_TOKENS_MAX = 4_096
WARNING_INTERVAL_S = 60.0
"""One lost node ends many sessions, of threads and of browsers. They share one warning."""
_TOKEN = re.compile(r"[\w-]+", re.ASCII)
_log = logging.getLogger("kvgossip.client")
_PROBE_TARGET = "/v1/kv?keys&limit=1&max-wait=0"
"""A cheap read that says at once whether a node is behind a session."""

_Tokens = dict[object, str]
"""Each token under a key of its own, so that a request removes exactly what it has sent."""
SessionSnapshot = tuple[str, _Tokens, _Tokens]
"""What a request sends: the value of its header, the tokens in that, and the table that they came from."""


@dataclass(slots=True)
class _AbandonedSessions:
    """What the sessions of one client have given up."""

    tokens: set[str] = field(default_factory=set)
    """A browser brings its token again with each request, and must not wait each time."""
    warned_at_s: float = -inf


class Session:
    def __init__(self, token: str | None = "", *, is_strict: bool = False) -> None:
        """``token``: the ``text`` of another session, from any process. None means no session at all.

        It may come from a browser, so what is no token is left out. A strict session is never given up.
        """
        parts = [part.strip() for part in (token or "").split(",")]
        self._tokens: _Tokens = {object(): part for part in parts if _TOKEN.fullmatch(part)}
        self._is_enabled = token is not None
        self._is_strict = is_strict
        self._abandoned = _AbandonedSessions()

    def resume(self, token: str | None) -> "Session":
        """Return another session of the same client."""
        resumed = Session(token, is_strict=self._is_strict)
        resumed._abandoned = self._abandoned
        resumed._tokens = {
            key: value for key, value in resumed._tokens.items() if value not in self._abandoned.tokens
        }
        return resumed

    @property
    def text(self) -> str:
        """Continues elsewhere as ``Session(text)``. Empty before the first response."""
        return ", ".join(_distinct(self._tokens.copy()))

    def snapshot(self) -> SessionSnapshot:
        """Return what a request that begins now must send."""
        current = self._tokens
        sent = current.copy()
        text = ", ".join(sent.values() if len(sent) < 2 else _distinct(sent))
        return (text or NEW_SESSION) if self._is_enabled else "", sent, current

    def update(self, snapshot: SessionSnapshot, response: HttpResponse) -> None:
        """Take the token of the final response to a request that has sent ``snapshot``."""
        text, sent, _ = snapshot
        token = response.session if text else None
        if token is not None and (token != text or len(sent) != 1):
            self._replace(sent, token)

    def send(
        self,
        node_order: NodeOrder,
        request: Request,
        timeout_s: float,
        first_attempt_state: tuple[SessionSnapshot, Sequence[NodeUrl]] | None = None,
    ) -> Attempts:
        """Send a request like ``fail_over.ask``, as part of this session.

        ``begun`` has the snapshot and the order of nodes with which the caller has made the first attempt
        already. That attempt is yielded all the same, whatever other requests have changed since.
        """
        has_searched = False
        while True:
            snapshot, urls = first_attempt_state or (self.snapshot(), None)
            text, sent, current = snapshot
            session_request, first_attempt_state = request.with_session(text), None
            response = yield from (
                send_with_failover(node_order, session_request, timeout_s)
                if urls is None
                else send_in_order(node_order, urls, session_request, timeout_s)
            )
            if sent and response.status == 400 and response.problem == "bad-token":
                # Another cluster, or another secret since. A node of 0.2.0 takes one token at a time.
                texts = _distinct(sent)
                self._replace(sent, texts[-1] if len(texts) > 1 else "")
            elif sent and response.is_behind:
                if self._tokens is not current:
                    continue  # another request has started a new session meanwhile
                if not has_searched and (yield from _find_up_to_date_node(node_order, text, timeout_s)):
                    has_searched = True
                elif self._is_strict:
                    return response
                else:
                    self._abandon(current)
            else:
                self.update(snapshot, response)
                return response

    def abandon(self) -> None:
        """Start a new session, because no node has the writes of this one."""
        self._abandon(self._tokens)

    def _replace(self, sent: _Tokens, token: str) -> None:
        """``token`` includes all of ``sent``. Other requests may have added more meanwhile."""
        if token:
            if self._abandoned.tokens:
                self._abandoned.tokens.discard(token)
            self._tokens[object()] = token
        for key in sent:
            self._tokens.pop(key, None)

    def _abandon(self, tokens: _Tokens) -> None:
        """Drop all ``tokens``, also those that came after this request was sent: each would cost a wait."""
        if self._tokens is tokens:
            self._tokens = {}
        abandoned, now_s = self._abandoned, time.monotonic()
        if len(abandoned.tokens) >= ABANDONED_TOKENS_MAX:
            abandoned.tokens.clear()
        abandoned.tokens.update(tokens.copy().values())
        if now_s - abandoned.warned_at_s >= WARNING_INTERVAL_S:
            abandoned.warned_at_s = now_s
            _log.warning(
                "no reachable node has all the writes that this client has seen, so it starts a new session;"
                " reads may miss those writes until the node that has them is back"
                " (strict_session=True raises an error instead)"
            )


def _distinct(tokens: _Tokens) -> list[str]:
    return list(dict.fromkeys(tokens.values()))[-TOKENS_MAX:]


def _find_up_to_date_node(
    node_order: NodeOrder, session: str, timeout_s: float
) -> Generator[Attempt, AttemptResult, bool]:
    """Make a node that has all of a session the first one. False if no other node that answers has."""
    for url in node_order.order()[1:]:
        if not node_order.is_avoided(url):
            probe = Request("GET", _PROBE_TARGET).with_session(session)
            outcome = yield from probe_node(node_order, url, probe, timeout_s)
            if isinstance(outcome, HttpResponse) and outcome.status in (
                200,
                403,
            ):  # 403: it may not list, so try it
                node_order.prefer(url)
                return True
    return False
