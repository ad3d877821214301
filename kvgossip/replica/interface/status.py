"""Snapshots of a replica and its members, for ``/v1/status``, logs and tests."""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Generation, Key, ReplicaId, StartNumber
from kvgossip.model.member import Member, MemberClaim


@dataclass(frozen=True, slots=True)
class EntryCounts:
    """The totals from the scrubber's last full scan.

    Rows change while the scan runs, so the totals are approximate, and can be minutes old.
    """

    key_count: int = 0
    """Keys with at least one value, including expired values."""
    tombstone_count: int = 0
    """Keys that have only a tombstone."""
    sibling_count: int = 0
    """The total number of values in keys that have more than one."""


class Received(NamedTuple):
    entries: int
    """The new entries, which changed this node's data."""
    duplicates: int
    """The entries, and the offers of large ones, whose writes this node had already applied."""
    bytes: int
    """The size of all messages of the mechanism, and of the large entries that it offered."""
    superseded: int = 0
    """The entries that arrived for the first time, but lost to a later write that this node had."""


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """The state of one node as of its last commit."""

    name: str
    cluster: str
    cluster_id: str
    """The ID that the cluster received when it was created, as 32 hexadecimal digits."""
    software: str
    replica: ReplicaId
    generation: Generation
    start_number: StartNumber
    root: str
    """The Merkle root, as 32 hexadecimal digits. It is equal on two nodes exactly if their data is."""
    entry_count: int
    """The number of rows, including tombstones."""
    clock: NodeClock
    is_started: bool
    """False until the new generation is durable. Until then the node does not talk to its peers."""
    read_only_because: str | None
    """Set while the disk rejects commits. After a commit with an unknown outcome, it stays until restart."""
    clock_correction_ms: int
    """The offset added to the wall clock because it disagrees with most peers. Usually 0."""
    hot_rumor_count: int
    entry_counts: EntryCounts | None
    """None until the scrubber has finished its first scan."""
    counters: dict[str, int]
    """Metric counters since startup, by stable names such as ``frames_refused``."""
    received: dict[str, Received]
    """What each mechanism has delivered since startup: ``log``, ``rumors`` and ``anti-entropy``."""


class LagReason(StrEnum):
    """Why a node is behind."""

    BOOTSTRAP = "bootstrap"
    """The node is making its initial copy of the cluster's data."""
    RESTORE = "restore"
    """The node was restored from a backup and is fetching the later writes."""
    REPLICATION = "replication"
    """The node has missed writes, or they replicate more slowly than clients make them."""


@dataclass(frozen=True, slots=True)
class Lag:
    """An estimate of how far a node is behind its peers. A field is None until it can be estimated."""

    reason: LagReason
    missing_entries: int | None
    missing_bytes: int | None
    received_entries: int
    """The entries received since this catch-up began."""
    received_bytes: int
    entries_per_s: float
    bytes_per_s: float
    """Counts keys and entries before compression."""
    remaining_ms: int | None
    """The time to catch up at the current rate, assuming no further writes."""
    stalled_ms: int
    """How long nothing has arrived; 0 while the node makes progress."""


class StallCause(StrEnum):
    """Why replication from a peer makes no progress."""

    OVERWRITTEN = "overwritten"
    """The peer replaces each version of a large value before this node has fetched it."""
    SILENT = "silent"
    """The peer has newer data, and none of it arrives."""


