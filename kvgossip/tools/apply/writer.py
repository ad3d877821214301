"""Plans the changes of ``kvgossip apply``, and writes them without overwriting what has changed since.

If the files have ``a=1, b=2`` and the node has ``b=3, c=4``, the plan adds ``a`` and changes ``b``. With
``--prune`` it deletes ``c``; otherwise ``c`` is only counted as *extra*.

One node is not enough during a partition. If A has ``b=2`` and B has a later ``b=3``, a comparison at A finds
nothing to write, and ``b=3`` wins after the heal. So the files are compared at every node that responds. The
*main* node is the first that can synchronize with a peer right now, and it gets its changes. Another node
gets its own changes too, unless the main node has received all the writes that make it differ: such a node is
either behind or in need of the same changes, and replication takes care of both.

Each write is conditional on the version in the plan:

    add       PUT     If-None-Match: *
    change    PUT     If-Match: the ETag in the plan
    delete    DELETE  If-Match: the ETag in the plan

A batch cannot carry preconditions, so each key is a request of its own, sent from a pool of threads. The
deletes follow the puts and are skipped if a put fails, so a renamed setting always has one of its names.
During a partition, a key may be written at several nodes, and its result is then the worst of them.
"""

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from itertools import chain, filterfalse
from typing import NamedTuple

from kvgossip.client.http import distance
from kvgossip.client.http.session import NEW_SESSION
from kvgossip.client.nodes.node_url import NodeUrl
from kvgossip.model import permissions
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.terminal.output import print_note
from kvgossip.tools.apply.files import SourceFiles
from kvgossip.tools.data.reconcile import Action, KeyPair, compare, compare_keys
from kvgossip.tools.remote.batches import encode_operation, key_fields
from kvgossip.tools.remote.client import Client, ClientOperation, Reply, key_target, retry_while_overloaded
from kvgossip.tools.remote.current_values import read_range
from kvgossip.tools.remote.guards import CutOff, check_complete, check_permissions, find_cut_off
from kvgossip.tools.remote.nodes import Nodes
from kvgossip.tools.remote.readiness import is_serving

PROBE_TIMEOUT_S = 5.0
"""How long a node that does not respond delays the command, if another one does respond."""


REQUESTS_IN_FLIGHT = 16
"""Enough for the node to put several writes into one commit."""


# -- planning


@dataclass(slots=True)
class NodePlan:
    nodes: Nodes
    puts: list[KeyPair] = field(default_factory=list)
    deletes: list[KeyPair] = field(default_factory=list)
    extra_count: int = 0
    kept: dict[Key, str] = field(default_factory=dict)
    """The keys that ``--prune`` spares, each with the file that may have it."""


class Plan:
    """The changes at all nodes. A key that differs at several is listed once, as the first has it."""

    def __init__(self, prefix: str, key_count: int, node_plans: Sequence[NodePlan]) -> None:
        self.prefix = prefix
        self.node_plans = node_plans
        puts = {pair.key: pair for plan in reversed(node_plans) for pair in plan.puts}
        deletes = {pair.key: pair for plan in reversed(node_plans) for pair in plan.deletes}
        self.deletes = [deletes[key] for key in sorted(deletes)]
        self.changes = [puts[key] for key in sorted(puts)] + self.deletes
        self.unchanged_count = key_count - len(puts)
        self.extra_count = max(plan.extra_count for plan in node_plans)
        self.kept: dict[str, list[Key]] = defaultdict(list)
        for key, reason in sorted({item for plan in node_plans for item in plan.kept.items()}):
            self.kept[reason].append(key)


