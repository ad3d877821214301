"""Session guarantees: read-your-writes and monotonic reads, through the ``Kv-Session`` header.

Every request carries the session's tokens, and a node waits up to a second until it has all the writes that
they cover. Concurrent requests return tokens that do not cover each other. The client therefore keeps them
all, sends them together, and gets one merged token back.

If a node dies before it has replicated a write, no other node can ever satisfy the session. The client then
probes the other nodes. If none is up to date, it starts a new session instead of failing on every key.

There is no lock, because a signal handler or a forked process could deadlock on it. Within a session, a token
is removed only by a request that has sent it, after that request has added the token that covers it.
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
"""Only this many of the latest tokens are sent, because a node limits the header to 65 KiB."""
ABANDONED_TOKENS_MAX = 4_096
WARNING_INTERVAL_S = 60.0
"""Rate-limits the warning, because losing one node ends the sessions of many threads and browsers."""
_TOKEN = re.compile(r"[\w-]+", re.ASCII)
_log = logging.getLogger("kvgossip.client")
_PROBE_TARGET = "/v1/kv?keys&limit=1&max-wait=0"
"""A cheap read that reports, without waiting, whether a node lacks writes of a session (``is_behind``)."""

_Tokens = dict[object, str]
"""Each token has a unique key, so that a request removes exactly the tokens that it has sent."""
SessionSnapshot = tuple[str, _Tokens, _Tokens]
"""A session at the start of a request: ``(header, sent_tokens, live_tokens)``.

``sent_tokens`` is a copy of the tokens in the header. ``live_tokens`` is the session's own dictionary, which
is replaced only when a new session starts. This is a plain tuple because every request builds one.
"""


@dataclass(slots=True)
class _AbandonedSessions:
    """The sessions that a client has abandoned because no reachable node had their writes."""

    tokens: set[str] = field(default_factory=set)
    """A browser resends its token with each request. Remembering the token avoids a wait each time."""
    warned_at_s: float = -inf


class Session:
    """The tokens of one client session, which cover all that it has read and written."""

    def __init__(self, token: str | None = "", *, is_strict: bool = False) -> None:
        """Continue the session whose ``text`` is ``token``, from any process. None disables sessions.

        The token may come from a browser, so malformed parts are ignored. A strict session is never
        abandoned.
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
        """The serialized session, which ``Session(text)`` continues. Empty before the first response."""
        return ", ".join(_distinct(self._tokens.copy()))

    def snapshot(self) -> SessionSnapshot:
        """Capture the tokens to send with a request that starts now."""
        live_tokens = self._tokens
        sent = live_tokens.copy()
        header = ", ".join(sent.values() if len(sent) < 2 else _distinct(sent))
        return (header or NEW_SESSION) if self._is_enabled else "", sent, live_tokens

    def update(self, snapshot: SessionSnapshot, response: HttpResponse) -> None:
        """Replace the tokens in ``snapshot`` with the token from the request's final response."""
        header, sent, _ = snapshot
        token = response.session if header else None
        # Nothing needs replacing if the node returned the only token that was sent.
        if token is not None and (token != header or len(sent) != 1):
            self._replace(sent, token)

    def send(
        self,
        node_order: NodeOrder,
        request: Request,
        timeout_s: float,
        first_attempt_state: tuple[SessionSnapshot, Sequence[NodeUrl]] | None = None,
    ) -> Attempts:
        """Send a request like ``failover.send_with_failover``, as part of this session.

        A caller that has already made the first attempt passes the snapshot and the node order that it used
        as ``first_attempt_state``. The generator then starts by yielding that same attempt, regardless of
        what other requests have changed since, and the caller feeds back the result that it already has.
        """
        snapshot, urls = first_attempt_state or (self.snapshot(), None)
        has_switched_node = False
        while True:
            header, sent, live_tokens = snapshot
            if urls is None:
                response = yield from send_with_failover(node_order, request.with_session(header), timeout_s)
            else:
                response = yield from send_in_order(node_order, urls, request.with_session(header), timeout_s)
            is_bad_token = response.status == 400 and response.problem == "bad-token"
            if not (sent and (is_bad_token or response.is_behind)):
                self.update(snapshot, response)
                return response

            # The node cannot serve this session. Remove the cause, and then retry.
            if is_bad_token:
                self._drop_rejected(sent)
            elif self._has_restarted_since(snapshot):
                pass  # another request has already given up on the missing writes
            elif not has_switched_node and (
                yield from _prefer_up_to_date_node(node_order, header, timeout_s)
            ):
                has_switched_node = True
            elif self._is_strict:
                return response
            else:
                self._abandon(live_tokens)
            snapshot, urls = self.snapshot(), None

    def abandon(self) -> None:
        """Start a new session, because no node has the writes of this one."""
        self._abandon(self._tokens)

    def _has_restarted_since(self, snapshot: SessionSnapshot) -> bool:
        _, _, live_tokens = snapshot
        return self._tokens is not live_tokens

    def _drop_rejected(self, sent: _Tokens) -> None:
        """Keep only the latest of several rejected tokens, or drop the only one.

        A node of release 0.2.0 accepts one token at a time. If even a single token is rejected, it is from
        another cluster, or the cluster's secret has changed.
        """
        tokens = _distinct(sent)
        self._replace(sent, tokens[-1] if len(tokens) > 1 else "")

    def _replace(self, sent: _Tokens, token: str) -> None:
        """Replace ``sent`` with ``token``, which covers them. Tokens added by other requests are kept."""
        if token:
            if self._abandoned.tokens:
                self._abandoned.tokens.discard(token)
            self._tokens[object()] = token
        for key in sent:
            self._tokens.pop(key, None)

    def _abandon(self, tokens: _Tokens) -> None:
        """Drop all ``tokens``, including any added since this request began, as each would cause a wait."""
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


def _prefer_up_to_date_node(
    node_order: NodeOrder, session: str, timeout_s: float
) -> Generator[Attempt, AttemptResult, bool]:
    """Prefer another node that has all the session's writes. Return False if no reachable node does."""
    for url in node_order.order()[1:]:
        if not node_order.is_avoided(url):
            probe = Request("GET", _PROBE_TARGET).with_session(session)
            outcome = yield from probe_node(node_order, url, probe, timeout_s)
            # A 403 means that the account may not list keys. The node may be up to date, so try it.
            if isinstance(outcome, HttpResponse) and outcome.status in (200, 403):
                node_order.prefer(url)
                return True
    return False
