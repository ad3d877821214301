"""What the checkers learn about membership: the member tables of the running nodes, and their condition."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import permutations
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.health import HealthProblem
from kvgossip.model.ids import Address, Key, ReplicaId, format_id
from kvgossip.model.member import HOST_NAME_TAG, Member, MemberClaim


class Row(NamedTuple):
    member: Member
    claim: MemberClaim
    is_live: bool


@dataclass(frozen=True, slots=True)
class Process:
    """A running node at one moment."""

    node: str
    member: Member
    """Its own record."""
    counted: Mapping[ReplicaId, Row]
    """The members that it counts toward a majority, including itself."""
    tuning: Tuning
    seeds: tuple[Address, ...]
    cluster_id: bytes
    reachable: frozenset[ReplicaId]
    """The other running processes from which no partition separates it."""
    refused_ms: int
    """For how long its transport has kept refusing a process because of an address conflict."""
    reports_conflict: bool

    def is_in_touch_with(self, other: Process) -> bool:
        """True if ``other`` is a member that counts, and is reachable at the address that this node has."""
        replica = other.member.replica
        row = self.counted.get(replica)
        return row is not None and row.member.peer == other.member.peer and replica in self.reachable

    @property
    def running_count(self) -> int:
        """How many of the counted members are really running and reachable, including itself."""
        return 1 + len(self.reachable & self.counted.keys())

    @property
    def reaches_majority(self) -> bool:
        return 2 * self.running_count > len(self.counted)

    @property
    def sees_majority(self) -> bool:
        return 2 * sum(row.is_live for row in self.counted.values()) > len(self.counted)

    def describe_table(self) -> str:
        rows = (f"{describe(row.member)} {row.claim.state.name.lower()}" for row in self.counted.values())
        return f"{self.node} counts {', '.join(sorted(rows))}"


class Contacts:
    """Tracks for how long each node has been in touch with each of its members, according to the samples."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._since_ms: dict[tuple[str, ReplicaId, int, int], int] = {}
        """By node, member and their generations, so that a restart of either begins a new contact."""

    def record(self, processes: Sequence[Process], now_ms: int) -> None:
        keys = (
            (one.node, other.member.replica, one.member.generation, other.member.generation)
            for one, other in permutations(processes, 2)
            if one.is_in_touch_with(other)
        )
        self.now_ms, self._since_ms = now_ms, {key: self._since_ms.get(key, now_ms) for key in keys}

    def durations_ms(self, node: str) -> dict[ReplicaId, int]:
        return {key[1]: self.now_ms - since_ms for key, since_ms in self._since_ms.items() if key[0] == node}


class Condition(NamedTuple):
    """A process, with the facts that are too costly to sample every second."""

    process: Process
    root: str
    problems: frozenset[str]
    garbage: tuple[Key, ...]
    """The keys of its tombstones and expired values."""
    is_settled: bool
    """True if its seeds can no longer lead it into another cluster."""
    has_had_data: bool
    expects_cluster: bool
    """True if it has seeds other than local discovery ports, or got a ``join`` while it was empty."""
    clock_error_ms: int
    """How far its wall clock is from the median of the running nodes' clocks."""


@dataclass(frozen=True, slots=True)
class Group:
    """Running nodes that see each other as live, directly or through others."""

    conditions: Sequence[Condition]
    has_every_disk: bool
    """True if all nodes are in the group, and no disk has ever been lost."""

    @property
    def processes(self) -> list[Process]:
        return [condition.process for condition in self.conditions]

    @property
    def absent(self) -> list[Row]:
        """The members that the first node counts, but that are not in the group."""
        present = {process.member.replica for process in self.processes}
        return [row for replica, row in self.processes[0].counted.items() if replica not in present]

    @property
    def has_majority(self) -> bool:
        return len(self.conditions) > len(self.absent)

    @property
    def awaits_member(self) -> bool:
        """True if a member is down. A stopped one holds up neither GC nor a check."""
        return any(not row.claim.is_stopped for row in self.absent)

    @property
    def awaits_data(self) -> bool:
        """True if the group rightly waits for a complete copy, or is a lone node that may have a cluster."""
        if all(HealthProblem.DATA_INCOMPLETE in condition.problems for condition in self.conditions):
            return not self.has_every_disk
        first = self.conditions[0]
        is_alone = len(first.process.counted) == 1
        return is_alone and first.expects_cluster and not (first.is_settled and first.has_had_data)

    @property
    def must_serve(self) -> bool:
        return self.has_majority and not self.awaits_data


class Decider(Enum):
    """Whose decision it was that a node forgets a member."""

    PEER = auto()
    TIMER = auto()
    OPERATOR = auto()


class Forgetting(NamedTuple):
    process: Process
    """The node, just after it has forgotten ``member``."""
    member: Member
    claim: MemberClaim
    decider: Decider

    def had_majority(self, *, was_counted: bool) -> bool:
        """Return True if the node reached a majority of the members that counted before this decision."""
        return 2 * self.process.running_count > len(self.process.counted) + was_counted

    @property
    def is_replacement(self) -> bool:
        """True if a live member has the same name, which justifies a shorter wait and needs no majority.

        A name that is only the host's counts only at the same address.
        """
        old = self.member
        return any(
            new.name == old.name and (new.peer == old.peer or HOST_NAME_TAG not in (*old.tags, *new.tags))
            for new in (row.member for row in self.process.counted.values() if row.is_live)
        )


class IdlePeriod(NamedTuple):
    """The frames that the nodes of each cluster sent to each other while no client was active."""

    node_seconds: int
    byte_count: int
    messages: Counter[str]


def form_groups(conditions: Iterable[Condition]) -> list[list[Condition]]:
    groups: list[list[Condition]] = []
    for condition in conditions:
        linked = [group for group in groups if any(_are_linked(condition, other) for other in group)]
        groups = [group for group in groups if group not in linked]
        groups.append([*(other for group in linked for other in group), condition])
    return groups


def describe(member: Member) -> str:
    """Return a member's name with the end of its replica ID, which tells a successor from its predecessor."""
    return f"{member.name}/{format_id(member.replica)[-4:]}"


def _are_linked(first: Condition, second: Condition) -> bool:
    pairs = ((first.process, second.process), (second.process, first.process))
    rows = (one.counted.get(other.member.replica) for one, other in pairs)
    return any(row is not None and row.is_live for row in rows)
