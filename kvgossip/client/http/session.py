"""Session guarantees: read-your-writes and monotonic reads, through the ``Kv-Session`` header.

Every request carries the session's tokens, and a node waits up to a second until it has all the writes that
they cover. Concurrent requests return tokens that do not cover each other. The client therefore keeps them
all, sends them together, and gets one merged token back.

If a node dies before it has replicated a write, no other node can ever satisfy the session. The client then
probes the other nodes. If none is up to date, it *abandons* the session: it starts over without tokens,
instead of failing on every key. A strict session returns the node's error instead.

There is no lock, because a signal handler or a forked process could deadlock on it. Within a session, a token
is removed only by a request that has sent it, after that request has added the token that covers it.
"""

import re
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from itertools import count
from math import inf

from kvgossip.client.http.failover import (
    Attempt,
    AttemptResult,
    Attempts,
    NodeOrder,
    probe_node,
    send_in_order,
    send_with_failover,
)
from kvgossip.client.http.request import HttpResponse, Request
from kvgossip.client.log import log
from kvgossip.client.nodes.node_url import NodeUrl

NEW_SESSION = "new"
TOKENS_MAX = 16
"""The most tokens to send, because a node limits the header to 65 KiB. Those of reads are dropped first."""
ABANDONED_TOKENS_MAX = 4_096
WARNING_INTERVAL_S = 60.0
"""Rate-limits the warning, because losing one node ends the sessions of many threads and browsers."""
_TOKEN = re.compile(r"[\w-]+", re.ASCII)

type _Tokens = dict[tuple[int, int], str]
"""Each token has a unique key, so that a request removes exactly the tokens that it has sent.

The key is also its priority: the number of the latest write's token that it covers (or 0), and its own.
"""
_numbers = count(1)


@dataclass(slots=True)
class _Generation:
    """The tokens collected since the session last started over.

    Abandoning a session replaces this object in one atomic assignment. Each request remembers the generation
    in which it began, so that a slow request cannot abandon the next generation too.
    """

    tokens: _Tokens


