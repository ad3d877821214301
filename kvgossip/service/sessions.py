"""Decodes and caches clients' session tokens (``model/tokens/session_token.py``)."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.tokens.session_token import Session, decode_session
from kvgossip.replica.replica import Replica
from kvgossip.runtime.node import Node

NEW = "new"
"""The value that a client sends instead of a token to start a session."""
CACHED_TOKENS_MAX = 1_024


@dataclass(slots=True)
class SessionToken:
    text: str
    """Empty for a new session, and if several tokens were joined."""
    session: Session
    parts: Sequence[Session] = ()
    """The sessions of several joined tokens, each of which may name the commit at which it was issued."""
    satisfied_at: NodeClock | None = None
    """The last local node clock that was found to cover the session."""

    def is_satisfied_by(self, replica: Replica) -> bool:
        """True if ``replica`` returns nothing older than the client has seen.

        Node clocks are immutable, so a successful check is not repeated while the clock is the same object.
        """
        clock = replica.group_commit.committed_clock
        if self.satisfied_at is not clock and all(
            map(replica.can_serve_session, self.parts or (self.session,))
        ):
            self.satisfied_at = clock
        return self.satisfied_at is clock


class SessionCache:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._tokens: dict[str, SessionToken] = {}

    def read(self, text: str) -> SessionToken:
        """Decode ``NEW``, a token, or several that are separated by commas. Raises ``TokenError``."""
        token = self._tokens.get(text)
        if token is None:
            parts = [part.strip() for part in text.split(",")]
            decoded = [decode_session(self._node.secret, part) for part in parts if part not in (NEW, "")]
            if len(self._tokens) >= CACHED_TOKENS_MAX:
                self._tokens.clear()
            if len(parts) == len(decoded) == 1:
                token = SessionToken(text, decoded[0])
            else:
                token = SessionToken("", reduce(Session.join, decoded, Session()), decoded)
            self._tokens[text] = token
        return token