@dataclass(frozen=True, slots=True)
class Stall:
    """A reachable peer from which replication makes no progress."""

    replica: ReplicaId
    name: str
    cause: StallCause
    stalled_ms: int
    key: Key | None = None
    """A key that does not arrive, if one is known."""


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A member as this node sees it. ``heard_ms_ago`` is None without any contact since startup."""

    member: Member
    state: str
    """``alive``, ``suspect``, ``down`` or ``left``."""
    incarnation: int
    heard_ms_ago: int | None
    phi: float
    """The phi accrual suspicion level. At 8, a silence this long has a probability of 1 in 10^8."""
    round_trip_ms: int | None
    """The round-trip time of the last probe that the member acknowledged directly."""
    is_self: bool
    replaced_by: ReplicaId | None = None
    """If this member has come back under a new replica ID, the ID of that live successor."""
    is_stopped: bool = False
    """True if it has left but expects to return, and so still counts toward ``copies``."""


@dataclass(frozen=True, slots=True)
class MemberRoot:
    """A member's response to a convergence check. ``root`` is None if it timed out."""

    replica: ReplicaId
    name: str
    state: str
    root: str | None
    entry_count: int
    clock_hash: str
    stalled_peers: tuple[ReplicaId, ...] = ()
    """The peers from which the member's replication is stalled."""
    problems: tuple[str, ...] = ()
    """The member's health problems that are not gossiped."""


@dataclass(frozen=True, slots=True)
class ConvergenceReport:
    """The Merkle roots of all members that have not left, starting with this node."""

    members: tuple[MemberRoot, ...]
    has_earlier_writes: bool = False
    """True if the roots of those that responded differ, but only by writes made since the check began."""
    behind: tuple[ReplicaId, ...] = ()
    """The members that are known to lack an earlier write."""

    @property
    def are_roots_equal(self) -> bool:
        """True if every member responded with the same root."""
        roots = {member.root for member in self.members}
        return len(roots) == 1 and None not in roots

    @property
    def converged(self) -> bool:
        """True if every member has every write that any of them had when the check began."""
        have_all_responded = all(member.root is not None for member in self.members)
        return self.are_roots_equal or (self.has_earlier_writes and have_all_responded)


@dataclass(frozen=True, slots=True)
class MemberAckStatus:
    """Whether a member has a given write on disk. ``has_write`` is None if it has not responded."""

    replica: ReplicaId
    name: str
    zone: str
    state: str
    has_write: bool | None
    is_stopped: bool = False


@dataclass(frozen=True, slots=True)
class Contest:
    """The writer IDs of the nodes that have confirmed a write (``quorums/write_order.py``)."""

    uncontested_at: frozenset[ReplicaId]
    contested_at: frozenset[ReplicaId]
    has_all_members: bool


@dataclass(frozen=True, slots=True)
class WriteAckReport:
    """The replication status of a write on all members that count toward it, starting with this node."""

    dot: Dot
    members: tuple[MemberAckStatus, ...]
    is_goal_reached: bool = False
    """True if the write has reached the requested number of replicas."""
    missing: tuple[MemberAckStatus, ...] = ()
    """If the goal was missed although there are enough members, those whose copies it still needed."""
    contest: Contest | None = None
    """None if the write was uncontested at enough members for the goal, and no writer was asked about."""

    @property
    def count(self) -> int:
        return sum(member.has_write is True for member in self.members)


@dataclass(frozen=True, slots=True)
class ReadQuorumReport:
    """The outcome of the wait before a read with ``copies``. The counts include this node, if it is eligible.

    All are 0 if the size of the cluster is unknown.
    """

    is_goal_reached: bool = False
    """True if this node has every write that enough members had stored when the wait began."""
    member_count: int = 0
    required_count: int = 0
    response_count: int = 0
    synced_count: int = 0
    """The number of responders whose writes this node has."""
    silent: tuple[str, ...] = ()
    """The names of the eligible members that have not responded."""
    synced: tuple[ReplicaId, ...] = ()
    """The members that ``synced_count`` counts."""
    stopped: tuple[str, ...] = ()
    """Those of ``silent`` that were shut down."""

    @property
    def is_behind(self) -> bool:
        """True if enough members have responded, but this node still lacks some of their writes."""
        return not self.is_goal_reached and 0 < self.required_count <= self.response_count


def state_name(claim: MemberClaim) -> str:
    return claim.state.name.lower()