type SessionSnapshot = tuple[str, _Tokens, _Generation]
"""A session at the start of a request: the header to send, a copy of the tokens, and their generation.

This is a plain tuple because every request builds one.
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
        tokens = {(0, next(_numbers)): part for part in parts if _TOKEN.fullmatch(part)}
        self._generation = _Generation(tokens)
        self._is_enabled = token is not None
        self._is_strict = is_strict
        self._abandoned = _AbandonedSessions()

    def resume(self, token: str | None) -> Session:
        """Return another session of the same client."""
        resumed = Session(token, is_strict=self._is_strict)
        resumed._abandoned = self._abandoned
        resumed._generation.tokens = {
            key: value
            for key, value in resumed._generation.tokens.items()
            if value not in self._abandoned.tokens
        }
        return resumed

    @property
    def text(self) -> str:
        """The serialized session, which ``Session(text)`` continues. Empty before the first response."""
        return ", ".join(_distinct(self._generation.tokens.copy()))

    def snapshot(self) -> SessionSnapshot:
        """Capture the tokens to send with a request that starts now."""
        generation = self._generation
        sent = generation.tokens.copy()
        header = ", ".join(sent.values() if len(sent) < 2 else _distinct(sent))
        return (header or NEW_SESSION) if self._is_enabled else "", sent, generation

    def update(self, snapshot: SessionSnapshot, response: HttpResponse, method: str) -> None:
        """Replace the tokens in ``snapshot`` with the token from the request's final response."""
        header, sent, _ = snapshot
        token = response.session if header else None
        # Nothing needs replacing if the node returned the only token that was sent.
        if token is not None and (token != header or len(sent) != 1):
            self._replace(sent, token, is_write=method not in ("GET", "HEAD"))

    def add(self, response: HttpResponse) -> None:
        """Also cover a write that was sent with ``NEW_SESSION``, and so waited for none of the tokens."""
        if self._is_enabled and (token := response.session):
            self._replace({}, token, is_write=True)

    def send(
        self,
        node_order: NodeOrder,
        request: Request,
        timeout_s: float,
        first_attempt_state: tuple[SessionSnapshot, Sequence[NodeUrl]] | None = None,
    ) -> Attempts:
        """Decide which nodes get a request, and with which tokens, until one of them serves it.

        For speed, the pool may make the first attempt on its own, and come here only if that fails. It then
        passes the snapshot and the list of nodes that it used as ``first_attempt_state``. This makes the
        first yielded attempt match the result that the pool already has, whatever other threads did since.
        """
        snapshot, urls = first_attempt_state or (self.snapshot(), None)
        has_switched_node = False
        while True:
            header, sent, generation = snapshot
            if urls is None:
                response = yield from send_with_failover(node_order, request.with_session(header), timeout_s)
            else:
                response = yield from send_in_order(node_order, urls, request.with_session(header), timeout_s)
            is_bad_token = response.status == 400 and response.problem == "bad-token"
            if not (sent and (is_bad_token or response.is_behind)):
                self.update(snapshot, response, request.method)
                return response

            # The node cannot serve this session. Remove the cause, and then retry.
            if is_bad_token:
                self._drop_rejected(sent)
            elif generation is not self._generation:
                pass  # another request has already abandoned the session
            elif not has_switched_node and (
                yield from _prefer_up_to_date_node(node_order, header, timeout_s)
            ):
                has_switched_node = True
            elif self._is_strict:
                return response
            else:
                self._abandon(generation)
            snapshot, urls = self.snapshot(), None

    def abandon(self) -> None:
        """Start a new session, because no node has the writes of this one."""
        self._abandon(self._generation)

    def _drop_rejected(self, sent: _Tokens) -> None:
        """Keep only the latest of several rejected tokens, which may be valid, or drop the only one.

        A rejected token is from another cluster, or the cluster's secret has changed.
        """
        tokens = _distinct(sent)
        self._replace(sent, tokens[-1] if len(tokens) > 1 else "")

    def _replace(self, sent: _Tokens, token: str, *, is_write: bool = False) -> None:
        """Replace ``sent`` with ``token``, which covers them. Tokens added by other requests are kept."""
        if token:
            if self._abandoned.tokens:
                self._abandoned.tokens.discard(token)
            number = next(_numbers)
            write_number = number if is_write else max(sent)[0] if sent else 0
            self._generation.tokens[write_number, number] = token
        for key in sent:
            self._generation.tokens.pop(key, None)

    def _abandon(self, generation: _Generation) -> None:
        """Drop all its tokens, including any added since this request began, as each would cause a wait."""
        successor = _Generation({})
        if self._generation is generation:  # otherwise another request has already replaced it
            self._generation = successor
        abandoned, now_s = self._abandoned, time.monotonic()
        if len(abandoned.tokens) >= ABANDONED_TOKENS_MAX:
            abandoned.tokens.clear()
        abandoned.tokens.update(generation.tokens.copy().values())
        if now_s - abandoned.warned_at_s >= WARNING_INTERVAL_S:
            abandoned.warned_at_s = now_s
            log.warning(
                "no reachable node has all the writes that this client has seen, so it starts a new session;"
                " reads may miss those writes until the node that has them is back"
                " (strict_session=True raises an error instead)"
            )


def session_probe(session: str, *, may_wait: bool = False) -> Request:
    """Return a cheap read that reports whether a node lacks writes of a session (``is_behind``)."""
    return Request("GET", f"/v1/kv?keys&limit=1{'' if may_wait else '&max-wait=0'}").with_session(session)


def _distinct(tokens: _Tokens) -> list[str]:
    """Return the distinct tokens with the highest priority, which is ascending in the result."""
    descending = dict.fromkeys(tokens[key] for key in sorted(tokens, reverse=True))
    return list(descending)[:TOKENS_MAX][::-1]


def _prefer_up_to_date_node(
    node_order: NodeOrder, session: str, timeout_s: float
) -> Generator[Attempt, AttemptResult, bool]:
    """Prefer another node that has all the session's writes. Return False if no reachable node does."""
    for url in node_order.order()[1:]:
        if not node_order.is_avoided(url):
            outcome = yield from probe_node(node_order, url, session_probe(session), timeout_s)
            # A 403 means that the account may not list keys. The node may be up to date, so try it.
            if isinstance(outcome, HttpResponse) and outcome.status in (200, 403):
                node_order.prefer(url)
                return True
    return False
