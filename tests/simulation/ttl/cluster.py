"""Runs a history, one step at a time. Each step returns a new cluster, so histories can share a prefix.

A step is a client command at a node, such as ``b: INCR``, or one of these:

* ``wait``: enough time passes for a short TTL to run out.
* ``wait and sweep``: the same, after which each node replaces its expired values with tombstones.
* ``a: sync``: node a exchanges all rows with the next node, even during a partition.
"""

from functools import cache, reduce
from typing import NamedTuple

from kvgossip.model.causality.hlc import timestamp_at
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import ReplicaId, is_element
from kvgossip.replica.writes.operations import Change, Increment, Touch, Write
from tests.simulation.ttl.commands import DATA_TYPES, Action, Event, Request
from tests.simulation.ttl.node import Node, Rows, merge, read, sweep, write

NODE_NAMES = "abc"
WAIT, SWEEP, SYNC = "wait", "wait and sweep", "sync"
START_MS = 1_000_000
STEP_MS = 7
WAIT_MS = 1_200


class Scenario(NamedTuple):
    data_type: str
    start: str | None
    """A command that node a runs, and that reaches all nodes, before the history begins."""
    is_partitioned: bool
    """If False, all nodes converge after every step."""
    skews_ms: tuple[int, ...]
    """How far the wall clock of each node is ahead."""
    start_ahead_ms: int = 0
    """How far the clock of node a is wrong while it runs ``start``. It is corrected before the history."""

    def steps(self) -> list[str]:
        names = NODE_NAMES[: len(self.skews_ms)]
        steps = [f"{name}: {command}" for name in names for command in DATA_TYPES[self.data_type].commands]
        if self.is_partitioned:
            initiators = names if len(names) > 2 else names[:1]  # two nodes have only one link
            steps += [f"{name}: {SYNC}" for name in initiators]
        return [*steps, WAIT, SWEEP]


class Member(NamedTuple):
    """A node, and what it has heard of (see ``Event``). The latter is tracked without asking the node."""

    node: Node
    observed: int = 0
    hlc_ms: int = 0
    """The latest wall time that the node has heard of, from its own clock or from a peer.

    This models ``node.hlc``, so that the rules do not depend on a clock that the code under test maintains.
    """


