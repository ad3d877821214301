"""Chooses a usable node on each side, runs a ``Replicator`` between them, and starts over after a failure.

Single requests never fail over, because a source node must be verified before its responses are trusted.

A node that is cut off may lack its peers' writes for as long as the partition lasts. It is used only if no
other is usable, since its peers may merely be down. The mirror is then ``degraded``, and keeps looking for a
better node.

A node whose watches report a health problem is left too, but only for one that is healthy and not behind.
Without such a node, the mirror warns once and carries on. It returns to such a node at an earlier URL once
that has passed its probation (``client/http/probation.py``).
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from itertools import takewhile
from threading import Thread
from typing import NamedTuple, NoReturn

import msgspec

from kvgossip.client.errors import RequestError
from kvgossip.client.following.node_health import NodeHealth
from kvgossip.client.http.probation import Probation, ReturnHistory
from kvgossip.client.nodes.credentials_file import CredentialsFile
from kvgossip.model.ids import Key
from kvgossip.model.permissions import Action
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import print_note
from kvgossip.tools.data import reconcile
from kvgossip.tools.mirror.acceptance import Acceptance, Override, RivalMirrorError
from kvgossip.tools.mirror.cluster import Cluster
from kvgossip.tools.mirror.comparison import batched, compare_ranges
from kvgossip.tools.mirror.replicator import Replicator
from kvgossip.tools.mirror.source import Source, check_separate_clusters, read_markers, resume_record
from kvgossip.tools.mirror.source_record import RecordFile, SourceRecord
from kvgossip.tools.mirror.status import State, Status
from kvgossip.tools.mirror.watches import is_unhealthy
from kvgossip.tools.remote.client import Client
from kvgossip.tools.remote.guards import CutOff, check_usable, find_cut_off
from kvgossip.tools.remote.nodes import Nodes

RETRY_DELAYS_S = (0.1, 0.5, 1.0, 2.0, 5.0)
"""The pauses after consecutive failures. The last one repeats."""
CHECK_INTERVAL_S = 1.0
"""How often a running mirror reads the markers, and asks whether its nodes are cut off."""
SEARCH_INTERVAL_S = 2.0
SWITCH_INTERVAL_S = 30.0
"""The least time between two switches to a better node, each of which costs a full comparison."""
CATCH_UP_GRACE_S = 3.0
"""A node that catches up within this time after a pause is not worth a switch."""
_TRANSIENT = (ExitCode.UNREACHABLE, ExitCode.UNHEALTHY)


class _Choice(NamedTuple):
    """A source node that has passed all checks against a destination node."""

    source: Source
    acceptance: Acceptance
    cut_off: CutOff | None
    is_unhealthy: bool

    @property
    def rank(self) -> tuple[bool, bool, bool]:
        """Lower is better."""
        return self.cut_off is not None, self.source.is_behind, self.is_unhealthy


@dataclass(slots=True)
class _Side:
    """The node that a running mirror uses in one cluster."""

    cluster: Cluster
    action: Action
    client: Client
    cluster_id: str
    cut_off: CutOff | None
    health: NodeHealth
    returns: ReturnHistory
    source: Source | None = None
    """None on the destination's side."""
    has_better_node: bool = False
    has_searched: bool = False
    """Whether a search has failed to find a better node since this one was last well."""
    search: Thread | None = None
    """Looks for a better node. It has its own thread, so that unreachable nodes do not delay the copying."""
    probations: dict[str, Probation] = field(default_factory=dict)
    """By URL, the nodes that are listed before this one."""
    return_url: str = ""
    """The one that has passed."""

    file: CredentialsFile | None = field(init=False)
    """The version of the credentials file with which the node was chosen."""

    def __post_init__(self) -> None:
        self.file = self.client.pool.credentials.file
        urls = (node.node_order.first.redacted for node in self.cluster.nodes().split())
        self.probations = {
            url: self.returns.start_probation() for url in takewhile(self.client.url.__ne__, urls)
        }


