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
is recognized by its writer: wherever the PUT was uncontested, any local write that beats it came later.

Source: Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing Systems" (1995).
"""

from collections.abc import Container

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.ids import Key, Kind, ReplicaId
from kvgossip.node.read_path.view import View
from kvgossip.node.replication.write_acks import AckGoal, Quorum


def is_ordered_put(key: Key, goal: AckGoal) -> bool:
    """Return True if a PUT must win over earlier writes. An ``mv`` key keeps them as siblings instead."""
    return isinstance(goal.count, Quorum) and key[0] != Kind.MV


def is_overruled(view: View, put: Dot, later_writers: Container[ReplicaId]) -> bool:
    """Return True if a write that may have preceded ``put`` hides or changes its value.

    ``view`` is the key after catching up, and ``later_writers`` is from the PUT's ``WriteAckReport``.
    """
    return any(writer not in later_writers for writer in _find_rivals(view, put))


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
        latest = max(values, key=lambda sibling: (sibling.stamp, sibling.dot))
        if latest is not own:
            return [latest.dot.writer]
    if own is None:
        return []  # a sibling is replaced only by a write that has seen it
    expiry = view.collection_expiry
    if expiry is not None and own.stamp < expiry.permanent_cutoff:  # the set or map was deleted
        return [expiry.dot.writer]
    return rivals
