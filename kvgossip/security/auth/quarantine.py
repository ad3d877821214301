"""Keeps a grant from another cluster from overtaking its revocation. It has no I/O.

Every member has a confirmed revocation, so within one cluster the order of arrival does not matter. A merge
brings grants to nodes that were not members at the time, row by row and by any route. Each change therefore
names the cluster in which it was made. If that is not the node's own, what it revokes applies at once, but
what it grants is *quarantined* until one of these happens:

* A member *vouches* for it: the member accepts the change, and has no revocation that this node lacks. One
  that has quarantined the change itself, or is suspended, does not vouch.
* No member vouches, but all have shown that they have no revocation that this node lacks.
* It turns out to grant nothing new, or an operator confirms the accounts.

``runtime/accounts/ledger_sync.py`` asks the members.
"""

from collections.abc import Collection, Iterable
from itertools import islice

from kvgossip.model.ids import ReplicaId
from kvgossip.security.auth.ledger import AccountChange, Ledger


class Quarantine:
    def __init__(self, ledger: Ledger) -> None:
        self.changes: dict[int, AccountChange] = {}
        """The quarantined changes by their IDs. They are in the ledger, so commands see and revoke them."""
        self.screened_count = 0
        """How many of the node's changes, in the order of their arrival, ``screen`` skips."""
        self._ledger = ledger
        self._answered: dict[ReplicaId, frozenset[int]] = {}
        """The changes that were in quarantine when each member last had no further revocation."""

    def __bool__(self) -> bool:
        return bool(self.changes)

    def screen(self, changes: dict[int, AccountChange], cluster: bytes) -> bool:
        """Quarantine the new ``changes`` that are not from ``cluster``. Return True if there are any."""
        new = islice(reversed(changes.items()), len(changes) - self.screened_count)
        foreign = {each: change for each, change in new if change.cluster != cluster and change.is_grant}
        self.changes |= foreign
        self.screened_count = len(changes)
        return bool(foreign)

    def release_redundant(self) -> None:
        """Release the changes whose grants are revoked, or are also made by an accepted change."""
        withheld = self._ledger.granted_only_by(self.changes.values())
        self.release(
            [each for each, change in self.changes.items() if withheld[change.name].isdisjoint(change.lines)]
        )

    def handle_answer(self, member: ReplicaId, asked: Iterable[int], vouched: Iterable[int]) -> None:
        """Handle a response which shows that ``member`` has no revocation that this node has not stored."""
        self._answered[member] = frozenset(asked)
        self.release(vouched)

    def handle_members(self, members: Collection[ReplicaId]) -> None:
        """Release the changes about which all ``members`` have answered."""
        if all(member in self._answered for member in members):
            self.release(set(self.changes).intersection(*(self._answered[member] for member in members)))

    def awaits_answer(self, members: Collection[ReplicaId]) -> bool:
        """Return True if there are ``members``, and a change about which none of them has answered."""
        answered = (self._answered.get(member, ()) for member in members)
        return bool(members) and bool(set(self.changes).difference(*answered))

    def release(self, ids: Iterable[int]) -> None:
        for change_id in list(ids):
            self.changes.pop(change_id, None)
        if not self.changes:
            self._answered.clear()