@dataclass(frozen=True, slots=True)
class Planner:
    source: SourceFiles
    prunes: bool
    prunes_unread: bool
    """Whether to delete even the keys of files that are empty, skipped or excluded."""
    allows_partial: bool

    def make_plan(self, nodes: Nodes) -> Plan:
        """Compare the source with the nodes, and warn of those that are cut off. Raises ``CommandError``."""
        cut_offs = self._survey(nodes)
        main = min(cut_offs, key=lambda node: cut_offs[node] is not None)
        for cut_off in filter(None, cut_offs.values()):
            print_note(f"warning: {cut_off.reason}")
        if cut_offs[main] is not None:
            print_note(
                "warning: no node is in touch with its cluster, so the files are compared at every URL that"
                " responds. A change made at any other node may still win; add that node to --url, or run"
                " the command again after the partition has healed or the node has caught up"
            )
        other_plans = []
        for node in cut_offs:
            if node is main:
                continue
            try:
                plan = self._compare(node)
                if cut_offs[main] is not None or not self._has_received(main, plan):
                    other_plans.append(plan)
            except CommandError as error:
                print_note(f"warning: skipped a node: {_with_url(error, node)}")
        # The main node is read last, so that its listing has the writes that it was found to have received.
        nodes.node_order.prefer(main.node_order.first)
        return Plan(self.source.prefix, len(self.source), [self._compare(nodes), *other_plans])

    def _survey(self, cluster: Nodes) -> dict[Nodes, CutOff | None]:
        """Probe the nodes concurrently, and return the usable ones in order. Raises ``CommandError``."""
        order, timeout_s = cluster.node_order, cluster.timeout_s
        nodes = {node.node_order.first: node for node in cluster.split()}
        outcomes: dict[NodeUrl, CutOff | CommandError | None] = {}
        retried = list(nodes)
        if len(nodes) > 1 and timeout_s > PROBE_TIMEOUT_S:
            distance.measure(nodes)
            outcomes = self._probe_all(nodes, PROBE_TIMEOUT_S)
            # A node may merely be slow, but the others must not wait again for a URL that is cut off.
            retried = list(filterfalse(distance.is_silent, nodes)) or retried
        if all(isinstance(outcome, CommandError) for outcome in outcomes.values()):
            outcomes |= self._probe_all({url: nodes[url] for url in retried}, timeout_s)
        errors = {url: outcome for url, outcome in outcomes.items() if isinstance(outcome, CommandError)}
        usable = {url: outcome for url, outcome in outcomes.items() if not isinstance(outcome, CommandError)}
        if not usable:
            # A configuration error, such as a bad token, outranks an outage.
            refusal = next((each for each in errors.values() if each.code is not ExitCode.UNREACHABLE), None)
            raise refusal or CommandError("; ".join(map(str, errors.values())), ExitCode.UNREACHABLE)
        for url, error in errors.items():
            order.avoid(url)
            if url not in order.local_guesses:
                print_note(f"warning: skipped a node: {error}")
        # The node on this host may be listed as well.
        ports = {url.port for url in order.own_urls if url in usable and url not in order.local_guesses}
        repeats = [url for url in order.local_guesses if url.port in ports]
        return {nodes[url]: cut_off for url, cut_off in usable.items() if url not in repeats}

    def _probe_all(
        self, nodes: Mapping[NodeUrl, Nodes], timeout_s: float
    ) -> dict[NodeUrl, CutOff | CommandError | None]:
        probed = [node.with_timeout(timeout_s) for node in nodes.values()]
        if len(probed) == 1:  # Ctrl-C interrupts only the main thread
            return dict.fromkeys(nodes, self._probe(probed[0]))
        with ThreadPoolExecutor(len(probed)) as pool:
            return dict(zip(nodes, pool.map(self._probe, probed), strict=True))

    def _probe(self, node: Nodes) -> CutOff | CommandError | None:
        with closing(Client(node)) as client:
            try:
                cut_off = find_cut_off(client, self.source.sample_name, staleness_s=0)
                if not self.allows_partial:
                    self._check_whole_prefix_is_visible(client)
            except CommandError as error:
                return _with_url(error, node)
        return cut_off

    def _check_whole_prefix_is_visible(self, client: Client) -> None:
        # A node whose disk is stalled can still be read, and a proxy may pass only the requests for data.
        has_readiness = is_serving(client.probe_readiness())
        has_account = self.prunes and client.request("GET", "/v1/account").status == 200
        try:
            if has_readiness:
                check_complete(client, permissions.Action.READ)
            if has_account:
                check_permissions(client, permissions.Action.READ, [self.source.prefix])
        except CommandError as error:
            advice = "To compare only the keys that are visible, add --allow-partial"
            raise CommandError(f"{error}. {advice}", error.code) from None

    def _compare(self, nodes: Nodes) -> NodePlan:
        plan = NodePlan(nodes)
        for pair in compare(self.source.keys(), read_range(nodes, Kind.KV, self.source.prefix)):
            if pair.action in (Action.ADD, Action.CHANGE):
                plan.puts.append(pair)
            elif pair.action is Action.KEEP:
                continue
            elif not self.prunes:
                plan.extra_count += 1
            elif not self.prunes_unread and (reason := self.source.why_unknown(pair.key)):
                plan.kept[pair.key] = reason
            else:
                plan.deletes.append(pair)
        return plan

    def _has_received(self, main: Nodes, plan: NodePlan) -> bool:
        """Return True if ``main`` has the writes and deletes that the plan would replace at its own node.

        They are read in a session, whose token a node accepts if it has them or gets them within a second.
        """
        keys = [pair.key for pair in chain(plan.puts, plan.deletes)]
        if not keys:
            return True
        gets = (encode_operation({"op": "get", **key_fields(key)}) for key in keys)
        token = ""
        with closing(Client(plan.nodes)) as client:
            for line in client.post_stream("/v1/batch", gets, session=NEW_SESSION):
                token = json.loads(line).get("session", token)
        with closing(Client(main)) as client:
            reply = client.request("GET", key_target("kv", name_of(keys[0])), headers={"Kv-Session": token})
        return reply.status < 500


