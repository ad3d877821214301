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

from kvgossip.client.http.failover import Asking, Attempt, Outcome, ask, ask_briefly, ask_in_order
from kvgossip.client.http.node_order import NodeOrder
from kvgossip.client.http.request import Reply, Request
from kvgossip.client.nodes.node_url import NodeUrl

NEW = "new"
TOKENS_MAX = 16
"""Of more, only the latest are sent: a node takes 65 KiB of them."""
LOST_TOKENS_MAX = 4_096
WARNING_PAUSE_S = 60.0
"""One lost node ends many sessions, of threads and of browsers. They share one warning."""
_TOKEN = re.compile(r"[\w-]+", re.ASCII)
_log = logging.getLogger("kvgossip.client")
_PROBE = "/v1/kv?keys&limit=1&max-wait=0"
"""A cheap read that says at once whether a node is behind a session."""

_Tokens = dict[object, str]
"""Each token under a key of its own, so that a request removes exactly what it has sent."""
Snapshot = tuple[str, _Tokens, _Tokens]
"""What a request sends: the value of its header, the tokens in that, and the table that they came from."""


@dataclass(slots=True)
class _Losses:
    """What the sessions of one client have given up."""

    tokens: set[str] = field(default_factory=set)
    """A browser brings its token again with each request, and must not wait each time."""
    warned_s: float = -inf


class Session:
    def __init__(self, token: str | None = "", *, is_strict: bool = False) -> None:
        """``token``: the ``text`` of another session, from any process. None means no session at all.

        It may come from a browser, so what is no token is left out. A strict session is never given up.
        """
        parts = [part.strip() for part in (token or "").split(",")]
        self._tokens: _Tokens = {object(): part for part in parts if _TOKEN.fullmatch(part)}
        self._is_enabled = token is not None
        self._is_strict = is_strict
        self._losses = _Losses()

    def resume(self, token: str | None) -> "Session":
        """Return another session of the same client."""
        other = Session(token, is_strict=self._is_strict)
        other._losses = self._losses
        other._tokens = {key: one for key, one in other._tokens.items() if one not in self._losses.tokens}
        return other

    @property
    def text(self) -> str:
        """Continues elsewhere as ``Session(text)``. Empty before the first response."""
        return ", ".join(_distinct(self._tokens.copy()))

    def snapshot(self) -> Snapshot:
        """Return what a request that begins now must send."""
        current = self._tokens
        sent = current.copy()
        text = ", ".join(sent.values() if len(sent) < 2 else _distinct(sent))
        return (text or NEW) if self._is_enabled else "", sent, current

    def update(self, snapshot: Snapshot, reply: Reply) -> None:
        """Take the token of the final response to a request that has sent ``snapshot``."""
        text, sent, _ = snapshot
        token = reply.session if text else None
        if token is not None and (token != text or len(sent) != 1):
            self._replace(sent, token)

    def ask(
        self,
        turn: NodeOrder,
        request: Request,
        timeout_s: float,
        begun: tuple[Snapshot, Sequence[NodeUrl]] | None = None,
    ) -> Asking:
        """Send a request like ``fail_over.ask``, as part of this session.

        ``begun`` has the snapshot and the order of nodes with which the caller has made the first attempt
        already. That attempt is yielded all the same, whatever other requests have changed since.
        """
        has_searched = False
        while True:
            snapshot, urls = begun or (self.snapshot(), None)
            text, sent, current = snapshot
            marked, begun = request.in_session(text), None
            reply = yield from (
                ask(turn, marked, timeout_s) if urls is None else ask_in_order(turn, urls, marked, timeout_s)
            )
            if sent and reply.status == 400 and reply.problem == "bad-token":
                # Another cluster, or another secret since. A node of 0.2.0 takes one token at a time.
                texts = _distinct(sent)
                self._replace(sent, texts[-1] if len(texts) > 1 else "")
            elif sent and reply.is_behind:
                if self._tokens is not current:
                    continue  # another request has started a new session meanwhile
                if not has_searched and (yield from _find_current_node(turn, text, timeout_s)):
                    has_searched = True
                elif self._is_strict:
                    return reply
                else:
                    self._give_up(current)
            else:
                self.update(snapshot, reply)
                return reply

    def give_up(self) -> None:
        """Start a new session, because no node has the writes of this one."""
        self._give_up(self._tokens)

    def _replace(self, sent: _Tokens, token: str) -> None:
        """``token`` includes all of ``sent``. Other requests may have added more meanwhile."""
        if token:
            if self._losses.tokens:
                self._losses.tokens.discard(token)
            self._tokens[object()] = token
        for key in sent:
            self._tokens.pop(key, None)

    def _give_up(self, tokens: _Tokens) -> None:
        """Drop all ``tokens``, also those that came after this request was sent: each would cost a wait."""
        if self._tokens is tokens:
            self._tokens = {}
        losses, now_s = self._losses, time.monotonic()
        if len(losses.tokens) >= LOST_TOKENS_MAX:
            losses.tokens.clear()
        losses.tokens.update(tokens.copy().values())
        if now_s - losses.warned_s >= WARNING_PAUSE_S:
            losses.warned_s = now_s
            _log.warning(
                "no reachable node has all the writes that this client has seen, so it starts a new session;"
                " reads may miss those writes until the node that has them is back"
                " (strict_session=True raises an error instead)"
            )


def _distinct(tokens: _Tokens) -> list[str]:
    return list(dict.fromkeys(tokens.values()))[-TOKENS_MAX:]


def _find_current_node(turn: NodeOrder, session: str, timeout_s: float) -> Generator[Attempt, Outcome, bool]:
    """Make a node that has all of a session the first one. False if no other node that answers has."""
    for url in turn.order()[1:]:
        if not turn.is_avoided(url):
            probe = Request("GET", _PROBE).in_session(session)
            outcome = yield from ask_briefly(turn, url, probe, timeout_s)
            if isinstance(outcome, Reply) and outcome.status in (200, 403):  # 403: it may not list, so try it
                turn.begin_with(url)
                return True
    return False
