"""What the checkers learn about a read with ``copies``, and about a write that a majority acknowledged."""

from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.interface.status import ReadQuorumReport

decode_row = lru_cache(maxsize=1_024)(decode_entry)
"""Cached, because most rows are the same on all nodes and from one read to the next."""

Members = frozenset[ReplicaId]
"""The members that one node counts toward a majority, including itself."""


class StoredState(NamedTuple):
    """What a node has stored. A batch counts once the node knows that it is durable, or has crashed."""

    replica: ReplicaId | None
    """None for a directory that no node has opened yet."""
    rows: Mapping[Key, bytes]
    clock: NodeClock
    is_vouched: bool
    """True if the node is running, and would tell a peer that ``clock`` covers all of ``rows``."""


class MajorityWrite(NamedTuple):
    key: Key
    dot: Dot
    began_ms: int
    ackers: frozenset[ReplicaId]
    memberships: frozenset[Members]
    """The members before and after the wait, which is one set unless they changed."""


class QuorumRead(NamedTuple):
    """A read that has succeeded or timed out, or the state on which a write is about to be decided."""

    node: str
    report: ReadQuorumReport
    began_ms: int
    before: Mapping[str, StoredState]
    """The state of each node when the read began."""
    after: Mapping[str, StoredState]
    """The same when it ended. That of ``node`` is the result of the read."""
    memberships: frozenset[Members]
    """As in ``MajorityWrite``."""
    acked: tuple[MajorityWrite, ...] | None
    """The writes that had been acknowledged when the read began. None unless it asked for a majority."""
    keys: tuple[Key, ...] = ()
    """The rows that are read. Empty for a listing of all keys."""
    is_early: bool = False
    """True if the wait has ended before its time limit."""