def _with_url(error: CommandError, node: Nodes) -> CommandError:
    with closing(Client(node)) as client:
        return error if client.url in str(error) else CommandError(f"{client.url}: {error}", error.code)


# -- writing


class Status(StrEnum):
    """The result of a change. A later one in this list outranks an earlier one."""

    PLANNED = "planned"
    """No request was sent."""
    UNCHANGED = "unchanged"
    """Another client has made the same change."""
    WRITTEN = "written"
    CONFLICT = "conflict"
    FAILED = "failed"


class WriteResult(NamedTuple):
    status: Status
    error: str = ""
    written_ms: int = 0
    """The write's timestamp, by the node's clock."""
    is_unrecorded: bool = False
    """True if the node could not record the write in the history."""


class ConditionalWriter:
    def __init__(self) -> None:
        self._failure: CommandError | None = None
        """Once it is set, no further request is sent."""
        self.results: dict[Key, WriteResult] = {}
        """The result of every key that was sent, even after Ctrl-C."""

    @property
    def exit_code(self) -> ExitCode:
        if self._failure is not None:
            return self._failure.code
        has_conflict = any(result.status is Status.CONFLICT for result in self.results.values())
        return ExitCode.CONFLICT if has_conflict else ExitCode.OK

    def write(self, plan: Plan) -> None:
        """Write the changes. A conflict skips one key, and any other error skips all that remain."""
        for node_plan in plan.node_plans:
            self._write_all(node_plan.nodes, node_plan.puts)
        for node_plan in plan.node_plans:
            self._write_all(node_plan.nodes, node_plan.deletes)

    def _write_all(self, nodes: Nodes, pairs: Sequence[KeyPair]) -> None:
        with closing(Client(nodes)) as client:
            pool = ThreadPoolExecutor(REQUESTS_IN_FLIGHT)
            try:
                list(pool.map(partial(self._write_and_record, nodes, client), pairs))
            finally:
                pool.shutdown(cancel_futures=True)

    def _write_and_record(self, nodes: Nodes, client: Client, pair: KeyPair) -> None:
        if self._failure is not None:
            return
        try:
            result = self._write_one(nodes, client, pair)
        except CommandError as error:
            self._failure = error
            result = WriteResult(Status.FAILED, str(error))
        earlier = self.results.get(pair.key, result)
        self.results[pair.key] = max(earlier, result, key=lambda each: list(Status).index(each.status))

    def _write_one(self, nodes: Nodes, client: Client, pair: KeyPair) -> WriteResult:
        reply = retry_while_overloaded(lambda: self._send(client, pair))
        if reply.status == 412:
            (latest,) = compare_keys([(pair.key, pair.wanted)], nodes)
            if latest.action is Action.KEEP:
                return WriteResult(Status.UNCHANGED)
            return WriteResult(Status.CONFLICT, "changed on the node after the plan was made, and left alone")
        headers = reply.check(201, 204).headers
        written_ms = int(headers["Kv-Stamp"].partition(".")[0])
        return WriteResult(Status.WRITTEN, written_ms=written_ms, is_unrecorded="Kv-Unrecorded" in headers)

    def _send(self, client: Client, pair: KeyPair) -> Reply:
        etag = pair.current.etag
        write = ClientOperation("delete", "kv", name_of(pair.key), if_match=etag, if_absent=etag is None)
        if pair.action is not Action.DELETE:
            (value,) = pair.wanted.values
            content_type = value.content_type or DEFAULT_CONTENT_TYPE
            write = write._replace(action="put", body=value.body, type=content_type)
        return client.perform(write)