@dataclass(slots=True)
class Supervisor:
    source: Cluster
    destination: Cluster
    prefixes: Sequence[str]
    record_file: RecordFile
    status: Status
    override: Override = Override.NONE
    """Applies only to the first connection."""
    _has_connected: bool = field(default=False, init=False)
    _failure_count: int = field(default=0, init=False)
    _acceptance: Acceptance | None = field(default=None, init=False)
    _sides: Sequence[_Side] = field(default=(), init=False)
    _health: tuple[NodeHealth, NodeHealth] = field(
        default_factory=lambda: (NodeHealth(), NodeHealth()), init=False
    )
    """That of each side. It outlasts a connection, so that a warning is not repeated."""
    _returns: tuple[ReturnHistory, ReturnHistory] = field(
        default_factory=lambda: (ReturnHistory(), ReturnHistory()), init=False
    )
    _check_due_s: float = field(default=0.0, init=False)
    _search_due_s: float = field(default=0.0, init=False)

    def run_forever(self) -> NoReturn:
        """Raises ``CommandError`` for a conflicting mirror, or a wrong setting at the first connection."""
        while True:
            try:
                self._replicate(is_once=False)
            except (CommandError, RequestError) as error:
                if isinstance(error, RivalMirrorError) or not (self._has_connected or _is_transient(error)):
                    raise
                self._pause_after(error)

    def run_once(self) -> None:
        """Compare and copy all keys. Raises ``CommandError`` unless that made the two nodes equal."""
        status = self.status
        while status.state not in (State.FOLLOWING, State.DEGRADED):
            try:
                self._replicate(is_once=True)
            except CommandError as error:
                may_retry = self._has_connected and self._failure_count < len(RETRY_DELAYS_S)
                if not (may_retry and _is_transient(error)):
                    raise
                self._pause_after(error)
        if status.cut_off is not None and status.problem == status.cut_off.reason:
            print_note(f"{status.problem}, so the destination may lack writes that other nodes have")
        elif status.state is State.DEGRADED:
            raise CommandError(status.problem, ExitCode.UNHEALTHY)

    def plan(self) -> Iterator[tuple[Key, reconcile.Action]]:
        """Yield the changes that a run would make, and write nothing. Raises ``CommandError``.

        If the run would be refused, yield what it would do with the override, and then raise the refusal.
        """
        destination, destination_cut_off = self._choose_destination(Action.READ)
        refusal = None
        try:
            choice = self._choose_source(destination)
        except CommandError as error:
            if error.code is not ExitCode.CONFLICT:
                raise
            refusal = error
            choice = replace(self, override=Override.ALL)._choose_source(destination)
        source = choice.source
        self._warn_of_empty_prefixes(source)
        for cut_off in filter(None, (choice.cut_off, destination_cut_off)):
            print_note(f"{cut_off.reason}, so this list may be out of date")
        for batch in batched(compare_ranges(source.node, destination, source.ranges)):
            deletes = [key for key, action in batch if action is reconcile.Action.DELETE]
            withheld = {key for key, _ in source.read(deletes) if not source.may_delete(key)}
            for key, action in batch:
                if action is not reconcile.Action.KEEP and key not in withheld:
                    yield key, action
        if refusal is not None:
            raise refusal

    def connect(self) -> Replicator:
        """Choose the nodes, and have the source accepted. Raises ``CommandError`` if that is impossible."""
        destination, destination_cut_off = self._choose_destination(Action.WRITE)
        source, acceptance, source_cut_off, _ = self._choose_source(destination)
        if not self._has_connected:
            self._warn_of_empty_prefixes(source)
        acceptance.claim()
        self._acceptance = acceptance
        self._sides = (
            _Side(
                self.source,
                Action.READ,
                source.client,
                source.cluster_id,
                source_cut_off,
                self._health[0],
                self._returns[0],
                source,
            ),
            _Side(
                self.destination,
                Action.WRITE,
                acceptance.destination,
                acceptance.destination_id,
                destination_cut_off,
                self._health[1],
                self._returns[1],
            ),
        )
        self._report_cut_off()
        self._check_due_s = time.monotonic() + CHECK_INTERVAL_S
        return Replicator(
            source, destination, self.prefixes, self.record_file, self.status, acceptance.recheck
        )

    def step(self, replicator: Replicator) -> None:
        """Make the periodic checks if they are due, and let ``replicator`` work. Raises ``CommandError``."""
        for side in self._sides:
            if side.file is not None and side.client.pool.credentials.current_file() is not side.file:
                raise CommandError(f"{side.file.path} has changed", ExitCode.UNHEALTHY)
        if time.monotonic() >= self._check_due_s:
            assert self._acceptance is not None
            self._acceptance.recheck()
            for side, problems in zip(self._sides, replicator.node_problems, strict=True):
                side.health.update(problems)
                self._check_side(side, may_return=replicator.has_compared_all)
            self._report_cut_off()
            self._check_due_s = time.monotonic() + CHECK_INTERVAL_S
        replicator.step()

    def _replicate(self, *, is_once: bool) -> None:
        with closing(self.connect()) as replicator:
            replicator.start()
            self._has_connected = True
            while not replicator.has_compared_all:
                self.step(replicator)
            self._failure_count = 0
            while not is_once:
                self.step(replicator)

    def _pause_after(self, error: Exception) -> None:
        self.status.enter(State.RETRYING, str(error))
        time.sleep(RETRY_DELAYS_S[min(self._failure_count, len(RETRY_DELAYS_S) - 1)])
        self._failure_count += 1

    def _warn_of_empty_prefixes(self, source: Source) -> None:
        for prefix in source.empty_prefixes:
            print_note(f"--prefix {prefix} matches no key at the source; check its spelling")

    # -- choosing nodes

    def _choose_destination(self, action: Action) -> tuple[Nodes, CutOff | None]:
        errors, fallbacks = [], []
        for node in self._candidates(self.destination):
            try:
                with closing(Client(node)) as client:
                    check_usable(client, action, self.prefixes)
                    cut_off = find_cut_off(client, self.prefixes[0])
                    rank = cut_off is not None, is_unhealthy(client, self.prefixes[0])
            except CommandError as error:
                errors.append(error)
                continue
            if not any(rank):
                return node, None
            fallbacks.append((rank, node, cut_off))
        if not fallbacks:
            raise _no_node_error("destination", errors)
        return min(fallbacks, key=lambda fallback: fallback[0])[1:]

    def _choose_source(self, destination: Nodes) -> _Choice:
        """Return the first node that is not cut off, behind or unhealthy, or else the best of the others."""
        record = self._load_record()
        errors, choices = [], []
        for node in self._candidates(self.source):
            try:
                choices.append(self._verify(node, destination, record))
            except CommandError as error:
                errors.append(error)
                continue
            if not any(choices[-1].rank):
                break
        if not choices:
            raise _no_node_error("source", errors)
        return min(choices, key=lambda choice: choice.rank)

    def _verify(self, node: Nodes, destination: Nodes, record: SourceRecord) -> _Choice:
        override = Override.NONE if self._has_connected else self.override
        source = Source(node, destination, self.prefixes)
        cut_off = find_cut_off(source.client, self.prefixes[0])
        source.sample()
        is_proven = override is Override.NONE and resume_record(source, record)
        check_separate_clusters(source, destination, self.prefixes)
        acceptance = Acceptance(source, destination, self.prefixes, self.destination.addresses())
        if self._acceptance is not None:
            acceptance.continue_from(self._acceptance)
        acceptance.check(override, record, is_proven=is_proven)
        return _Choice(source, acceptance, cut_off, is_unhealthy(source.client, self.prefixes[0]))

    def _load_record(self) -> SourceRecord:
        """Load the record. In one of release 0.5.0, fill in what the default file name proves."""
        record, addresses = self.record_file.load(), sorted(self.destination.addresses())
        if record.prefixes is None and self.record_file.has_default_name(addresses, self.prefixes):
            return msgspec.structs.replace(record, prefixes=[*self.prefixes], destination_addresses=addresses)
        return record

    def _candidates(self, cluster: Cluster) -> Iterator[Nodes]:
        # The first node may pass every check and still fail, as with a bad disk.
        return cluster.nodes().reachable(shuffles=self._failure_count > 1)

    # -- nodes that are cut off or unhealthy

    def _check_side(self, side: _Side, *, may_return: bool) -> None:
        """Update ``side.cut_off``. Raises ``CommandError`` to start over if there is a better node."""
        if side.cut_off is None:
            side.cut_off = find_cut_off(side.client, self.prefixes[0])
        else:  # waiting for a peer every second would delay the copying
            side.cut_off = find_cut_off(side.client, self.prefixes[0], wait_s=0.05)
        if side.cut_off is None and not side.health.is_serious(CATCH_UP_GRACE_S):
            side.has_better_node = side.has_searched = False
            if may_return and side.return_url:
                side.returns.record_return()
                raise CommandError(f"returning to {side.return_url}", ExitCode.UNHEALTHY)
            if may_return and side.probations:
                self._start_search(side, self._probe_earlier_nodes)
            return
        side.return_url = ""
        if side.has_better_node:
            reason = side.health.describe(side.client.url) if side.cut_off is None else side.cut_off.reason
            self._search_due_s = time.monotonic() + SWITCH_INTERVAL_S
            raise CommandError(f"{reason}; switching to another node", ExitCode.UNHEALTHY)
        if side.has_searched and (warning := side.health.take_warning(side.client.url)):
            print_note(warning)
        if time.monotonic() >= self._search_due_s:
            self._start_search(side, self._search_better_node)

    def _start_search(self, side: _Side, search: Callable[[_Side], None]) -> None:
        if not (side.search and side.search.is_alive()):
            side.search = Thread(target=search, args=(side,), daemon=True)
            side.search.start()

    def _probe_earlier_nodes(self, side: _Side) -> None:
        with suppress(CommandError, RequestError):
            for node in side.cluster.nodes().split():
                url, is_healthy = node.node_order.first.redacted, False
                if url == side.client.url:
                    break
                probation = side.probations.setdefault(url, side.returns.start_probation())
                with suppress(CommandError, RequestError), closing(Client(node)) as client:
                    is_healthy = self._is_better_node(client, side)
                if probation.record(is_healthy=is_healthy):
                    side.return_url = url
                    return
        time.sleep(SEARCH_INTERVAL_S)

    def _search_better_node(self, side: _Side) -> None:
        with suppress(CommandError, RequestError):  # the token file may be unreadable for a moment
            for node in side.cluster.nodes().reachable():
                with suppress(CommandError, RequestError), closing(Client(node)) as client:
                    if client.url != side.client.url and self._is_better_node(client, side):
                        side.has_better_node = True
                        return
        side.has_searched = True
        time.sleep(SEARCH_INTERVAL_S)

    def _is_better_node(self, client: Client, side: _Side) -> bool:
        check_usable(client, side.action, self.prefixes)
        cluster_id, _ = read_markers(client, self.prefixes)
        if cluster_id != side.cluster_id:
            return False
        if is_unhealthy(client, self.prefixes[0]) or find_cut_off(client, self.prefixes[0]) is not None:
            return False
        # The other nodes may never get the latest writes of a node that is cut off, so it is left regardless.
        return side.cut_off is not None or side.source is None or not side.source.is_ahead_of(client)

    def _report_cut_off(self) -> None:
        cut_offs = [side.cut_off for side in self._sides if side.cut_off is not None]
        if not cut_offs:
            self.status.set_cut_off(None)
            return
        # The reason omits the duration, because a report is printed whenever the problem changes.
        urls = " and ".join(side.client.url for side in self._sides if side.cut_off is not None)
        reason = f"{urls} {'has' if len(cut_offs) == 1 else 'have'} not synchronized with a peer recently"
        durations_s = [cut_off.duration_s for cut_off in cut_offs if cut_off.duration_s is not None]
        self.status.set_cut_off(
            CutOff(reason, max(durations_s) if len(durations_s) == len(cut_offs) else None)
        )


def _is_transient(error: Exception) -> bool:
    return isinstance(error, CommandError) and error.code in _TRANSIENT


def _no_node_error(role: str, errors: Sequence[CommandError]) -> CommandError:
    """Combine the errors of all nodes. The result is transient if any node may recover."""
    message = "; ".join(sorted(set(map(str, errors))))
    if all(isinstance(error, RivalMirrorError) for error in errors):
        return RivalMirrorError(message)  # it may be about either side
    return CommandError(f"{role}: {message}", next(filter(_is_transient, errors), errors[0]).code)
