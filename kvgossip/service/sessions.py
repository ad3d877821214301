"""Session tokens as clients send them, decoded once (``model/tokens/session_token.py`` has their meaning)."""

from dataclasses import dataclass
from functools import reduce

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.tokens.session_token import Session, decode_session
from kvgossip.node.replica import Replica
from kvgossip.runtime.node import Node

NEW = "new"
"""Starts a session."""
KEPT_MAX = 1_024


@dataclass(slots=True)
class SessionToken:
    text: str
    """Empty for a new session, and if several tokens were joined."""
    session: Session
    held_at: NodeClock | None = None
    """A version vector of this node that includes the session."""

    def is_held(self, replica: Replica) -> bool:
        """True if ``replica`` returns nothing older than the client has seen."""
        clock = replica.clock
        if self.held_at is not clock and self.session.is_held(clock, replica.frontier):
            self.held_at = clock
        return self.held_at is clock


class Sessions:
    """The tokens that one node has decoded lately."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._kept: dict[str, SessionToken] = {}

    def read(self, text: str) -> SessionToken:
        """Decode ``NEW``, a token, or several that are separated by commas. Raises ``TokenError``."""
        token = self._kept.get(text)
        if token is None:
            parts = [part.strip() for part in text.split(",")]
            read = [decode_session(self._node.secret, part) for part in parts if part not in (NEW, "")]
            if len(self._kept) >= KEPT_MAX:
                self._kept.clear()
            is_single = len(parts) == len(read) == 1
            token = SessionToken(text if is_single else "", reduce(Session.join, read, Session()))
            self._kept[text] = token
        return token
