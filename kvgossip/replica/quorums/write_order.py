"""Makes the later of two majority writes win, whatever the clocks say.

A PUT wins by its timestamp, and replaces only the increments that its node has seen. If that node has missed
an earlier write, the PUT could lose to it. ABD prevents this by reading from a majority before every write.
Here that first phase is optimistic, so that a PUT without a conflict takes one round trip:

1. The node writes at once. Each peer that acknowledges the write says whether it was *contested* there
   (``uncontested_writes.py``).
2. An earlier majority write had reached one member of every majority. If the PUT was uncontested at a
   majority, it has therefore replaced all such writes, and is done.
3. Otherwise the node catches up on the key, as for a majority read. If another write then *overrules* the
   PUT, the node writes the value again, and waits for a majority once more. It has seen every earlier
   majority write by now, so there is no third attempt.

A write that was made after the PUT had become visible, such as its delete, must not be undone by step 3. It
is recognized by its writer: wherever the PUT was uncontested, any local write that beats it came later. The
node therefore repeats a PUT only once the rival's writer has reported it as contested, or all members have
responded and none has that writer ID any more. If it cannot find out, the PUT fails.

Source: Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing Systems" (1995).
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.replica.interface.status import Contest
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.reads.view import View


def is_ordered_put(key: Key, goal: AckGoal) -> bool:
    """Return True if a PUT must win over earlier writes. An ``mv`` key keeps them as siblings instead."""
    return isinstance(goal.count, Quorum) and key[0] != Kind.MV


class ContestedPut:
    """Decides whether to repeat a PUT. Each ``view`` is its key after catching up."""

    def __init__(self, dot: Dot) -> None:
        self.dot = dot
        self._later_writers: frozenset[ReplicaId] = frozenset()
        self._earlier_writers: frozenset[ReplicaId] = frozenset()
        self._has_all_members = False

    def record(self, contest: Contest | None) -> None:
        """Add the result of a query for this PUT alone."""
        if contest is not None:
            self._later_writers |= contest.uncontested_at
            self._earlier_writers |= contest.contested_at
            self._has_all_members |= contest.has_all_members

    def record_response(self, query: AckGoal, contest: Contest | None) -> bool:
        """Add the result of ``next_query``. Return False if a writer has not responded."""
        self.record(contest)
        return self._has_all_members or query.writers <= self._later_writers | self._earlier_writers

    def next_query(self, view: View) -> AckGoal | None:
        """Return the goal that asks the rivals' writers about the PUT, or None if all have responded."""
        unknown = self._open_rivals(view) - self._earlier_writers
        return AckGoal(Quorum.ALL, writers=unknown) if unknown and not self._has_all_members else None

    def is_overruled(self, view: View) -> bool:
        """Return True if a write that did not follow the PUT hides or changes its value."""
        return bool(self._open_rivals(view))

    def _open_rivals(self, view: View) -> frozenset[ReplicaId]:
        return frozenset(_find_rivals(view, self.dot)) - self._later_writers


def _find_rivals(view: View, put: Dot) -> list[ReplicaId]:
    """Return the writers of all that keeps a read from returning exactly the value of ``put``."""
    register, rivals = view.entry, []
    if isinstance(register, CounterEntry):
        rivals = [shard.writer for shard in register.shards if not shard.is_reset]
        register = register.register
    if isinstance(register, LwwRegister):
        return rivals if register.dot == put else [register.dot.writer]
    if not isinstance(register, MvRegister):
        return []
    own = next((sibling for sibling in register.siblings if sibling.dot == put), None)
    values = [sibling for sibling in register.siblings if sibling.value is not None]
    if view.key[0] == Kind.MAP and len(register.siblings) > 1 and values:
        latest = max(values, key=lambda sibling: (sibling.timestamp, sibling.dot))
        if latest is not own:
            return [latest.dot.writer]
    if own is None:
        return []  # a sibling is replaced only by a write that has seen it
    expiry = view.collection_expiry
    if expiry is not None and own.timestamp < expiry.permanent_cutoff:  # the set or map was deleted
        return [expiry.dot.writer]
    if own.value is not None and own.value.expires_ms:  # another sibling would show once it has expired
        rivals += [sibling.dot.writer for sibling in values if sibling is not own]
    return rivals
