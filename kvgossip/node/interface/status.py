"""What a replica says about itself and its members: plain values for ``/v1/status``, logs and tests."""

from dataclasses import dataclass, replace
from enum import StrEnum

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Generation, ReplicaId, StartNumber
from kvgossip.model.member import Member, MemberClaim, MemberState
from kvgossip.protocol.swim.member_table import TrackedMember


@dataclass(frozen=True, slots=True)
class EntryCounts:
    """What a whole walk through the entries counted; not of one moment, and some minutes old."""

    key_count: int = 0
    """Keys with at least one value; one that has expired counts."""
    tombstone_count: int = 0
    """Keys without any value."""
    sibling_count: int = 0
    """Values of keys that have more than one."""


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """One node, as of its last commit."""

    name: str
    cluster: str
    cluster_id: str
    """32 hexadecimal digits: the identity that the cluster got at its birth."""
    software: str
    replica: ReplicaId
    generation: Generation
    start_number: StartNumber
    root: str
    """32 hexadecimal digits: the fingerprint of all entries. Equal on two nodes exactly if they agree."""
    entry_count: int
    """Tombstones included."""
    clock: NodeClock
    is_started: bool
    """False until the identity of this start is durable; until then nothing is sent or answered."""
    read_only_because: str | None
    """Set while the disk refuses commits, and after one whose outcome is unknown until a restart."""
    clock_correction_ms: int
    """What is added to this node's wall clock because most others' differ from it; 0 if it is right."""
    hot_rumor_count: int
    entry_counts: EntryCounts | None
    """None before the first walk has ended."""
    counters: dict[str, int]
    """Totals since the start by stable names such as ``frames_refused`` or ``exchange_bytes_sent``."""


class LagReason(StrEnum):
    """Why a node is behind."""

    BOOTSTRAP = "bootstrap"
    RESTORE = "restore"
    REPLICATION = "replication"
    """It has missed writes, or they arrive more slowly than they are made."""


@dataclass(frozen=True, slots=True)
class Lag:
    """An estimate of how far a node is behind its peers. What cannot be estimated yet is None."""

    reason: LagReason
    missing_entries: int | None
    missing_bytes: int | None
    received_entries: int
    """Since this catch-up began."""
    received_bytes: int
    entries_per_s: float
    bytes_per_s: float
    """Of keys and entries, before compression."""
    remaining_ms: int | None
    """At the current rate, and without further writes."""
    stalled_ms: int
    """How long nothing has arrived; 0 while the node makes progress."""


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A member as this node sees it. ``heard_ms_ago`` is None if it was never heard of in this start."""

    member: Member
    state: str
    """``alive``, ``suspect``, ``down`` or ``left``."""
    incarnation: int
    heard_ms_ago: int | None
    phi: float
    """How unlikely its silence is, by its history: 8 is one in a hundred million."""
    round_trip_ms: int | None
    """Of the last probe that it answered itself."""
    is_self: bool
    replaced_by: ReplicaId | None = None
    """The live member of which this one is an earlier instance, if any."""


@dataclass(frozen=True, slots=True)
class MemberRoot:
    """A member's answer to a convergence check; ``root`` is None if it gave none in time."""

    replica: ReplicaId
    name: str
    state: str
    root: str | None
    entry_count: int
    clock_hash: str


@dataclass(frozen=True, slots=True)
class ConvergenceReport:
    """The answers of all members that have not left, this node's first."""

    members: tuple[MemberRoot, ...]

    @property
    def converged(self) -> bool:
        """True if every member answered and all roots are equal."""
        roots = {member.root for member in self.members}
        return len(roots) == 1 and None not in roots


@dataclass(frozen=True, slots=True)
class MemberAckStatus:
    """Whether a member has a certain write on its disk; ``has_it`` is None if it has not said."""

    replica: ReplicaId
    name: str
    zone: str
    state: str
    has_write: bool | None


@dataclass(frozen=True, slots=True)
class WriteAckReport:
    """Who has a write, of all members that have not left; this node first."""

    dot: Dot
    members: tuple[MemberAckStatus, ...]
    is_goal_reached: bool = False
    """True if the write came as far as was asked for."""

    @property
    def count(self) -> int:
        """How many have said that they have it."""
        return sum(member.has_write is True for member in self.members)


def state_of(peer: TrackedMember) -> str:
    """A member's state as people read it. One that was not heard of since this start is a suspect to them."""
    if peer.claim.is_present and not peer.is_confirmed:
        return state_name(replace(peer.claim, state=MemberState.SUSPECT))
    return state_name(peer.claim)


def state_name(claim: MemberClaim) -> str:
    return claim.state.name.lower()