class Cluster(NamedTuple):
    scenario: Scenario
    members: tuple[Member, ...]
    now_ms: int
    events: tuple[Event, ...] = ()
    history: tuple[str, ...] = ()

    @classmethod
    def start(cls, scenario: Scenario, now_ms: int = START_MS) -> Cluster:
        members = tuple(Member(Node(ReplicaId(index + 1))) for index in range(len(scenario.skews_ms)))
        cluster = cls(scenario, members, now_ms)
        if scenario.start is not None:
            cluster = cluster._run_command(0, scenario.start, clock_error_ms=scenario.start_ahead_ms)
        return cluster._sync(*range(len(members)))

    def after(self, step: str) -> Cluster:
        elapsed_ms = WAIT_MS if step in (WAIT, SWEEP) else STEP_MS
        history = (*self.history, step)
        cluster = Cluster(self.scenario, self.members, self.now_ms + elapsed_ms, self.events, history)
        if step == SWEEP:
            cluster = cluster._sweep()
        elif step != WAIT:
            name, command = step.split(": ")
            index = NODE_NAMES.index(name)
            if command == SYNC:
                return cluster._sync(index, (index + 1) % len(self.members))
            cluster = cluster._run_command(index, command)
        return cluster if self.scenario.is_partitioned else cluster._sync(*range(len(self.members)))

    def rows_by_node(self) -> list[Rows]:
        return [member.node.rows for member in self.members]

    def _wall_ms(self, index: int) -> int:
        return self.now_ms + self.scenario.skews_ms[index]

    def _run_command(self, index: int, command: str, *, clock_error_ms: int = 0) -> Cluster:
        cluster = self
        for request in DATA_TYPES[self.scenario.data_type].commands[command]:
            cluster = cluster._run_request(index, request, clock_error_ms)
        return cluster

    def _run_request(self, index: int, request: Request, clock_error_ms: int) -> Cluster:
        """Only the write path sees ``clock_error_ms``. The event, and thus the rules, get the right time."""
        member, wall_ms = self.members[index], self._wall_ms(index)
        event_id = 1 << len(self.events)
        expires_ms = NO_TTL if request.ttl_ms == NO_TTL else wall_ms + request.ttl_ms
        node = write(member.node, _change_for(request, event_id, expires_ms), wall_ms + clock_error_ms)
        if clock_error_ms:
            node = node._replace(hlc=member.node.hlc)  # a node resets its HLC when its clock is corrected
        found_key = read(member.node.rows, wall_ms).total != 0
        sets_ttl = _sets_ttl(request, node.rows, wall_ms, found_key=found_key)
        if request.action is Action.TOUCH and not sets_ttl and node == member.node:
            return self  # the key does not exist
        observed_ms = [earlier.wall_ms for earlier in self.events if member.observed & earlier.id]
        # A node that knows a TTL judges it by the clocks of the requests on this key (``causal_ms``).
        # Conflicts are decided by the HLC, which every sync advances too (``hlc_ms``).
        event = Event(
            id=event_id,
            action=request.action,
            key=request.key,
            node=index,
            observed=member.observed,
            wall_ms=wall_ms,
            causal_ms=max([wall_ms, *observed_ms]),
            hlc_ms=max(member.hlc_ms, wall_ms),
            expires_ms=expires_ms if sets_ttl else None,
            found_key=found_key,
        )
        members = list(self.members)
        members[index] = Member(node, member.observed | event_id, event.hlc_ms)
        return Cluster(self.scenario, tuple(members), self.now_ms, (*self.events, event), self.history)

    def _sync(self, *indexes: int) -> Cluster:
        """Merge the rows of some nodes. Their HLCs advance as if each had just written an unrelated key."""
        members = list(self.members)
        rows = reduce(merge, [members[index].node.rows for index in indexes])
        observed, hlc_ms = 0, 0
        for index in indexes:
            observed |= members[index].observed
            hlc_ms = max(hlc_ms, members[index].hlc_ms, self._wall_ms(index))
        hlc = max(timestamp_at(hlc_ms), *[members[index].node.hlc for index in indexes])
        for index in indexes:
            node = members[index].node
            members[index] = Member(Node(node.writer, rows, hlc, node.dot_counter), observed, hlc_ms)
        return Cluster(self.scenario, tuple(members), self.now_ms, self.events, self.history)

    def _sweep(self) -> Cluster:
        """Sweep what has expired by every clock, as the grace period of a real sweep ensures."""
        members = []
        for member in self.members:
            node = member.node._replace(rows=sweep(member.node.rows, self.now_ms))
            members.append(member._replace(node=node))
        return self._replace(members=tuple(members))


@cache
def _change_for(request: Request, number: int, expires_ms: int) -> Change:
    match request.action:
        case Action.PUT:
            return Write(request.key, Value(b"%d" % number, "", expires_ms))
        case Action.INCREMENT:
            return Increment(request.key, number, expires_ms)
        case Action.DELETE:
            return Write(request.key, None)
        case Action.TOUCH:
            return Touch(request.key, expires_ms)


def _sets_ttl(request: Request, after: Rows, wall_ms: int, *, found_key: bool) -> bool:
    """Return True if a request sets or clears the TTL, which can depend on whether the key exists.

    A PUT replaces the TTL, unless it writes an element of a set or map. An increment sets one only if it
    creates the key. A DELETE clears it if nothing is left. A touch (``EXPIRE``) needs an existing key.
    """
    match request.action:
        case Action.PUT:
            return not is_element(request.key)
        case Action.INCREMENT:
            return request.ttl_ms != NO_TTL and not found_key
        case Action.DELETE:
            return read(after, wall_ms).total == 0
        case Action.TOUCH:
            return found_key
