"""A node's orderly end: it hands its news to a peer, then announces to all live peers that it leaves.

In this order, because peers stop talking to a member that has left. News counts as handed on once one peer
has confirmed it. After ``LEAVE_TIMEOUT_MS`` the node leaves in any case, since what it acknowledged is on its
disk. A crash announces nothing: a silent member is down, and has not left.
"""

from kvgossip.node.contract.effects import Done
from kvgossip.node.contract.results import Left, Ticket
from kvgossip.node.spreading import Spreading
from kvgossip.node.writing.journal import Journal
from kvgossip.protocol.members.membership import Membership

LEAVE_TIMEOUT_MS = 1_000
"""How long a node that stops in order goes on passing on its latest writes."""


class Leaving:
    """Does nothing until ``begin``, and then adds one ``Done`` to the journal."""

    def __init__(self, membership: Membership, spreading: Spreading, journal: Journal) -> None:
        self._membership = membership
        self._spreading = spreading
        self._journal = journal
        self.ticket: Ticket | None = None
        """None unless this node is about to leave."""
        self._deadline_ms: int | None = None

    def begin(self, ticket: Ticket, now_ms: int) -> None:
        self.ticket = ticket
        self._deadline_ms = now_ms + LEAVE_TIMEOUT_MS
        self._spreading.hurry(now_ms)

    def end(self, now_ms: int) -> None:
        """Announce the leave once the news is handed on, or no peer is live, or the time is up."""
        if self.ticket is None or self._deadline_ms is None:
            return
        live_count = len(self._membership.live_addresses())
        unshared_count = self._spreading.unshared_count
        if live_count and unshared_count and now_ms < self._deadline_ms:
            return
        self._membership.leave()
        left = Left(told_count=live_count, unshared_count=unshared_count)
        self._journal.add(Done(self.ticket, left))
        self.ticket = self._deadline_ms = None

    def next_deadline_ms(self) -> int | None:
        return self._deadline_ms

    def check_invariants(self) -> None:
        has_both = (self.ticket is None) == (self._deadline_ms is None)
        assert has_both, "a node that leaves has a ticket to answer, and a time by which it does"
